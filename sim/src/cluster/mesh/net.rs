//! The network of a mesh: latency, partitions, slow links, refused connections and resets.

use super::kafka_dialect::KafkaDialect;
use super::{Event, Mesh};
use crate::cluster::delays::{Delays, Sent};
use crate::cluster::link::{self, Awaited, ClientMessage, Link, LinkId, ToNode};
use crate::plan::security::SASL_PORT;
use crate::report::End;
use crate::world::actor;
use crate::world::actor::ClientId;
use crate::world::decisions::{Decider, Message, Subject};
use klamm_core::broker::Input;
use klamm_core::broker::io::Lane;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{CallId, ConnId, CorrelationId, ListenerId};
use klamm_protocol::rng::Rng;
use klamm_protocol::{Request, RequestHeader};
use rand::RngExt as _;
use std::collections::VecDeque;
use std::ops::Range;

/// How the network behaves.
#[derive(Clone, Copy, Debug)]
pub struct NetworkConfig {
    /// The minimum and maximum latency of a message, in ns.
    pub delay: (u64, u64),
    /// One message in this many is lost once and arrives 200 ms later.
    pub lost_one_in: u32,
    /// Requests and responses are encoded and decoded again.
    pub bytes: bool,
}

impl Default for NetworkConfig {
    fn default() -> Self {
        Self { delay: (50_000, 500_000), lost_one_in: 2_000, bytes: false }
    }
}

/// One direction between two endpoints. A node is identified by its id as a client of other nodes.
type Direction = (ClientId, ClientId);

/// The state of the network and its faults.
#[derive(Debug)]
pub(super) struct Net {
    pub(super) config: NetworkConfig,
    decider: Decider,
    /// The time until which each direction is blocked.
    cuts: SortedMap<Direction, u64>,
    /// The time until which each direction is slow, and the maximum added delay.
    slow: SortedMap<Direction, (u64, u64)>,
    /// Until when a node refuses connections.
    refusing: SortedMap<u32, u64>,
    /// The interval in which a node's metadata fetch responses are held.
    late: SortedMap<u32, Range<u64>>,
    /// The time until which fetched records are held, by leader and follower.
    held_records: SortedMap<(u32, u32), u64>,
    delays: Delays,
    dialect: Option<KafkaDialect>,
}

impl Net {
    pub(super) fn new(decider: Decider, config: NetworkConfig) -> Self {
        Self {
            config,
            decider,
            cuts: SortedMap::new(),
            slow: SortedMap::new(),
            refusing: SortedMap::new(),
            late: SortedMap::new(),
            held_records: SortedMap::new(),
            delays: Delays::default(),
            dialect: None,
        }
    }

    fn delay(&self, (from, to): Direction, what: Message, now: u64) -> u64 {
        let ((min, max), lost_one_in) = (self.config.delay, self.config.lost_one_in);
        let usual = self.decider.decide(Subject::Delay { from, to, what }, |rng| {
            let retransmitted = lost_one_in > 0 && rng.random_ratio(1, lost_one_in);
            rng.random_range(min..=max) + if retransmitted { 200_000_000 } else { 0 }
        });
        let longer = match self.slow.get(&(from, to)) {
            Some((until, by)) if *until > now => {
                self.decider.decide(Subject::Slow { from, to }, |rng| rng.random_range(0..=*by))
            }
            Some(_) | None => 0,
        };
        usual.saturating_add(longer)
    }

    /// The time until which this direction is blocked.
    pub(super) fn cut_until(&self, direction: Direction) -> u64 {
        self.cuts.get(&direction).copied().unwrap_or(0)
    }

    /// How long a crashed process still accepts connections, in ns: a few ms in half of the cases.
    pub(in crate::cluster) fn teardown_time(&self, node: u32) -> u64 {
        self.decider.decide(Subject::Teardown { node }, |rng| {
            if rng.random_bool(0.5) { rng.random_range(0..20_000_000) } else { 0 }
        })
    }

    /// Whether a node refuses new connections.
    pub(super) fn is_refusing(&self, node: u32, now: u64) -> bool {
        self.refusing.get(&node).is_some_and(|until| *until > now)
    }
}

/// For the report.
fn end(client: ClientId) -> End {
    actor::node_of(client).map_or(End::Client(client.0), End::Node)
}

fn towards_node(link: &Link) -> Direction {
    (link.client, actor::as_client(link.node))
}

fn towards_client(link: &Link) -> Direction {
    (actor::as_client(link.node), link.client)
}

impl Mesh {
    pub(crate) fn delays(&mut self) -> &mut Delays {
        &mut self.net.delays
    }

