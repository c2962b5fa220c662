//! Messages in flight between nodes. They arrive in any order, so late and held messages are the
//! same.

use super::member::Member;
use crate::canon::{self, Digest};
use crate::show;
use klamm_protocol::id::{CallId, ConnId};
use klamm_protocol::request::Token;
use klamm_protocol::{Request, Response};
use klamm_testkit::quorum::{Fetch, Fetched, Outcome};
use std::hash::Hash as _;
use std::rc::Rc;

/// A call that a node made in one of its incarnations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) node: usize,
    pub(super) incarnation: u64,
    pub(super) call: CallId,
    /// Whether it requests a vote rather than a pre-vote.
    pub(super) votes: bool,
}

impl Caller {
    /// The token that identifies the request on the receiving node.
    pub(super) fn token(self) -> Token {
        let seq = (self.node as u64) << 56
            | self.incarnation << 40
            | u64::from(self.votes) << 39
            | self.call.0;
        Token { conn: ConnId(self.node as u64), seq }
    }

    pub(super) fn of(seq: u64) -> Self {
        let node = usize::try_from(seq >> 56).expect("few nodes");
        Self {
            node,
            incarnation: (seq >> 40) & 0xffff,
            call: CallId(seq & 0x7f_ffff_ffff),
            votes: seq >> 39 & 1 == 1,
        }
    }

    /// The index of this call among its node's outstanding calls, or `None` if it was abandoned.
    pub(super) fn rank(self, members: &[Rc<Member>]) -> Option<usize> {
        let member = &members[self.node];
        if member.incarnation == self.incarnation { member.rank(self.call) } else { None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Body {
    Request(Request),
    Response(Response),
    Fetch(Fetch),
    Fetched(Fetched),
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
    pub(super) fn key(&self, members: &[Rc<Member>]) -> u128 {
        let mut digest = Digest::default();
        digest.wide(self.digest);
        self.caller.map(|caller| caller.rank(members)).hash(&mut digest);
        digest.end()
    }

    /// Describes the message.
    pub(super) fn describe(&self) -> String {
        let what = match &self.body {
            Body::Request(Request::Vote(body)) => {
                body.topics.first().and_then(|topic| topic.partitions.first()).map(|request| {
                    let what = if request.pre_vote { "pre-vote" } else { "vote" };
                    format!(
                        "{what} request for epoch {}, log end offset {}, last epoch {}",
                        request.replica_epoch, request.last_offset, request.last_offset_epoch
                    )
                })
            }
            Body::Request(body) => Some(body.api().name().to_owned()),
            Body::Response(Response::Vote(body)) => {
                body.topics.first().and_then(|topic| topic.partitions.first()).map(|response| {
                    format!(
                        "Vote response: granted {}, epoch {}, leader {}, {}",
                        response.vote_granted,
                        response.leader_epoch,
                        response.leader_id,
                        response.error_code
                    )
                })
            }
            Body::Response(body) => Some(format!("{} response", body.api().name())),
            Body::Fetch(Fetch { epoch, offset, last_epoch, .. }) => Some(format!(
                "Fetch in epoch {epoch} from offset {offset}, last fetched epoch {last_epoch}"
            )),
            Body::Fetched(Fetched { epoch, outcome, .. }) => {
                Some(format!("Fetch response in epoch {epoch}: {}", describe_outcome(outcome)))
            }
        };
        format!("{} -> {}: {}", self.from + 1, self.to + 1, what.unwrap_or_default())
    }
}

fn describe_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Rejected => "rejected".to_owned(),
        Outcome::Diverging(epoch, end) => format!("diverging epoch {epoch} ends at offset {end}"),
        Outcome::Records(entries, high) => {
            format!("records {}, high watermark {}", show::list(entries), show::or_none(*high))
        }
    }
}
