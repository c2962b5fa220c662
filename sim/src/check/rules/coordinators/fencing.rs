//! A producer is fenced only for a cause. Each decision and each new epoch needs a request or a
//! timeout, and each response a committed state.

use super::requests::{Kind, Operation, Outcome, outcomes};
use super::transactions::{Producer, State, Status, Transactions};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ConnId, CorrelationId, LeaderEpoch};
use klamm_protocol::{ApiKey, Response};

/// A request that a node has received.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) operation: Operation,
    /// The position in the id's history of the state at that time.
    pub(super) since: usize,
    /// The coordinator's epoch at that time, unless a deposed one may have been serving too.
    pub(super) epoch: Option<LeaderEpoch>,
}

/// The requests that one process has received.
#[derive(Debug, Default)]
pub(super) struct Fencing {
    pending: SortedMap<(ConnId, CorrelationId), Received>,
    /// Operations whose connection has closed. They may still be waiting for a transaction to
    /// complete.
    abandoned: Vec<Operation>,
    /// These are judged after the event, when its commits are known.
    answered: Vec<(Received, ApiKey, Vec<Outcome>)>,
    /// The producers whose own `InitProducerId` has made their id's last change. They may repeat it
    /// (KIP-360).
    bumped: SortedMap<String, Producer>,
    /// The producer of each id's last appended state.
    appended: SortedMap<String, Producer>,
}

impl Fencing {
    pub(super) fn on_request(&mut self, call: (ConnId, CorrelationId), received: Received) {
        self.pending.insert(call, received);
    }

    pub(super) fn on_response(&mut self, call: (ConnId, CorrelationId), response: &Response) {
        self.answered.extend(
            self.pending
                .remove(&call)
                .map(|received| (received, response.api(), outcomes(response))),
        );
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.abandoned.extend(
            self.pending
                .extract_if(.., |(of, _), _| *of == conn)
                .map(|(_, received)| received.operation),
        );
    }

    /// As in Kafka, the log does not say who has bumped an epoch.
    pub(super) fn on_load(&mut self) {
        self.bumped.clear();
        self.appended.clear();
    }

    /// The coordinator appends a state. `is_overdue` says whether the transaction may have timed
    /// out.
    pub(super) fn on_append(&mut self, id: &str, state: &State, is_overdue: bool) -> Verdict {
        // A producer that is not fenced by its timeout could go on, and commit the rest of its
        // transaction.
        let is_timeout = self.appended.insert(id.to_owned(), state.producer())
            != Some(state.producer())
            && is_overdue;
        match state.status {
            Status::Complete { .. } => return Ok(()),
            Status::Empty | Status::Ongoing | Status::Prepare { .. } | Status::Dead => {
                self.bumped.remove(id)
            }
        };
        if matches!(state.status, Status::Ongoing | Status::Dead)
            || (is_timeout && state.decision() == Some(false))
        {
            return Ok(());
        }
        let requests =
            self.pending.values().map(|received| &received.operation).chain(&self.abandoned);
        let mut causes = requests
            .filter(|operation| operation.id == id && operation.may_cause(state))
            .peekable();
        let producer = causes
            .peek()
            .ok_or_else(|| {
                format!("no request or timeout explains the new state of {id} [{state}]")
            })?
            .producer;
        if causes.all(|cause| cause.kind == Kind::Init && state.succeeds(cause.producer)) {
            self.bumped.insert(id.to_owned(), producer);
        }
        Ok(())
    }

    /// Judges the responses of an event. `epoch_of` gives `Received::epoch` of an id as it is now.
    pub(super) fn check_responses(
        &mut self,
        transactions: &Transactions,
        epoch_of: impl Fn(&str) -> Option<LeaderEpoch>,
    ) -> Verdict {
        for (Received { operation, since, epoch }, api, outcomes) in
            std::mem::take(&mut self.answered)
        {
            let Operation { id, producer, kind } = &operation;
            let history = transactions.history(id);
            let is_fresh = epoch.is_some() && epoch == epoch_of(id);
            // A deposed coordinator responds from an earlier state, in which the id may not have
            // existed.
            let states = &history[if is_fresh { since } else { 0 }..];
            for outcome in outcomes {
                let code = outcome.code;
                let request = || {
                    format!(
                        "{} of {id} (producer {}, epoch {}) got {code}",
                        api.name(),
                        producer.0.0,
                        producer.1.0
                    )
                };
                let is_fenced =
                    matches!(code, ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH);
                if is_fenced && *kind == Kind::Init && self.bumped.get(id) == Some(producer) {
                    return Err(format!(
                        "{}, although only its own epoch bump has replaced it",
                        request()
                    ));
                }
                if *kind == Kind::Init && code.is_none() {
                    // Operations wait in order, so the earlier ones are done.
                    self.abandoned.retain(|earlier| earlier.id != *id);
                }
                let unknown = (!is_fresh).then(|| State::of(None));
                if !states
                    .iter()
                    .rev()
                    .chain(&unknown)
                    .any(|state| operation.is_explained(&outcome, state))
                {
                    return Err(format!(
                        "{}, which no committed state explains [{}]",
                        request(),
                        klamm_explore::show::or_none(states.last())
                    ));
                }
            }
        }
        Ok(())
    }
}
