//! What waits for appends to be committed, by shard and by deadline.

use super::Mark;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Instant;

/// Identifies a wait. A later wait has a higher id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitId(u64);

impl WaitId {
    pub(crate) const MIN: Self = Self(0);
    pub(crate) const MAX: Self = Self(u64::MAX);
}

/// A waiter, and what it waits for.
#[derive(Clone, Debug)]
pub struct Wait<W> {
    pub(crate) id: WaitId,
    /// What waits.
    pub waiter: W,
    /// The append in each shard that is not committed yet.
    pub(crate) needs: SortedMap<PartitionIndex, Mark>,
    pub(crate) deadline: Option<Instant>,
}

/// Why a wait has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Its deadline has passed. Its records may still be committed.
    TimedOut,
    /// This shard was dropped.
    Unloaded(PartitionIndex),
}

impl Failure {
    /// The error for a response. Clients retry both.
    pub fn code(self) -> ErrorCode {
        match self {
            Self::TimedOut => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            Self::Unloaded(_) => ErrorCode::NOT_COORDINATOR,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Waits<W> {
    next_id: u64,
    by_id: SortedMap<WaitId, Wait<W>>,
    by_append: SortedSet<(PartitionIndex, Mark, WaitId)>,
    by_deadline: SortedSet<(Instant, WaitId)>,
}

impl<W> Default for Waits<W> {
    fn default() -> Self {
        Self {
            next_id: 0,
            by_id: SortedMap::new(),
            by_append: SortedSet::new(),
            by_deadline: SortedSet::new(),
        }
    }
}

impl<W> Waits<W> {
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn insert(
        &mut self,
        waiter: W,
        needs: SortedMap<PartitionIndex, Mark>,
        deadline: Option<Instant>,
    ) -> WaitId {
        let id = WaitId(self.next_id);
        self.next_id += 1;
        for (at, mark) in &needs {
            self.by_append.insert((*at, *mark, id));
        }
        if let Some(deadline) = deadline {
            self.by_deadline.insert((deadline, id));
        }
        self.by_id.insert(id, Wait { id, waiter, needs, deadline });
        id
    }

    pub(super) fn remove(&mut self, id: WaitId) -> Wait<W> {
        let wait = self.by_id.remove(&id).expect("a wait ends only once");
        for (at, mark) in &wait.needs {
            self.by_append.remove(&(*at, *mark, id));
        }
        if let Some(deadline) = wait.deadline {
            self.by_deadline.remove(&(deadline, id));
        }
        wait
    }

    /// Notes which appends of a shard are committed. Removes the next wait that needs no others.
    pub(super) fn pop_committed(
        &mut self,
        at: PartitionIndex,
        is_committed: impl Fn(Mark) -> bool,
    ) -> Option<Wait<W>> {
        while let Some((mark, id)) = self.first_of(at)
            && is_committed(mark)
        {
            self.by_append.remove(&(at, mark, id));
            let wait = self.by_id.get_mut(&id).expect("only existing waits are indexed");
            wait.needs.remove(&at);
            if wait.needs.is_empty() {
                return Some(self.remove(id));
            }
        }
        None
    }

    /// Removes the next wait for a shard.
    pub(super) fn pop_shard(&mut self, at: PartitionIndex) -> Option<Wait<W>> {
        let (_, id) = self.first_of(at)?;
        Some(self.remove(id))
    }

    fn first_of(&self, at: PartitionIndex) -> Option<(Mark, WaitId)> {
        let (shard, mark, id) = *self.by_append.range((at, Mark::LOADED, WaitId::MIN)..).next()?;
        (shard == at).then_some((mark, id))
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Removes the next wait whose deadline has passed.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<Wait<W>> {
        let (_, id) = *self.by_deadline.first().filter(|(deadline, _)| *deadline <= now)?;
        Some(self.remove(id))
    }
}
