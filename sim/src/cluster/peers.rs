//! Calls between nodes of the mesh: one connection for each peer and lane, as in the production
//! driver. The network treats them like client connections, so the same partitions, delays and
//! resets apply.

use super::link::{ClientMessage, LinkId, ToNode};
use super::mesh::{Mesh, Step, kafka_dialect};
use crate::world::actor::as_client;
use klamm_core::broker::io::{Lane, Peer, Unreachable};
use klamm_core::broker::{Input, fetched_of};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, CallId, ConnId};
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::{Request, Response};
use std::collections::VecDeque;

/// A node's connection to a peer.
#[derive(Debug)]
struct Connection {
    peer: Peer,
    link: LinkId,
    is_connected: bool,
    /// Calls in send order, which is also response order. A call that was withheld from the peer
    /// already has its response.
    outstanding: VecDeque<(CallId, Option<Box<Response>>)>,
}

/// One node's connections to other nodes, by its own connection ids.
#[derive(Debug, Default)]
pub(super) struct Peers {
    next: u64,
    connections: SortedMap<ConnId, Connection>,
}

impl Peers {
    /// The connection to a peer on that lane.
    pub(super) fn link_to(&self, peer: BrokerId, lane: Lane) -> Option<LinkId> {
        let is_match =
            |connection: &&Connection| connection.peer.id == peer && connection.peer.lane == lane;
        self.connections.values().find(is_match).map(|connection| connection.link)
    }

    /// Removes all connections when the process exits.
    pub(super) fn drain(&mut self) -> Vec<LinkId> {
        std::mem::take(&mut self.connections)
            .into_values()
            .map(|connection| connection.link)
            .collect()
    }
}

impl Mesh {
    /// Sends a request from one node to another.
    pub(super) fn call(
        &mut self,
        node: u32,
        call: CallId,
        to: Peer,
        mut version: i16,
        mut body: Request,
    ) {
        let mut withheld = None;
        if let Some(dialect) = self.kafka_dialect() {
            dialect.rewrite_request((node, call), self.oracle().image(), &mut body);
            match dialect.negotiate(to.id.0.cast_unsigned(), &body, version) {
                Some(Ok(lowered)) => version = lowered,
                // A driver knows the versions only of a peer that it reaches.
                Some(Err(response)) => {
                    (withheld, version, body) =
                        (Some(response), 0, ApiVersionsRequest::default().into())
                }
                None => return self.fail_calls_later(node, vec![call]),
            }
        }
        let conn = self.connection_to(node, to);
        let connection =
            self.peers_of(node).connections.get_mut(&conn).expect("just found or made");
        connection.outstanding.push_back((call, withheld));
        let link = connection.link;
        self.send(link, call, version, body, true);
    }

    fn connection_to(&mut self, node: u32, peer: Peer) -> ConnId {
        let peers = self.peers_of(node);
        if let Some((conn, _)) =
            peers.connections.iter().find(|(_, connection)| connection.peer == peer)
        {
            return *conn;
        }
        let conn = ConnId(peers.next);
        peers.next += 1;
        let link = self.make_link(as_client(node), conn, &peer.address, Some(peer.lane));
        let connection =
            Connection { peer, link, is_connected: false, outstanding: VecDeque::new() };
        self.peers_of(node).connections.insert(conn, connection);
        conn
    }

    /// Closes the connection on which a call is outstanding.
    pub(super) fn hang_up(&mut self, node: u32, call: CallId) {
        let peers = self.peers_of(node);
        let has_call = |connection: &Connection| {
            connection.outstanding.iter().any(|(other, _)| *other == call)
        };
        let Some((conn, _)) = peers.connections.iter().find(|(_, connection)| has_call(connection))
        else {
            return;
        };
        let conn = *conn;
        let connection = peers.connections.remove(&conn).expect("just found");
        self.send_to_node(connection.link, ToNode::Close);
        let lost: Vec<CallId> = connection
            .outstanding
            .into_iter()
            .map(|(other, _)| other)
            .filter(|other| *other != call)
            .collect();
        self.fail_calls_later(node, lost);
    }

    /// Delivers a message to a node on its connection to a peer.
    pub(super) fn deliver_peer_message(
        &mut self,
        node: u32,
        conn: ConnId,
        what: ClientMessage,
    ) -> Step {
        match what {
            ClientMessage::Connected => {
                if let Some(connection) = self.peers_of(node).connections.get_mut(&conn) {
                    connection.is_connected = true;
                }
                Step::Event
            }
            ClientMessage::Response { body, .. } => {
                let Some(connection) = self.peers_of(node).connections.get_mut(&conn) else {
                    return Step::Event;
                };
                let Some((call, withheld)) = connection.outstanding.pop_front() else {
                    return Step::Event;
                };
                let mut body = withheld.unwrap_or(body);
                self.apply_garble(node, &mut body);
                if self.kafka_dialect().is_some() {
                    kafka_dialect::rewrite_response(&mut body);
                }
                self.complete_call(node, call, Ok(*body))
            }
            ClientMessage::Closed => self.lost(node, conn),
        }
    }

    fn lost(&mut self, node: u32, conn: ConnId) -> Step {
        let Some(connection) = self.peers_of(node).connections.remove(&conn) else {
            return Step::Event;
        };
        let why = if connection.is_connected { Unreachable::Lost } else { Unreachable::Refused };
        let mut step = Step::Event;
        for (call, _) in connection.outstanding {
            match self.complete_call(node, call, Err(why)) {
                halted @ Step::Halted(..) => step = halted,
                Step::Event | Step::Due(_) | Step::Opened(_) | Step::Idle => {}
            }
        }
        step
    }

    pub(super) fn complete_call(
        &mut self,
        node: u32,
        call: CallId,
        outcome: Result<Response, Unreachable>,
    ) -> Step {
        let batches = outcome.as_ref().map(fetched_of).unwrap_or_default();
        self.input(node, Input::Answer { call, outcome, batches })
    }
}
