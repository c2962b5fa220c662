//! Group commit for the names in a log directory. A topic of a thousand partitions adds as many
//! folders, whose creators share a few syncs.

use super::Dir;
use crate::format::io::sync_dir;
use crate::tasks::{Signal, lock};
use std::io;
use std::sync::Mutex;

#[derive(Default)]
pub(super) struct NameSyncs {
    rounds: Mutex<Rounds>,
    synced: Signal,
}

/// Requests are numbered from 1.
#[derive(Default)]
struct Rounds {
    requested: u64,
    durable: u64,
    is_running: bool,
    /// The error of the last round that failed, for the requests after the first number and up to
    /// the second. They all see it before another round ends, because tasks are polled in the order
    /// in which they were woken.
    failed: Option<(u64, u64, io::ErrorKind, String)>,
}

impl Rounds {
    fn outcome_of(&self, number: u64) -> Option<io::Result<()>> {
        match &self.failed {
            Some((after, until, kind, why)) if *after < number && number <= *until => {
                Some(Err(io::Error::new(*kind, why.clone())))
            }
            _ => (number <= self.durable).then_some(Ok(())),
        }
    }

    /// Ends the round that began when `until` was the last request.
    fn end(&mut self, until: u64, outcome: &io::Result<()>) {
        self.is_running = false;
        match outcome {
            Ok(()) => self.durable = until,
            Err(error) => {
                self.failed = Some((self.durable, until, error.kind(), error.to_string()))
            }
        }
    }
}

impl Dir {
    /// Makes all earlier changes of names in the directory durable.
    pub(crate) async fn sync_names(&self) -> io::Result<()> {
        let NameSyncs { rounds, synced } = &self.names;
        let number = {
            let mut rounds = lock(rounds);
            rounds.requested += 1;
            rounds.requested
        };
        let mut outcome = None;
        let ready = || {
            let mut rounds = lock(rounds);
            outcome = rounds.outcome_of(number);
            outcome.is_some() || !std::mem::replace(&mut rounds.is_running, true)
        };
        synced.until(ready).await;
        if let Some(outcome) = outcome {
            return outcome;
        }
        let until = lock(rounds).requested;
        let outcome = sync_dir(&self.fs, "").await;
        lock(rounds).end(until, &outcome);
        synced.notify();
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_round_fails_its_requests_even_after_a_later_one_succeeds() {
        let mut rounds = Rounds::default();
        rounds.end(1, &Ok(()));
        rounds.end(3, &Err(io::Error::other("bad sector")));
        rounds.end(4, &Ok(()));
        let outcomes =
            [1, 2, 3, 4, 5].map(|number| rounds.outcome_of(number).map(|outcome| outcome.is_ok()));
        assert_eq!(outcomes, [Some(true), Some(false), Some(false), Some(true), None]);
    }
}