    pub(crate) fn use_kafka_dialect(&mut self, dialect: KafkaDialect) {
        self.net.dialect = Some(dialect);
        self.net.config.bytes |= dialect.needs_codec();
        if dialect.lacks_extensions() {
            self.oracle.allow_forgotten_producers();
        }
    }

    pub(in crate::cluster) fn kafka_dialect(&self) -> Option<KafkaDialect> {
        self.net.dialect
    }

    /// Partitions a client from a node until `until`. Messages sent meanwhile arrive when the
    /// partition heals.
    pub fn cut(&mut self, client: ClientId, node: u32, until: u64) {
        self.record_network_fault(
            (client, actor::as_client(node)),
            until,
            "cut",
            "traffic is blocked in both directions",
        );
        self.net.cuts.insert((client, actor::as_client(node)), until);
        self.net.cuts.insert((actor::as_client(node), client), until);
    }

    /// Partitions two nodes from each other until `until`.
    pub(crate) fn cut_nodes(&mut self, one: u32, other: u32, until: u64) {
        self.cut(actor::as_client(one), other, until);
    }

    /// Holds the messages from one node to another until `until`. The reverse direction is
    /// unaffected.
    pub(crate) fn cut_one_way(&mut self, from: u32, to: u32, until: u64) {
        self.block(actor::as_client(from), actor::as_client(to), until);
    }

    /// The same for any ends of the network.
    pub(crate) fn block(&mut self, from: ClientId, to: ClientId, until: u64) {
        self.record_network_fault(
            (from, to),
            until,
            "one-way",
            "traffic is blocked in one direction",
        );
        self.net.cuts.insert((from, to), until);
    }

    /// Delays messages between two nodes by up to `by` until `until`.
    pub fn slow_link(&mut self, one: u32, other: u32, until: u64, by: u64) {
        self.record_network_fault(
            (actor::as_client(one), actor::as_client(other)),
            until,
            "slow",
            "messages are delayed",
        );
        for direction in [(one, other), (other, one)] {
            self.net.slow.insert(
                (actor::as_client(direction.0), actor::as_client(direction.1)),
                (until, by),
            );
        }
    }

    /// Holds the node's metadata fetch responses in that interval until it ends.
    pub(crate) fn hold_metadata(&mut self, node: u32, during: Range<u64>) {
        self.net.late.insert(node, during);
    }

    /// Holds the records that a follower fetches from that leader until `until`.
    pub(crate) fn hold_records(&mut self, leader: u32, follower: u32, until: u64) {
        self.net.held_records.insert((leader, follower), until);
    }

    /// Makes a running node drop the connections from other nodes, and refuse new connections until
    /// `until`.
    pub fn refuse(&mut self, node: u32, until: u64) {
        self.net.refusing.insert(node, until);
        let of_nodes =
            |link: &Link| link.open && link.node == node && actor::node_of(link.client).is_some();
        let all = self.links.matching(of_nodes);
        self.counts.resets += all.len() as u64;
        all.into_iter().for_each(|id| self.end_link(id, true));
    }

    fn to_controllers(&self, node: u32) -> Vec<LinkId> {
        self.links.matching(|link| {
            link.open && link.client == actor::as_client(node) && link.listener.0 > 0
        })
    }

    /// Breaks a node's connections to the controllers. Messages in flight are lost.
    pub(crate) fn reset_controller_connections(&mut self, node: u32) {
        let all = self.to_controllers(node);
        self.counts.resets += all.len() as u64;
        all.into_iter().for_each(|id| self.end_link(id, true));
    }

    /// Stalls a random connection until `until`: usually one between two nodes on the controller
    /// listener, occasionally a client's. If the sender reconnects, messages on the new connection
    /// arrive before those sent earlier. Returns whether there was a connection.
    pub(crate) fn stall_one(&mut self, until: u64, rng: &mut Rng) -> bool {
        let to_controllers = rng.random_bool(0.6);
        let of_nodes = to_controllers || rng.random_bool(0.4);
        let is_match = |link: &Link| {
            link.open
                && actor::node_of(link.client).is_some() == of_nodes
                && (link.listener.0 > 0) == to_controllers
        };
        let all = self.links.matching(is_match);
        if all.is_empty() {
            return false;
        }
        let id = all[rng.random_range(0..all.len())];
        self.trace.record(self.timeline.now(), 0, "stall", &id);
        self.links.get_mut(id).expect("it was listed above").stalled_until = until;
        true
    }

