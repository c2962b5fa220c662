//! Messages in flight between nodes. They arrive in any order, so late and held messages are the
//! same.

use super::node::{Asked, Entry, Node};
use crate::canon::{self, Digest};
use crate::show;
use klamm_protocol::address::Address;
use klamm_protocol::id::{BrokerId, CallId, ConnId, LeaderEpoch, Offset};
use klamm_protocol::request::Token;
use klamm_protocol::{Request, Response};
use std::fmt;
use std::hash::Hash as _;
use std::rc::Rc;

/// A call that a node made in one of its incarnations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) node: usize,
    pub(super) life: u64,
    pub(super) call: CallId,
    /// Whether it requests a vote rather than a pre-vote.
    pub(super) votes: bool,
}

impl Caller {
    /// The token that identifies the request on the receiving node.
    pub(super) fn token(self) -> Token {
        let seq =
            (self.node as u64) << 56 | self.life << 40 | u64::from(self.votes) << 39 | self.call.0;
        Token { conn: ConnId(self.node as u64), seq }
    }

    pub(super) fn of(seq: u64) -> Self {
        let node = usize::try_from(seq >> 56).expect("few nodes");
        Self {
            node,
            life: (seq >> 40) & 0xffff,
            call: CallId(seq & 0x7f_ffff_ffff),
            votes: seq >> 39 & 1 == 1,
        }
    }

    /// The index of this call among its node's outstanding calls, or `None` if it was abandoned.
    pub(super) fn rank(self, nodes: &[Rc<Node>]) -> Option<usize> {
        let node = &nodes[self.node];
        if node.life == self.life { node.rank(self.call) } else { None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Outcome {
    Refused,
    Diverging { epoch: LeaderEpoch, end: Offset },
    Records { entries: Vec<Entry>, high: Option<Offset> },
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused => f.write_str("rejected"),
            Self::Diverging { epoch, end } => {
                write!(f, "diverging epoch {epoch} ends at offset {end}")
            }
            Self::Records { entries, high } => write!(
                f,
                "records {}, high watermark {}",
                show::list(entries),
                show::or_none(*high)
            ),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Body {
    Ask(Request),
    Answer(Response),
    Fetch {
        asked: Asked,
        /// The caller no longer waits for the response.
        is_stale: bool,
    },
    Fetched {
        epoch: LeaderEpoch,
        leader: Option<(BrokerId, Address)>,
        outcome: Outcome,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) from: usize,
    pub(super) to: usize,
    /// Set for requests and responses.
    pub(super) caller: Option<Caller>,
    pub(super) body: Body,
    digest: u128,
}

impl Message {
    pub(super) fn new(from: usize, to: usize, caller: Option<Caller>, body: Body) -> Self {
        let digest = canon::digest(&(from, to, &body));
        Self { from, to, caller, body, digest }
    }

    /// The digest of its relevant parts.
    pub(super) fn key(&self, nodes: &[Rc<Node>]) -> u128 {
        let mut digest = Digest::default();
        digest.wide(self.digest);
        self.caller.map(|caller| caller.rank(nodes)).hash(&mut digest);
        digest.end()
    }

    /// Describes the message.
    pub(super) fn tell(&self) -> String {
        let what = match &self.body {
            Body::Ask(Request::Vote(body)) => {
                body.topics.first().and_then(|topic| topic.partitions.first()).map(|ask| {
                    let what = if ask.pre_vote { "pre-vote" } else { "vote" };
                    format!(
                        "{what} request for epoch {}, log end offset {}, last epoch {}",
                        ask.replica_epoch, ask.last_offset, ask.last_offset_epoch
                    )
                })
            }
            Body::Ask(body) => Some(body.api().name().to_owned()),
            Body::Answer(Response::Vote(body)) => {
                body.topics.first().and_then(|topic| topic.partitions.first()).map(|answer| {
                    format!(
                        "Vote response: granted {}, epoch {}, leader {}, {}",
                        answer.vote_granted,
                        answer.leader_epoch,
                        answer.leader_id,
                        answer.error_code
                    )
                })
            }
            Body::Answer(body) => Some(format!("{} response", body.api().name())),
            Body::Fetch { asked: Asked { epoch, offset, last_epoch, .. }, .. } => Some(format!(
                "Fetch in epoch {epoch} from offset {offset}, last fetched epoch {last_epoch}"
            )),
            Body::Fetched { epoch, outcome, .. } => {
                Some(format!("Fetch response in epoch {epoch}: {outcome}"))
            }
        };
        format!("{} -> {}: {}", self.from + 1, self.to + 1, what.unwrap_or_default())
    }
}
