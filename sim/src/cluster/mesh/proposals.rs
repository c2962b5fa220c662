//! Records the requests that leaders send to the active controller, and stalls or breaks the
//! connection that carries them.

use super::Mesh;
use crate::cluster::link::LinkId;
use klamm_core::broker::io::{Lane, Peer};
use klamm_protocol::Request;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::alter_partition::AlterPartitionRequest;

/// A leader's request to change ISRs.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The sender.
    pub leader: u32,
    /// The recipient, which is a different node.
    pub controller: u32,
    /// The request.
    pub request: AlterPartitionRequest,
}

impl Mesh {
    /// Starts or stops recording the leaders' requests to a controller on another node.
    pub(crate) fn watch_proposals(&mut self, watches: bool) {
        self.proposals = watches.then(Vec::new);
    }

    /// The requests since the last call.
    pub fn proposals(&mut self) -> Vec<Proposal> {
        self.proposals.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(super) fn record_proposal(&mut self, leader: u32, to: &Peer, body: &Request) {
        if let (Some(proposals), Request::AlterPartition(request), Ok(controller)) =
            (&mut self.proposals, body, u32::try_from(to.id.0))
        {
            proposals.push(Proposal { leader, controller, request: request.clone() });
        }
    }

    /// Stalls a broker's current connection to the active controller until `until`. A new
    /// connection is not affected.
    pub(crate) fn stall_control(&mut self, node: u32, controller: u32, until: u64) {
        let link = self.control_of(node, controller);
        if let Some(link) = link.and_then(|id| self.links.get_mut(id)) {
            link.stalled_until = until;
        }
    }

    /// Breaks a broker's connection to the active controller. Messages in flight are lost.
    pub(crate) fn break_control(&mut self, node: u32, controller: u32) {
        if let Some(id) = self.control_of(node, controller) {
            self.counts.resets += 1;
            self.end_link(id, true);
        }
    }

    fn control_of(&mut self, node: u32, controller: u32) -> Option<LinkId> {
        let id = i32::try_from(controller).ok().map(BrokerId)?;
        self.peers_of(node).link_to(id, Lane::Control)
    }
}
