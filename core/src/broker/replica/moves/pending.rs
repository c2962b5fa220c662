//! Remembers the moves between log directories that are in progress, and requests them again after
//! a restart. They start their copy over.
//!
//! The file is only a reminder, so nothing waits for it: which log is current is decided by the
//! stale log file.

use super::Moves;
use crate::broker::context::{Context, StateFile, StoreOutcome};
use klamm_log::files::PENDING_MOVES_FILE;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{PartitionId, PartitionIndex, Ticket, Uuid};

type Targets = SortedMap<PartitionId, Uuid>;

#[derive(Clone, Debug, Default)]
pub(crate) struct PendingMoves {
    /// The moves of the previous process that have not been requested again yet.
    interrupted: Targets,
    saved: Targets,
    file: StateFile,
}

impl PendingMoves {
    pub(crate) fn restore(&mut self, file: &[u8]) {
        let entry = |line: &str| {
            let mut words = line.split(' ');
            let id = PartitionId {
                topic: Uuid::parse(words.next()?)?,
                index: PartitionIndex(words.next()?.parse().ok()?),
            };
            Some((id, Uuid::parse(words.next()?)?))
        };
        self.saved = String::from_utf8_lossy(file).lines().filter_map(entry).collect();
        self.interrupted = self.saved.clone();
    }

    pub(crate) fn interrupted(&self) -> Targets {
        self.interrupted.clone()
    }

    /// A new request for a replica replaces the interrupted one.
    pub(crate) fn forget_interrupted(&mut self, id: PartitionId) {
        self.interrupted.remove(&id);
    }

    /// The move cannot start yet.
    pub(crate) fn postpone(&mut self, id: PartitionId, target: Uuid) {
        self.interrupted.insert(id, target);
    }

    /// Whether the file needs attention.
    pub(crate) fn has_any(&self, moves: &Moves) -> bool {
        !self.saved.is_empty() || !moves.active.is_empty()
    }

    pub(crate) fn save(&mut self, cx: &mut Context, moves: &Moves) {
        let active = moves.targets().map(|(id, dir)| (id, cx.dir(dir).id));
        let all: Targets = self.interrupted().into_iter().chain(active).collect();
        if all != self.saved {
            self.saved = all;
            self.file.mark_changed();
        }
        self.file.retry();
        self.write(cx);
    }

    fn write(&mut self, cx: &mut Context) {
        let line = |(id, to): (&PartitionId, &Uuid)| format!("{} {} {to}\n", id.topic, id.index);
        self.file.write(cx, PENDING_MOVES_FILE, |_| {
            let text: String = self.saved.iter().map(line).collect();
            (!text.is_empty()).then(|| text.into())
        });
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.file.awaits(ticket)
    }

    pub(crate) fn on_stored(&mut self, cx: &mut Context, outcome: &StoreOutcome) {
        self.file.on_stored(outcome);
        self.write(cx);
    }
}
