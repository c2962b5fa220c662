//! Sends the same request to several peers, and retries those that do not respond.

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, CallId};
use klamm_protocol::time::Instant;

/// The state of the request to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestState {
    /// To be sent at `at`, after `tries` failed attempts.
    Due { at: Instant, tries: u32 },
    /// Sent, with no response yet.
    InFlight { call: CallId, tries: u32 },
    /// The peer granted its vote, or acknowledged the request.
    Accepted,
    /// The peer refused its vote.
    Rejected,
    /// The peer does not support pre-votes (Kafka 3.9), so only a real election shows how it votes.
    LacksPreVote,
}

/// The state of the request to each peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Round(SortedMap<BrokerId, RequestState>);

impl Round {
    /// Makes a request to each peer due immediately.
    pub(super) fn new(peers: impl IntoIterator<Item = BrokerId>, now: Instant) -> Self {
        Self(peers.into_iter().map(|id| (id, RequestState::Due { at: now, tries: 0 })).collect())
    }

    /// Replaces the set of peers. Those that remain keep their state.
    pub(super) fn update_voters(
        &mut self,
        peers: impl IntoIterator<Item = BrokerId>,
        now: Instant,
    ) {
        let mut new = Self::new(peers, now);
        for (id, state) in &mut new.0 {
            if let Some(old) = self.0.get(id) {
                *state = *old;
            }
        }
        *self = new;
    }

    pub(super) fn get(&self, id: BrokerId) -> Option<RequestState> {
        self.0.get(&id).copied()
    }

    pub(super) fn set(&mut self, id: BrokerId, state: RequestState) {
        self.0.insert(id, state);
    }

    /// The number of earlier attempts, if `call` is the request in flight to `id`.
    pub(super) fn tries(&self, id: BrokerId, call: CallId) -> Option<u32> {
        match self.get(id) {
            Some(RequestState::InFlight { call: out, tries }) if out == call => Some(tries),
            Some(
                RequestState::InFlight { .. }
                | RequestState::Due { .. }
                | RequestState::Accepted
                | RequestState::Rejected
                | RequestState::LacksPreVote,
            )
            | None => None,
        }
    }

    /// The peers whose request is due, each with its number of failed attempts.
    pub(super) fn due(&self, now: Instant) -> Vec<(BrokerId, u32)> {
        let due = |(id, state): (&BrokerId, &RequestState)| match state {
            RequestState::Due { at, tries } if *at <= now => Some((*id, *tries)),
            RequestState::Due { .. }
            | RequestState::InFlight { .. }
            | RequestState::Accepted
            | RequestState::Rejected
            | RequestState::LacksPreVote => None,
        };
        self.0.iter().filter_map(due).collect()
    }

    /// When the next request is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let at = |state: &RequestState| match state {
            RequestState::Due { at, .. } => Some(*at),
            RequestState::InFlight { .. }
            | RequestState::Accepted
            | RequestState::Rejected
            | RequestState::LacksPreVote => None,
        };
        self.0.values().filter_map(at).min()
    }

    /// The peers that accepted the request.
    pub(super) fn accepted(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.0.iter().filter(|(_, state)| **state == RequestState::Accepted).map(|(id, _)| *id)
    }

    /// The peers that granted a pre-vote, or do not support pre-votes.
    pub(super) fn presumed_accepted(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.0
            .iter()
            .filter(|(_, state)| {
                matches!(state, RequestState::Accepted | RequestState::LacksPreVote)
            })
            .map(|(id, _)| *id)
    }

    /// The peers that accepted, or still may because their request is unsent or in flight.
    pub(super) fn may_accept(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let may = |state: &RequestState| {
            matches!(
                state,
                RequestState::Accepted
                    | RequestState::InFlight { .. }
                    | RequestState::Due { tries: 0, .. }
            )
        };
        self.0.iter().filter(move |(_, state)| may(state)).map(|(id, _)| *id)
    }
}
