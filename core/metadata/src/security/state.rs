//! The ACLs, SCRAM credentials and quotas of the metadata image.

use super::acl::{Acl, Acls};
use super::quota::{Entity, Quotas};
use super::scram::{Credential, Scram};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::guard;
use klamm_protocol::id::Uuid;
use klamm_protocol::wire::records::metadata::MetadataRecord as Record;
use klamm_protocol::wire::records::security::{
    AccessControlEntryRecord, ClientQuotaRecord, RemoveUserScramCredentialRecord,
    UserScramCredentialRecord,
};

/// Estimated memory of one ACL, credential or quota, without its names.
const ENTRY_BYTES: usize = 256;

/// The result of replaying the records of ACLs, SCRAM credentials and quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Security {
    acls: Acls,
    credentials: SortedMap<(String, Scram), Credential>,
    quotas: Quotas,
    bytes: usize,
}

impl Security {
    /// The ACLs.
    #[must_use]
    pub fn acls(&self) -> &Acls {
        &self.acls
    }

    /// The quotas.
    #[must_use]
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// A user's SCRAM credential.
    #[must_use]
    pub fn credential(&self, user: &str, scram: Scram) -> Option<&Credential> {
        self.credentials.get(&(user.to_owned(), scram))
    }

    /// All SCRAM credentials, sorted by user.
    pub fn credentials(&self) -> impl Iterator<Item = (&str, &Credential)> {
        self.credentials.iter().map(|((user, _), credential)| (user.as_str(), credential))
    }

    /// The estimated memory of everything.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The estimated memory of what a record adds.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other records add nothing here")]
    pub(crate) fn bytes_of(record: &Record) -> usize {
        match record {
            Record::AccessControlEntry(record) => ENTRY_BYTES + Acl::of_record(record).text_bytes(),
            Record::UserScramCredential(record) => credential_bytes(&record.name, &record.salt),
            Record::ClientQuota(record) if !record.remove => {
                ENTRY_BYTES + Entity::of(&record.entity).text_bytes()
            }
            _ => 0,
        }
    }

    pub(crate) fn add_acl(&mut self, record: &AccessControlEntryRecord) -> Result<(), String> {
        if self.acls.has_id(record.id) {
            return Err(format!("cannot create ACL {}: it already exists", record.id));
        }
        let acl = Acl::of_record(record);
        self.bytes += ENTRY_BYTES + acl.text_bytes();
        self.acls.insert(record.id, acl);
        Ok(())
    }

    pub(crate) fn remove_acl(&mut self, id: Uuid) -> Result<(), String> {
        let Some(acl) = self.acls.remove(id) else {
            return Err(format!("cannot remove ACL {id}: it does not exist"));
        };
        self.bytes -= ENTRY_BYTES + acl.text_bytes();
        Ok(())
    }

    pub(crate) fn set_credential(
        &mut self,
        record: &UserScramCredentialRecord,
    ) -> Result<(), String> {
        let Some(credential) = Credential::of_record(record) else {
            return Err(format!("unknown SCRAM mechanism {}", record.mechanism));
        };
        self.bytes += credential_bytes(&record.name, &record.salt);
        let key = (record.name.clone(), credential.scram());
        if let Some(old) = self.credentials.insert(key, credential) {
            self.bytes -= credential_bytes(&record.name, old.salt());
        }
        Ok(())
    }

    pub(crate) fn remove_credential(&mut self, record: &RemoveUserScramCredentialRecord) {
        if let Some(scram) = Scram::of_code(record.mechanism)
            && let Some(old) = self.credentials.remove(&(record.name.clone(), scram))
        {
            self.bytes -= credential_bytes(&record.name, old.salt());
        }
    }

    /// Sets or removes one value of a quota.
    pub(crate) fn set_quota(&mut self, record: &ClientQuotaRecord) {
        let entity = Entity::of(&record.entity);
        let value = (!record.remove).then_some(record.value);
        if value.is_some() {
            self.bytes += ENTRY_BYTES + entity.text_bytes();
        }
        if self.quotas.set(&entity, &record.key, value).is_some() {
            self.bytes -= ENTRY_BYTES + entity.text_bytes();
        }
    }

    /// The records whose replay gives this state.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record> {
        let quotas = self.quotas.iter().flat_map(|(entity, values)| {
            values.iter().map(move |(key, value)| ClientQuotaRecord {
                entity: entity.parts(),
                key: key.clone(),
                value: *value,
                remove: false,
            })
        });
        let acls = self.acls.iter().map(|(id, acl)| Record::AccessControlEntry(acl.record(id)));
        let acls: Vec<_> = guard!(SnapshotForgetsAcls, acls.collect());
        let credentials = self
            .credentials()
            .map(|(user, credential)| Record::UserScramCredential(credential.record(user)));
        quotas.map(Record::ClientQuota).chain(acls).chain(credentials)
    }
}

fn credential_bytes(user: &str, salt: &[u8]) -> usize {
    ENTRY_BYTES + user.len() + salt.len()
}
