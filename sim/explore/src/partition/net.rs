//! Messages in flight between brokers, and to and from the controller. They arrive in any order.

use super::node::Node;
use crate::canon::{self, Digest};
use crate::show;
use klamm_protocol::id::CallId;
use klamm_protocol::{Request, Response};
use std::hash::Hash as _;
use std::rc::Rc;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Body {
    Request { version: i16, body: Request },
    Response(Response),
}

/// One message. The controller's index follows those of the brokers.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) from: usize,
    pub(super) to: usize,
    /// The call, and the incarnation of the node that made it. `None` if the caller no longer waits
    /// for it.
    pub(super) call: Option<(u64, CallId)>,
    pub(super) body: Body,
    digest: u128,
}

impl Message {
    pub(super) fn new(from: usize, to: usize, call: Option<(u64, CallId)>, body: Body) -> Self {
        let digest = canon::digest(&(from, to, &body));
        Self { from, to, call, body, digest }
    }

    /// The node that made the call.
    pub(super) fn caller(&self) -> usize {
        match self.body {
            Body::Request { .. } => self.from,
            Body::Response(_) => self.to,
        }
    }

    /// The digest of its relevant parts.
    pub(super) fn key(&self, nodes: &[Rc<Node>]) -> u128 {
        let mut digest = Digest::default();
        digest.wide(self.digest);
        let node = &nodes[self.caller()];
        self.call
            .filter(|(incarnation, _)| *incarnation == node.incarnation)
            .and_then(|(_, call)| node.rank(call))
            .hash(&mut digest);
        digest.end()
    }

    /// Describes the message.
    pub(super) fn describe(&self) -> String {
        let what = match &self.body {
            Body::Request { body: Request::Fetch(fetch), .. } => {
                let of = fetch.topics.iter().flat_map(|topic| &topic.partitions).next();
                let of = of.map(|it| {
                    format!(
                        "from offset {}, leader epoch {}, last fetched epoch {}",
                        it.fetch_offset, it.current_leader_epoch, it.last_fetched_epoch
                    )
                });
                format!("Fetch {}", of.unwrap_or_default())
            }
            Body::Request { body: Request::AlterPartition(request), .. } => {
                let isr = request
                    .topics
                    .iter()
                    .flat_map(|topic| &topic.partitions)
                    .flat_map(|it| &it.new_isr_with_epochs);
                format!(
                    "AlterPartition, new ISR {}",
                    show::list(isr.map(|member| member.broker_id))
                )
            }
            Body::Request { body, .. } => body.api().name().to_owned(),
            Body::Response(Response::Fetch(fetch)) => {
                let of = fetch.responses.iter().flat_map(|topic| &topic.partitions).next();
                let of = of.map(|it| {
                    let bytes = it.records.as_ref().map_or(0, klamm_protocol::wire::Records::len);
                    let diverging = (it.diverging_epoch.epoch.0 >= 0).then(|| {
                        format!(", diverging epoch ends at {}", it.diverging_epoch.end_offset)
                    });
                    format!(
                        "{}, {bytes} bytes, high watermark {}{}",
                        it.error_code,
                        it.high_watermark,
                        diverging.unwrap_or_default()
                    )
                });
                format!("Fetch response: {}", of.unwrap_or_default())
            }
            Body::Response(body) => format!("{} response", body.api().name()),
        };
        format!("{} -> {}: {what}", self.from + 1, self.to + 1)
    }
}
