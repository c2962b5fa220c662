//! Saves a small file of the broker's own state, in the directory of the metadata log.
//!
//! The owner keeps the content, and encodes it only when a write begins. One write is in flight at
//! a time, and the next covers all changes made meanwhile. A failed write is repeated after the
//! next change, or when the owner asks for a retry.

use super::{Context, StoreOutcome};
use bytes::Bytes;
use klamm_log::store::StoreOp;
use klamm_protocol::id::Ticket;

/// Numbers the writes of a file. The default is the content at startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version(u64);

#[derive(Clone, Debug, Default)]
pub(crate) struct StateFile {
    /// The last write that has begun, and the last that has succeeded.
    begun: Version,
    durable: Version,
    in_flight: Option<Ticket>,
    is_due: bool,
}

impl StateFile {
    /// The content has changed. Returns the first version that will have the change.
    pub(crate) fn mark_changed(&mut self) -> Version {
        self.is_due = true;
        Version(self.begun.0 + 1)
    }

    /// Makes the last write due again if it has failed. Returns whether it has.
    pub(crate) fn retry(&mut self) -> bool {
        let has_failed = self.in_flight.is_none() && self.durable < self.begun;
        self.is_due |= has_failed;
        has_failed
    }

    /// Begins a write if one is due and none is in flight. A content of `None` removes the file.
    pub(crate) fn write(
        &mut self,
        cx: &mut Context,
        name: &str,
        content: impl FnOnce(&Context) -> Option<Bytes>,
    ) {
        if self.in_flight.is_some() || !self.is_due {
            return;
        }
        let (dir, name) = (cx.quorum_config().dir, name.to_owned());
        let op = match content(cx) {
            Some(bytes) => StoreOp::Save { dir, name, bytes },
            None => StoreOp::Remove { dir, name },
        };
        self.in_flight = Some(cx.store(op));
        self.begun.0 += 1;
        self.is_due = false;
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.in_flight == Some(ticket)
    }

    /// Returns the version whose write has ended. `write` must follow, for the changes since.
    pub(crate) fn on_stored(&mut self, outcome: &StoreOutcome) -> Version {
        self.in_flight.take().expect("a write was in flight");
        if outcome.is_ok() {
            self.durable = self.begun;
        }
        self.begun
    }

    pub(crate) fn is_durable(&self, version: Version) -> bool {
        version <= self.durable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::fixture::Fixture;
    use klamm_log::store::{StoreFault, Stored};

    fn writes(f: &mut Fixture, file: &mut StateFile) -> bool {
        file.write(&mut f.cx, "file", |_| Some("x".into()));
        f.op(|op| matches!(op, StoreOp::Save { name, .. } if name == "file")).is_some()
    }

    #[test]
    fn a_change_during_a_write_is_durable_only_after_the_next() {
        let (mut f, mut file) = (Fixture::loading(), StateFile::default());
        assert!(!writes(&mut f, &mut file) && file.is_durable(Version::default()));
        let first = file.mark_changed();
        assert!(writes(&mut f, &mut file));
        let second = file.mark_changed();
        assert!(!writes(&mut f, &mut file) && !file.is_durable(first));
        assert_eq!(file.on_stored(&Ok(Stored::Done)), first);
        assert!(file.is_durable(first) && !file.is_durable(second));
        assert!(writes(&mut f, &mut file));
        file.on_stored(&Ok(Stored::Done));
        assert!(file.is_durable(second) && !file.retry() && !writes(&mut f, &mut file));
    }

    #[test]
    fn a_failed_write_is_repeated_after_a_retry_or_a_change() {
        let (mut f, mut file) = (Fixture::loading(), StateFile::default());
        let version = file.mark_changed();
        assert!(writes(&mut f, &mut file) && !file.retry());
        file.on_stored(&Err(StoreFault::Full));
        assert!(!file.is_durable(version) && !writes(&mut f, &mut file));
        assert!(file.retry() && writes(&mut f, &mut file));
        file.on_stored(&Err(StoreFault::Full));
        file.mark_changed();
        assert!(writes(&mut f, &mut file));
        file.on_stored(&Ok(Stored::Done));
        assert!(file.is_durable(version));
    }

    #[test]
    fn no_content_removes_the_file() {
        let (mut f, mut file) = (Fixture::loading(), StateFile::default());
        file.mark_changed();
        file.write(&mut f.cx, "file", |_| None);
        assert!(f.op(|op| matches!(op, StoreOp::Remove { name, .. } if name == "file")).is_some());
    }
}
