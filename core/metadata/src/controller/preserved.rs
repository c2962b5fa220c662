//! The metadata of features that klamm does not serve. It is replayed and written to snapshots, and
//! never acted on.

use super::record::Record;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::wire::records::metadata::{DelegationTokenRecord, ZkMigrationStateRecord};

/// Delegation tokens, and the state of a migration from ZooKeeper.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Preserved {
    tokens: SortedMap<String, DelegationTokenRecord>,
    zk_migration: Option<ZkMigrationStateRecord>,
}

impl Preserved {
    pub(super) fn set_token(&mut self, token: &DelegationTokenRecord) {
        self.tokens.insert(token.token_id.clone(), token.clone());
    }

    pub(super) fn remove_token(&mut self, id: &str) {
        self.tokens.remove(id);
    }

    pub(super) fn set_zk_migration(&mut self, state: &ZkMigrationStateRecord) {
        self.zk_migration = Some(state.clone());
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        let state = self.zk_migration.clone().map(Record::ZkMigrationState);
        state.into_iter().chain(self.tokens.values().cloned().map(Record::DelegationToken))
    }

    /// The number of delegation tokens.
    #[must_use]
    pub fn delegation_tokens(&self) -> usize {
        self.tokens.len()
    }

    /// Whether a migration from ZooKeeper has begun and is not complete.
    #[must_use]
    pub fn is_migrating_from_zookeeper(&self) -> bool {
        self.zk_migration.as_ref().is_some_and(|state| ![0, 3].contains(&state.zk_migration_state))
    }
}
