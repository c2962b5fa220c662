//! The ACLs, SCRAM credentials and quotas of the metadata image.

use super::acl::{Acl, Acls};
use super::quota::{Entity, Quotas};
use super::scram::{Credential, Scram};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::guard;
use klamm_protocol::wire::records::metadata::SecurityRecord;
use klamm_protocol::wire::records::security::ClientQuotaRecord;

/// Estimated memory of one ACL, credential or quota, without its names.
const ENTRY_BYTES: usize = 256;

/// The result of replaying all [`SecurityRecord`]s.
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
    pub(crate) fn bytes_of(record: &SecurityRecord) -> usize {
        match record {
            SecurityRecord::AccessControlEntry(record) => {
                ENTRY_BYTES + Acl::of_record(record).text_bytes()
            }
            SecurityRecord::UserScramCredential(record) => {
                ENTRY_BYTES + record.name.len() + record.salt.len()
            }
            SecurityRecord::ClientQuota(record) if !record.remove => {
                ENTRY_BYTES + Entity::of(&record.entity).text_bytes()
            }
            SecurityRecord::ClientQuota(_)
            | SecurityRecord::RemoveAccessControlEntry(_)
            | SecurityRecord::RemoveUserScramCredential(_) => 0,
        }
    }

    /// Applies one record.
    ///
    /// # Errors
    /// It contradicts the current state, which is then unchanged.
    pub(crate) fn replay(&mut self, record: &SecurityRecord) -> Result<(), String> {
        let freed = match record {
            SecurityRecord::AccessControlEntry(record) if self.acls.has_id(record.id) => {
                return Err(format!("cannot create ACL {}: it already exists", record.id));
            }
            SecurityRecord::AccessControlEntry(record) => {
                self.acls.insert(record.id, Acl::of_record(record));
                None
            }
            SecurityRecord::RemoveAccessControlEntry(record) => Some(
                self.acls
                    .remove(record.id)
                    .ok_or_else(|| format!("cannot remove ACL {}: it does not exist", record.id))?
                    .text_bytes(),
            ),
            SecurityRecord::UserScramCredential(record) => {
                let credential = Credential::of_record(record)
                    .ok_or_else(|| format!("unknown SCRAM mechanism {}", record.mechanism))?;
                self.credentials
                    .insert((record.name.clone(), credential.scram()), credential)
                    .map(|old| record.name.len() + old.salt().len())
            }
            SecurityRecord::RemoveUserScramCredential(record) => {
                let removed = Scram::of_code(record.mechanism)
                    .and_then(|scram| self.credentials.remove(&(record.name.clone(), scram)));
                removed.map(|old| record.name.len() + old.salt().len())
            }
            SecurityRecord::ClientQuota(record) => {
                let entity = Entity::of(&record.entity);
                self.quotas
                    .set(&entity, &record.key, (!record.remove).then_some(record.value))
                    .map(|_| entity.text_bytes())
            }
        };
        self.bytes =
            self.bytes + Self::bytes_of(record) - freed.map_or(0, |text| ENTRY_BYTES + text);
        Ok(())
    }

    /// The records whose replay gives this state.
    pub(crate) fn records(&self) -> impl Iterator<Item = SecurityRecord> {
        let quotas = self.quotas.iter().flat_map(|(entity, values)| {
            values.iter().map(move |(key, value)| ClientQuotaRecord {
                entity: entity.parts(),
                key: key.clone(),
                value: *value,
                remove: false,
            })
        });
        let acls =
            self.acls.iter().map(|(id, acl)| SecurityRecord::AccessControlEntry(acl.record(id)));
        let acls: Vec<_> = guard!(SnapshotForgetsAcls, acls.collect());
        let credentials = self
            .credentials()
            .map(|(user, credential)| SecurityRecord::UserScramCredential(credential.record(user)));
        quotas.map(SecurityRecord::ClientQuota).chain(acls).chain(credentials)
    }
}
