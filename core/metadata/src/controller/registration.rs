//! The registrations of brokers and controllers.

use super::draft::directory;
use klamm_protocol::id::Uuid;
use std::collections::BTreeMap;

/// A broker's registration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Registration {
    /// The incarnation id of the process.
    pub incarnation: Uuid,
    /// The broker epoch.
    pub epoch: i64,
    /// The last broker epoch in which it was unfenced, if any. Since then it has received no
    /// records that it could lose.
    pub last_unfenced_epoch: Option<i64>,
    /// Whether it is fenced, and so must not lead.
    pub is_fenced: bool,
    /// Whether it is in controlled shutdown.
    pub is_stopping: bool,
    /// Its `broker.rack`.
    pub rack: Option<String>,
    /// Name, host, port and security protocol of its listeners.
    pub endpoints: Vec<(String, String, u16, i16)>,
    /// Its log directories that are online.
    pub directories: Vec<Uuid>,
    /// The supported level range of each feature.
    pub features: BTreeMap<String, (i16, i16)>,
}

/// A controller's registration (KIP-919).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ControllerRegistration {
    /// The incarnation id of the process.
    pub incarnation: Uuid,
    /// Name, host, port and security protocol of its listeners.
    pub endpoints: Vec<(String, String, u16, i16)>,
    /// The supported level range of each feature.
    pub features: BTreeMap<String, (i16, i16)>,
}

impl Registration {
    /// Whether it may lead and be given replicas.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.is_fenced && !self.is_stopping
    }

    /// Whether it may lead a partition whose replica is in `dir`.
    #[must_use]
    pub fn may_lead(&self, dir: Option<Uuid>) -> bool {
        self.is_active() && dir.is_none_or(|dir| self.has_directory(dir))
    }

    /// Whether a broker that presents the previous epoch `presented` has lost no records of this
    /// registration. That holds for the current epoch, and for any since the last unfenced one. A
    /// broker that crashes before its new epoch is on disk presents an earlier one, possibly
    /// several times in a row.
    #[must_use]
    pub(crate) fn is_continued_by(&self, presented: i64) -> bool {
        presented == self.epoch
            || self
                .last_unfenced_epoch
                .is_some_and(|unfenced| (unfenced..self.epoch).contains(&presented))
    }

    /// Whether a replica in `dir` can be read. An unreported directory counts as online.
    #[must_use]
    pub fn has_directory(&self, dir: Uuid) -> bool {
        match dir {
            directory::MIGRATING | directory::UNASSIGNED => true,
            directory::LOST => false,
            _ => self.directories.is_empty() || self.directories.contains(&dir),
        }
    }
}