    /// Resets a random open connection. Messages in flight are lost.
    pub(crate) fn reset_one(&mut self, rng: &mut Rng) {
        let open = self.links.matching(|link| link.open);
        if open.is_empty() {
            return;
        }
        let link = open[rng.random_range(0..open.len())];
        self.counts.resets += 1;
        self.trace.record(self.timeline.now(), 0, "reset", &link);
        self.end_link(link, true);
    }

    /// Records a fault between two endpoints for the report.
    fn record_network_fault(
        &self,
        (one, other): Direction,
        until: u64,
        name: &'static str,
        text: &str,
    ) {
        let now = self.timeline.now();
        let (Some(node), other) = (
            actor::node_of(one).or_else(|| actor::node_of(other)),
            actor::node_of(one).and_then(|_| actor::node_of(other)),
        ) else {
            return;
        };
        let text = if other.is_some() {
            text.to_owned()
        } else {
            format!("client {} is partitioned from the node", one.0)
        };
        self.recorder
            .record(|recording| recording.on_fault((now, until), (node, other), name, text));
    }

    // --- delivery ---

    pub(in crate::cluster) fn send_to_node(&mut self, id: LinkId, what: ToNode) {
        let now = self.timeline.now();
        let Some(link) = self.links.get_mut(id) else { return };
        if let ToNode::Request { header, body, .. } = &what {
            self.recorder.record(|recording| {
                recording.on_request(
                    now,
                    id,
                    (end(link.client), End::Node(link.node)),
                    header,
                    body,
                )
            });
            let sent = Sent {
                api: header.api,
                is_response: false,
                caller: actor::node_of(link.client),
                server: link.node,
            };
            link.last_to_node = link
                .last_to_node
                .max(self.net.delays.hold(now, sent, &mut self.oracle).unwrap_or(0));
        }
        let delay = self.net.delay(towards_node(link), what.message(), now);
        link.last_to_node = link.last_to_node.max(now + delay);
        link.to_node.push_back(what);
        self.timeline.at(link.last_to_node, Event::ToNode { link: id });
    }

    pub(super) fn send_to_client(&mut self, id: LinkId, what: ClientMessage) {
        let now = self.timeline.now();
        let Some(link) = self.links.get_mut(id) else { return };
        if let ClientMessage::Response { correlation, body } = &what {
            let version = || link.awaited.get(correlation).map(|awaited| awaited.version);
            self.recorder.record(|recording| {
                recording.on_response(
                    now,
                    id,
                    (End::Node(link.node), end(link.client)),
                    version(),
                    body,
                )
            });
            let sent = Sent {
                api: body.api(),
                is_response: true,
                caller: actor::node_of(link.client),
                server: link.node,
            };
            link.last_to_client = link
                .last_to_client
                .max(self.net.delays.hold(now, sent, &mut self.oracle).unwrap_or(0));
        }
        let message = match &what {
            ClientMessage::Connected => Message::Connect,
            ClientMessage::Closed => Message::Close,
            ClientMessage::Response { correlation, .. } => link
                .awaited
                .get(correlation)
                .map_or(Message::Close, |awaited| Message::of(awaited.api)),
        };
        let delay = self.net.delay(towards_client(link), message, now);
        link.last_to_client = link.last_to_client.max(now + delay);
        link.to_client.push_back(what);
        self.timeline.at(link.last_to_client, Event::ToClient { link: id });
    }

    /// The time until which delivery at one end of a link is held.
    pub(super) fn held_until(&self, link: &Link, at_node: bool) -> u64 {
        let cut =
            self.net.cut_until(if at_node { towards_node(link) } else { towards_client(link) });
        let paused = if at_node {
            self.hosts[&link.node].paused_until
        } else {
            self.client_paused_until(link.client)
        };
        let late = if at_node { 0 } else { self.late_until(link) };
        cut.max(paused).max(link.stalled_until).max(late)
    }

    /// The time until which the responses on a link are held, so that they arrive stale.
    fn late_until(&self, link: &Link) -> u64 {
        match actor::node_of(link.client).zip(link.lane) {
            Some((node, Lane::Metadata)) => self
                .net
                .late
                .get(&node)
                .filter(|late| late.start <= self.now())
                .map_or(0, |late| late.end),
            Some((node, Lane::Replica)) => {
                self.net.held_records.get(&(link.node, node)).copied().unwrap_or(0)
            }
            Some((_, Lane::Quorum | Lane::Control | Lane::Forward | Lane::DeadLetters)) | None => 0,
        }
    }

