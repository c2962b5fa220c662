//! Remembers the moves between log directories that are in progress, and requests them again after
//! a restart. They start their copy over.
//!
//! The file is only a reminder, so nothing waits for it: which log is current is decided by the
//! stale log file.

use super::{ReplicaManager, Timer};
use crate::broker::context::{Context, Phase};
use klamm_log::files::PENDING_MOVES_FILE;
use klamm_log::store::StoreOp;
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::probe;
use std::time::Duration;

/// How often the file is brought up to date while there are moves.
const INTERVAL: Duration = Duration::from_millis(200);

type Targets = SortedMap<PartitionId, Uuid>;

#[derive(Clone, Debug, Default)]
pub(super) struct PendingMoves {
    /// The moves of the previous process that have not been requested again yet.
    interrupted: Targets,
    saved: Targets,
    is_timer_set: bool,
}

impl ReplicaManager {
    pub(crate) fn restore_pending_moves(&mut self, file: &[u8]) {
        let entry = |line: &str| {
            let mut words = line.split(' ');
            let id = PartitionId {
                topic: Uuid::parse(words.next()?)?,
                index: PartitionIndex(words.next()?.parse().ok()?),
            };
            Some((id, Uuid::parse(words.next()?)?))
        };
        let saved: Targets = String::from_utf8_lossy(file).lines().filter_map(entry).collect();
        self.pending_moves =
            PendingMoves { interrupted: saved.clone(), saved, is_timer_set: false };
    }

    /// A new request for a replica replaces the interrupted one.
    pub(super) fn forget_interrupted_move(&mut self, id: PartitionId) {
        self.pending_moves.interrupted.remove(&id);
    }

    pub(super) fn watch_pending_moves(&mut self, cx: &Context) {
        let has_any = !self.pending_moves.saved.is_empty() || self.moving().next().is_some();
        if has_any && !std::mem::replace(&mut self.pending_moves.is_timer_set, true) {
            self.timers.set(cx, INTERVAL, Timer::PendingMoves);
        }
    }

    pub(super) fn on_pending_moves_timer(&mut self, cx: &mut Context, image: &Image) {
        if cx.phase() == Phase::Stopping {
            return;
        }
        for (id, target) in std::mem::take(&mut self.pending_moves.interrupted) {
            let Some((topic, to)) = self
                .get(id)
                .map(|partition| partition.topic.clone())
                .zip(self.storage.online_dir(cx, target))
            else {
                continue;
            };
            probe!("a move to another directory is requested again after a restart");
            if self.move_replica(cx, image, &topic, id.index, to)
                == Err(ErrorCode::REPLICA_NOT_AVAILABLE)
            {
                self.pending_moves.interrupted.insert(id, target);
            }
        }
        self.save_pending_moves(cx);
        self.pending_moves.is_timer_set = false;
        self.watch_pending_moves(cx);
    }

    pub(super) fn save_pending_moves(&mut self, cx: &mut Context) {
        let active = self.moves.targets().map(|(id, dir)| (id, cx.dir(dir).id));
        let all: Targets =
            self.pending_moves.interrupted.clone().into_iter().chain(active).collect();
        if all == self.pending_moves.saved {
            return;
        }
        let (dir, name) = (cx.quorum_config().dir, PENDING_MOVES_FILE.to_owned());
        let text: String = all
            .iter()
            .map(|(id, target)| format!("{} {} {target}\n", id.topic, id.index))
            .collect();
        cx.store(if all.is_empty() {
            StoreOp::Remove { dir, name }
        } else {
            StoreOp::Save { dir, name, bytes: text.into() }
        });
        self.pending_moves.saved = all;
    }
}
