//! The mesh: nodes, clients and connections on one thread in virtual time. Events are ordered by
//! time, then by creation order. All randomness comes from named streams of the run's seed.

mod clients;
mod clock;
mod garble;
pub(crate) mod kafka_dialect;
mod net;
mod nodes;
mod proposals;
mod swap;
pub(crate) mod transient_states;
mod triggered_crash;

pub use garble::Garble;
pub use net::NetworkConfig;
pub use proposals::Proposal;
pub use swap::Swaps;
pub use triggered_crash::TriggeredCrash;

use super::link::{LinkId, Links, ToNode};
use super::node::Node;
use super::peers::Peers;
use super::timeline::Timeline;
use crate::check::Oracle;
use crate::random::Random as _;
pub use crate::report::outcome::Counts;
use crate::report::{Recorder, State};
use crate::world::actor::Actor;
use crate::world::actor::ClientId;
use crate::world::bucket::Pending;
use crate::world::decisions::{Decider, Subject};
use crate::world::trace::Trace;
use clock::Clock;
use klamm_core::broker::Input;
use klamm_core::broker::io::Level;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{CallId, ConnId, Ticket};
use klamm_protocol::time::Now;
use net::Net;
use std::collections::BTreeSet;

/// A scheduled event.
#[derive(Debug)]
enum Event {
    /// Delivers the next message on a link to the node.
    ToNode {
        link: LinkId,
    },
    /// Delivers the next message on a link to the client.
    ToClient {
        link: LinkId,
    },
    Disk {
        node: u32,
        incarnation: u64,
        number: u64,
    },
    Remote {
        node: u32,
        incarnation: u64,
        ticket: Ticket,
        pending: Pending,
    },
    NodeTick {
        node: u32,
        incarnation: u64,
    },
    ClientTick {
        client: ClientId,
        at: u64,
    },
    Due {
        number: u64,
    },
    /// Fails the calls on a connection that the node itself closed.
    Lost {
        node: u32,
        incarnation: u64,
        calls: Vec<CallId>,
    },
}

/// The result of a step, for the runner.
#[derive(Debug)]
pub enum Step {
    /// An event was processed.
    Event,
    /// An alarm that `call_at` set.
    Due(u64),
    /// A node is up.
    Opened(u32),
    /// A node failed to start, or shut itself down.
    Halted(u32, String),
    /// No event is due before the limit.
    Idle,
}

struct Host {
    node: Node,
    /// Nothing is delivered to it before this time.
    paused_until: u64,
    /// Its process is being torn down until this time: it still accepts connections, and closes
    /// them without a response.
    teardown_until: u64,
    clock: Clock,
    pending_crash: Option<PendingCrash>,
    trigger: Option<TriggeredCrash>,
    garble: Option<Garble>,
    /// The index of its current address. See [`Mesh::relocate`].
    address_index: u32,
    tick: Option<u64>,
    /// It has sent followers state that the oracle has not seen yet. It is inspected before it does
    /// anything else, such as exit.
    has_sent_new_state: bool,
    /// How many times it was inspected.
    inspections: u64,
    /// The offset at which it last shared its metadata.
    shared_at: i64,
    /// Its connections to other nodes.
    peers: Peers,
}

/// A planned crash: at a disk operation, if those are being counted, and at the latest after
/// this many more effects.
struct PendingCrash {
    effects: u64,
    /// Its machine loses power.
    power: bool,
}

struct ClientState {
    actor: Box<dyn Actor>,
    paused_until: u64,
    tick: Option<u64>,
    links: SortedMap<ConnId, LinkId>,
}

/// A simulated cluster.
pub struct Mesh {
    timeline: Timeline<Event>,
    hosts: SortedMap<u32, Host>,
    clients: SortedMap<ClientId, ClientState>,
    links: Links,
    net: Net,
    decider: Decider,
    trace: Trace,
    counts: Counts,
    notes: Vec<(u64, u32, Level, String)>,
    /// Records events, if a report was requested.
    recorder: Recorder,
    oracle: Oracle,
    swaps: Option<Swaps>,
    /// The leaders' requests to the controller, while they are being recorded.
    proposals: Option<Vec<Proposal>>,
    /// Nodes that have gone down since the runner last asked.
    stopped: BTreeSet<u32>,
}

impl Mesh {
    /// An empty cluster.
    #[must_use]
    pub fn new(decider: Decider, config: NetworkConfig, oracle: Oracle) -> Self {
        Self {
            timeline: Timeline::default(),
            hosts: SortedMap::new(),
            clients: SortedMap::new(),
            links: Links::default(),
            net: Net::new(decider.clone(), config),
            decider,
            trace: Trace::default(),
            counts: Counts::default(),
            notes: Vec::new(),
            recorder: Recorder::default(),
            oracle,
            swaps: None,
            proposals: None,
            stopped: BTreeSet::new(),
        }
    }

    /// Records all further events in `recorder`.
    pub fn record(&mut self, recorder: Recorder) {
        self.recorder = recorder;
    }