    fn client_paused_until(&self, client: ClientId) -> u64 {
        match actor::node_of(client) {
            Some(node) => self.hosts.get(&node).map_or(0, |host| host.paused_until),
            None => self.clients.get(&client).map_or(0, |client_state| client_state.paused_until),
        }
    }

    // --- connections ---

    /// Starts a connection to the node at that address.
    pub(in crate::cluster) fn make_link(
        &mut self,
        client: ClientId,
        local: ConnId,
        to: &Address,
        lane: Option<Lane>,
    ) -> LinkId {
        let mut numbers = to
            .host
            .strip_prefix("node-")
            .into_iter()
            .flat_map(|rest| rest.split('.'))
            .map(|number| number.parse().ok());
        let node = numbers.next().flatten().expect("the address belongs to this mesh");
        let address_index = numbers.next().flatten();
        // A node has two listeners: one for clients and one for the metadata quorum.
        let listener =
            ListenerId(u16::from(![Self::address(node).port, SASL_PORT].contains(&to.port)));
        let id = self.links.add(Link {
            client,
            client_id: format!("client-{}", client.0),
            local,
            node,
            address_index,
            lane,
            listener,
            last_to_node: 0,
            last_to_client: 0,
            stalled_until: 0,
            open: false,
            awaited: SortedMap::new(),
            outgoing: VecDeque::new(),
            to_node: VecDeque::new(),
            to_client: VecDeque::new(),
        });
        self.send_to_node(id, ToNode::Connect);
        id
    }

    pub(in crate::cluster) fn send(
        &mut self,
        id: LinkId,
        call: CallId,
        version: i16,
        request: Request,
        answered: bool,
    ) {
        let Some(link) = self.links.get_mut(id) else { return };
        let correlation = CorrelationId((call.0 & 0x7fff_ffff) as i32);
        if answered {
            let question = if link.lane.is_none() {
                self.oracle.on_client_request(&request).map(Box::new)
            } else {
                None
            };
            link.awaited
                .insert(correlation, Awaited { call, api: request.api(), version, question });
        }
        let client_id = Some(link.client_id.clone());
        let header = RequestHeader::new(request.api(), version, correlation, client_id);
        let what = link::prepare_request(header, request, self.net.config.bytes);
        self.send_to_node(id, what);
    }

    /// Ends the connections of an exiting node to other nodes. After a power loss, the peers are
    /// not notified.
    pub(super) fn end_calls_of(&mut self, node: u32, notifies_peers: bool) {
        let links = self.peers_of(node).drain();
        if notifies_peers {
            links.into_iter().for_each(|link| self.send_to_node(link, ToNode::Close));
        }
    }

    /// Ends the connections to a process that has exited. Data that it had sent may still arrive,
    /// so clients can receive acknowledgements from just before the exit.
    pub(super) fn end_links_of(&mut self, node: u32) {
        let arrives = self
            .net
            .decider
            .decide(Subject::FinalDelivery { node }, |rng| u64::from(rng.random_bool(0.5)))
            > 0;
        for id in self.links.matching(|link| link.node == node) {
            if arrives && self.links.get(id).is_some_and(|link| link.open) {
                self.close_link(id)
            } else {
                self.end_link(id, false)
            }
        }
    }

    /// Closes the node's end. The client sees the close after the data that was sent before it.
    pub(super) fn close_link(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(id) else { return };
        link.open = false;
        link.outgoing.clear();
        self.send_to_client(id, ClientMessage::Closed);
    }

    /// Drops the connection and notifies the client and, with `notifies_node`, the node. Messages
    /// in flight are lost.
    pub(super) fn end_link(&mut self, id: LinkId, notifies_node: bool) {
        let Some(link) = self.links.remove(id) else { return };
        self.recorder.record(|recording| recording.on_close(id));
        let client = link.client;
        let conn = link.local;
        let node = link.node;
        let was_open = link.open;
        if let Some(client_state) = self.clients.get_mut(&client) {
            client_state.links.remove(&conn);
        }
        // The client's end remains as a separate link, so that the notification is delayed like a
        // message.
        let (to_node, to_client) = (VecDeque::new(), VecDeque::new());
        let ended = self.links.add(Link {
            open: false,
            outgoing: VecDeque::new(),
            awaited: SortedMap::new(),
            to_node,
            to_client,
            ..*link
        });
        self.send_to_client(ended, ClientMessage::Closed);
        if notifies_node && was_open {
            let now = self.now_at(node);
            let closed = Input::Closed { conn: ConnId(id.0) };
            self.oracle.on_input(node, &closed);
            self.host_mut(node).node.handle_input(now, closed);
            self.process_input(node);
        }
    }
}
