//! The released actions of the metadata quorum.

use super::messages::{Request, Response};
use crate::id::{BrokerId, CallId, LeaderEpoch, Offset};
use crate::net::{Peer, Unreachable};
use crate::quorum::io::Action as Current;
use crate::quorum::{Election, Quorum, Tail, Voter, Voters};
use crate::request::Token;
use crate::time::Instant;

/// The released form of [`io::Action`](Current).
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Save { number: u64, election: Election },
    Call { call: CallId, to: Peer, body: Request },
    HangUp { call: CallId },
    Reply { token: Token, body: Response },
    Lead { epoch: LeaderEpoch, granting: Vec<Voter> },
    Follow { epoch: LeaderEpoch, leader: Option<BrokerId> },
    High(Offset),
    Change { epoch: LeaderEpoch, voters: Voters },
}

impl Quorum {
    /// The released form of [`on_response`](Self::on_response).
    #[inline]
    pub fn answered(&mut self, now: Instant, call: CallId, outcome: Result<Response, Unreachable>, tail: Tail) {
        self.on_response(now, call, outcome.map(Response::widen), tail);
    }

    /// The released form of [`poll_action`](Self::poll_action).
    #[inline]
    pub fn poll(&mut self) -> Option<Action> {
        Some(match self.poll_action()? {
            Current::Save { number, election } => Action::Save { number, election },
            Current::Call { call, to, body } => {
                Action::Call { call, to, body: Request::narrow(body).expect("the quorum uses released APIs") }
            }
            Current::HangUp { call } => Action::HangUp { call },
            Current::Reply { token, body } => Action::Reply { token, body: Response::from_current(None, body) },
            Current::Lead { epoch, granting } => Action::Lead { epoch, granting },
            Current::Follow { epoch, leader } => Action::Follow { epoch, leader },
            Current::High(it) => Action::High(it),
            Current::Change { epoch, voters } => Action::Change { epoch, voters },
        })
    }
}
