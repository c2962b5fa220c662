//! The operations that one log directory has accepted, and their outcomes until the driver takes
//! them.

use super::tasks::lock;
use klamm_log::store::Outcome;
use klamm_protocol::id::Ticket;
use std::collections::VecDeque;
use std::sync::Mutex;

/// What was submitted and has not been answered yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outstanding {
    /// Operations.
    pub ops: usize,
    /// Bytes to be appended or saved.
    pub bytes: u64,
}

/// An accepted operation. It must be given to [`Completions::finish`].
pub(crate) struct Operation {
    ticket: Ticket,
    bytes: u64,
}

impl Operation {
    /// The bytes that it appends or saves.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[derive(Default)]
pub(crate) struct Completions(Mutex<State>);

#[derive(Default)]
struct State {
    done: VecDeque<(Ticket, Outcome)>,
    outstanding: Outstanding,
}

impl Completions {
    pub(crate) fn begin(&self, ticket: Ticket, bytes: u64) -> Operation {
        let outstanding = &mut lock(&self.0).outstanding;
        outstanding.ops += 1;
        outstanding.bytes += bytes;
        Operation { ticket, bytes }
    }

    pub(crate) fn finish(&self, op: Operation, outcome: Outcome) {
        let mut state = lock(&self.0);
        state.outstanding.ops -= 1;
        state.outstanding.bytes -= op.bytes;
        state.done.push_back((op.ticket, outcome));
    }

    pub(crate) fn take(&self) -> Option<(Ticket, Outcome)> {
        lock(&self.0).done.pop_front()
    }

    pub(crate) fn outstanding(&self) -> Outstanding {
        lock(&self.0).outstanding
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_log::store::Stored;

    #[test]
    fn an_operation_is_outstanding_until_it_finishes_and_outcomes_keep_that_order() {
        let completions = Completions::default();
        let (first, second) = (completions.begin(Ticket(1), 10), completions.begin(Ticket(2), 5));
        completions.finish(second, Ok(Stored::Done));
        assert_eq!(completions.outstanding(), Outstanding { ops: 1, bytes: 10 });
        completions.finish(first, Ok(Stored::Done));
        assert_eq!(completions.outstanding(), Outstanding::default());
        assert_eq!(
            std::iter::from_fn(|| completions.take())
                .map(|(ticket, _)| ticket.0)
                .collect::<Vec<_>>(),
            [2, 1]
        );
    }
}