    /// Nanoseconds since the run began.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.timeline.now()
    }

    /// The trace so far.
    #[must_use]
    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Counts so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The oracle that inspects the nodes' internal state.
    pub fn oracle(&mut self) -> &mut Oracle {
        &mut self.oracle
    }

    /// The brokers' log lines: time, node, level and text.
    #[must_use]
    pub fn notes(&self) -> &[(u64, u32, Level, String)] {
        &self.notes
    }

    /// Logs something that happened to a node, alongside its broker's own log lines.
    pub(crate) fn log_event(&mut self, id: u32, text: String) {
        self.recorder
            .record(|recording| recording.on_log_line(self.timeline.now(), id, Level::Info, &text));
        self.notes.push((self.timeline.now(), id, Level::Info, text));
    }

    /// Adds a node, not started.
    pub(crate) fn add_node(&mut self, id: u32, node: Node) {
        self.hosts.insert(
            id,
            Host {
                node,
                paused_until: 0,
                teardown_until: 0,
                clock: Clock::default(),
                pending_crash: None,
                trigger: None,
                garble: None,
                address_index: 0,
                tick: None,
                has_sent_new_state: false,
                inspections: 0,
                shared_at: 0,
                peers: Peers::default(),
            },
        );
    }

    /// Replaces a node that is down with another machine.
    pub fn replace(&mut self, id: u32, node: Node) {
        let host = self.host_mut(id);
        assert!(host.node.is_down(), "cannot replace a running node");
        let incarnations = host.node.incarnations();
        host.node = node.after(incarnations);
        host.node.advertise(id, host.address_index);
    }

    /// See [`Node::set_mistake`].
    pub(crate) fn set_mistake(&mut self, id: u32, mistake: Option<crate::plan::Mistake>) -> bool {
        self.host_mut(id).node.set_mistake(mistake)
    }

    /// Moves a node that is down to the next address of `node-7.1`, `node-7.2`, …, which it then
    /// advertises. Its host name, `node-7`, always resolves to it.
    pub(crate) fn relocate(&mut self, id: u32) {
        let host = self.host_mut(id);
        assert!(host.node.is_down(), "cannot relocate a running node");
        host.address_index += 1;
        host.node.advertise(id, host.address_index);
    }

    /// The address clients reach a node by.
    #[must_use]
    pub fn address(id: u32) -> Address {
        crate::world::actor::node_address(id)
    }

    /// The node with this id.
    #[must_use]
    pub fn node(&self, id: u32) -> &Node {
        &self.hosts[&id].node
    }

    /// Adds a client, and ticks it at once.
    pub(crate) fn add_actor(&mut self, id: ClientId, actor: Box<dyn Actor>) {
        self.clients.insert(
            id,
            ClientState { actor, paused_until: 0, tick: None, links: SortedMap::new() },
        );
        let at = self.now();
        self.timeline.at(at, Event::ClientTick { client: id, at });
    }

    /// The current clients.
    pub fn clients(&self) -> impl Iterator<Item = ClientId> {
        self.clients.keys().copied()
    }

    /// Removes a client and closes its connections.
    pub(crate) fn remove_client(&mut self, id: ClientId) {
        let Some(client) = self.clients.remove(&id) else { return };
        client.links.into_values().for_each(|link| self.send_to_node(link, ToNode::Close));
    }

    /// Sets an alarm: `Step::Due(number)` at that time.
    pub(crate) fn call_at(&mut self, at: u64, number: u64) {
        self.timeline.at(at, Event::Due { number });
    }

    /// Starts a node that is down.
    pub fn start(&mut self, id: u32) {
        let host = self.host_mut(id);
        host.node.start();
        host.tick = None;
        self.log_event(id, "starts".to_owned());
        self.record_state(id, State::Recovering, "starts");
        self.trace.record(self.timeline.now(), id, "start", &());
        self.process_input(id);
    }

    /// Crashes a node now. Effects that the broker has emitted but that were not executed are lost.
    pub fn crash(&mut self, id: u32, power: bool) {
        let host = self.host_mut(id);
        if host.node.is_down() {
            // The page cache survives a process crash.
            if power {
                host.node.crash(true);
                self.oracle.on_power_loss(id);
            }
            return;
        }
        host.pending_crash = None;
        host.node.latency().disarm();
        self.log_event(id, format!("crashed{}", if power { " (power loss)" } else { "" }));
        self.inspect_before_exit(id);
        if let Some(broker) = self.hosts[&id].node.broker() {
            self.oracle.on_crash_in_state(id, broker.view());
        }
        self.oracle.on_exit(id);
        self.record_state(id, State::Down, if power { "crashed (power loss)" } else { "crashed" });
        self.host_mut(id).node.crash(power);
        self.counts.crashes += 1;
        if power {
            self.oracle.on_power_loss(id);
        }
        self.trace.record(self.timeline.now(), id, "crash", &power);
        self.host_mut(id).teardown_until = self.timeline.now() + self.net.teardown_time(id);
        self.end_links_of(id);
        self.end_calls_of(id, !power);
    }

    /// Cuts the power of a node that is already down.
    pub(crate) fn power_off(&mut self, id: u32) {
        let host = self.host_mut(id);
        assert!(host.node.is_down(), "cannot power off a running node; crash it");
        host.node.crash(true);
        self.record_state(id, State::Down, "lost power");
        self.trace.record(self.timeline.now(), id, "power off", &());
    }

    /// Crashes a node after this many more effects or disk operations.
    pub(crate) fn crash_after(&mut self, id: u32, after: u64, power: bool) {
        if self.decider.decide(Subject::CrashUnit { node: id }, |rng| rng.random_range(0..=1)) == 1
        {
            return self.crash_in_disk(id, after, power);
        }
        let host = self.host_mut(id);
        host.node.latency().disarm();
        host.pending_crash = Some(PendingCrash { effects: after, power });
    }

    /// Crashes a node at the start of a disk operation, after `operations` others.
    pub(crate) fn crash_in_disk(&mut self, id: u32, operations: u64, power: bool) {
        let host = self.host_mut(id);
        host.node.latency().arm(operations);
        // A controller makes few disk operations.
        host.pending_crash = Some(PendingCrash { effects: 2 * operations + 50, power });
    }

    /// Cancels the pending crashes of a node.
    pub(crate) fn disarm(&mut self, id: u32) {
        let host = self.host_mut(id);
        (host.trigger, host.pending_crash, host.garble) = (None, None, None);
        host.node.latency().disarm();
    }

    /// Enables or disables node crashes during swaps.
    pub(crate) fn set_swaps(&mut self, swaps: Option<Swaps>) {
        self.swaps = swaps;
    }

    /// Asks a node to stop cleanly; `Step::Halted` follows.
    pub fn stop(&mut self, id: u32) {
        self.input(id, Input::Stop);
    }

    /// Delivers nothing to a node before `until`.
    pub fn pause(&mut self, id: u32, until: u64) {
        let now = self.timeline.now();
        self.recorder.record(|recording| {
            recording.on_fault((now, until), (id, None), "paused", "receives no input".to_owned())
        });
        self.host_mut(id).paused_until = until;
    }

    /// Delivers nothing to a client before `until`.
    pub(crate) fn pause_client(&mut self, id: ClientId, until: u64) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.paused_until = until;
        }
    }

    /// Moves a node's wall clock by `by_ms`.
    pub(crate) fn jump_clock(&mut self, id: u32, by_ms: i64) {
        self.host_mut(id).clock.jump(by_ms);
    }

    /// Sets a node's wall clock this far ahead of the true time.
    pub(crate) fn set_wall_offset(&mut self, id: u32, ms: i64) {
        let true_ms = self.client_now().wall.0;
        self.jump_clock(id, true_ms + ms - self.now_at(id).wall.0);
    }

    /// The connections that a node has accepted, and that are still open.
    pub(crate) fn connections_to(&self, node: u32) -> usize {
        self.links.matching(|link| link.open && link.node == node).len()
    }

    /// The nodes that have gone down since the last call.
    pub(crate) fn take_stopped(&mut self) -> BTreeSet<u32> {
        std::mem::take(&mut self.stopped)
    }

    /// Makes a node's clocks run fast or slow by this many parts per million from now on.
    pub fn drift(&mut self, id: u32, millionths: i64) {
        let now = self.timeline.now();
        self.host_mut(id).clock.drift(now, millionths);
        // Its deadline now falls at a different mesh time.
        self.host_mut(id).tick = None;
        self.schedule_tick(id);
    }

    /// Whether no events remain.
    #[must_use]
    pub(crate) fn has_no_events(&self) -> bool {
        self.timeline.is_empty()
    }

    /// Processes one event that is due no later than `until`.
    pub fn step(&mut self, until: u64) -> Step {
        let Some(event) = self.timeline.next(until) else { return Step::Idle };
        self.oracle.advance(self.timeline.now());
        match event {
            Event::ToNode { link } => self.deliver_to_node(link),
            Event::ToClient { link } => self.deliver_to_client(link),
            Event::Disk { node, incarnation, number } => self.disk_done(node, incarnation, number),
            Event::Remote { node, incarnation, ticket, pending } => {
                self.remote_done(node, incarnation, ticket, pending)
            }
            Event::NodeTick { node, incarnation } => self.node_tick(node, incarnation),
            Event::ClientTick { client, at } => {
                self.client_tick(client, at);
                Step::Event
            }
            Event::Due { number } => Step::Due(number),
            Event::Lost { node, incarnation, calls } => self.calls_lost(node, incarnation, calls),
        }
    }

    /// Records a node's state change for the report.
    fn record_state(&mut self, id: u32, state: State, why: &str) {
        if state == State::Down {
            self.stopped.insert(id);
        }
        self.recorder
            .record(|recording| recording.on_state_change(self.timeline.now(), id, state, why));
    }

    fn host_mut(&mut self, id: u32) -> &mut Host {
        self.hosts.get_mut(&id).expect("the node belongs to this mesh")
    }

    fn now_at(&self, id: u32) -> Now {
        self.hosts[&id].clock.now(self.timeline.now())
    }

    pub(crate) fn client_now(&self) -> Now {
        Clock::default().now(self.timeline.now())
    }
}
