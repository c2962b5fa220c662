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
mod triggered_crash;

pub use garble::Garble;
pub use net::Weather;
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
use crate::world::chance::{Chance, Matter};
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
        life: u64,
        number: u64,
    },
    Remote {
        node: u32,
        life: u64,
        ticket: Ticket,
        pending: Pending,
    },
    NodeTick {
        node: u32,
        life: u64,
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
        life: u64,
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
    ajar_until: u64,
    clock: Clock,
    death: Option<Death>,
    trigger: Option<TriggeredCrash>,
    garble: Option<Garble>,
    /// The index of its current address. See [`Mesh::relocate`].
    home: u32,
    tick: Option<u64>,
    /// It has sent followers state that the oracle has not seen yet. It is inspected before it does
    /// anything else, such as exit.
    has_told_news: bool,
    /// How many times it was inspected.
    looks: u64,
    /// The offset at which it last shared its metadata.
    shared_at: i64,
    /// Its connections to other nodes.
    peers: Peers,
}

/// A planned crash: at a disk operation, if the disk's pace counts those, and at the latest after
/// this many more effects.
struct Death {
    effects: u64,
    /// Its machine loses power.
    power: bool,
}

struct Guest {
    actor: Box<dyn Actor>,
    paused_until: u64,
    tick: Option<u64>,
    links: SortedMap<ConnId, LinkId>,
}

/// A simulated cluster.
pub struct Mesh {
    timeline: Timeline<Event>,
    hosts: SortedMap<u32, Host>,
    guests: SortedMap<ClientId, Guest>,
    links: Links,
    net: Net,
    chance: Chance,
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
    pub fn new(chance: Chance, weather: Weather, oracle: Oracle) -> Self {
        Self {
            timeline: Timeline::default(),
            hosts: SortedMap::new(),
            guests: SortedMap::new(),
            links: Links::default(),
            net: Net::new(chance.clone(), weather),
            chance,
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
    pub(crate) fn befell(&mut self, id: u32, text: String) {
        self.recorder.keep(|recording| recording.note(self.timeline.now(), id, Level::Info, &text));
        self.notes.push((self.timeline.now(), id, Level::Info, text));
    }

    /// Adds a node, not started.
    pub(crate) fn add_node(&mut self, id: u32, node: Node) {
        self.hosts.insert(
            id,
            Host {
                node,
                paused_until: 0,
                ajar_until: 0,
                clock: Clock::default(),
                death: None,
                trigger: None,
                garble: None,
                home: 0,
                tick: None,
                has_told_news: false,
                looks: 0,
                shared_at: 0,
                peers: Peers::default(),
            },
        );
    }

    /// Replaces a node that is down with another machine.
    pub fn replace(&mut self, id: u32, node: Node) {
        let host = self.host_mut(id);
        assert!(host.node.is_down(), "a running node is not replaced");
        let lives = host.node.lives();
        host.node = node.after(lives);
        host.node.advertise(id, host.home);
    }

    /// See [`Node::set_mistake`].
    pub(crate) fn set_mistake(&mut self, id: u32, mistake: Option<crate::plan::Mistake>) -> bool {
        self.host_mut(id).node.set_mistake(mistake)
    }

    /// Moves a node that is down to the next address of `node-7.1`, `node-7.2`, …, which it then
    /// advertises. Its host name, `node-7`, always resolves to it.
    pub(crate) fn relocate(&mut self, id: u32) {
        let host = self.host_mut(id);
        assert!(host.node.is_down(), "a running node stays where it is");
        host.home += 1;
        host.node.advertise(id, host.home);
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
        self.guests
            .insert(id, Guest { actor, paused_until: 0, tick: None, links: SortedMap::new() });
        let at = self.now();
        self.timeline.at(at, Event::ClientTick { client: id, at });
    }

    /// The current clients.
    pub fn clients(&self) -> impl Iterator<Item = ClientId> {
        self.guests.keys().copied()
    }

    /// Removes a client and closes its connections.
    pub(crate) fn remove_client(&mut self, id: ClientId) {
        let Some(guest) = self.guests.remove(&id) else { return };
        guest.links.into_values().for_each(|link| self.send_to_node(link, ToNode::Close));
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
        self.befell(id, "starts".to_owned());
        self.turns(id, State::Recovering, "starts");
        self.trace.note(self.timeline.now(), id, "start", &());
        self.settle(id);
    }

    /// Crashes a node now. Effects that the broker has emitted but that were not executed are lost.
    pub fn crash(&mut self, id: u32, power: bool) {
        let host = self.host_mut(id);
        if host.node.is_down() {
            // The page cache survives a process crash.
            if power {
                host.node.crash(true);
                self.oracle.without_power(id);
            }
            return;
        }
        host.death = None;
        host.node.pace().disarm();
        self.befell(id, format!("crashed{}", if power { " (power loss)" } else { "" }));
        self.look_at_last(id);
        if let Some(broker) = self.hosts[&id].node.broker() {
            self.oracle.dies(id, broker.view());
        }
        self.oracle.on_exit(id);
        self.turns(id, State::Down, if power { "crashed (power loss)" } else { "crashed" });
        self.host_mut(id).node.crash(power);
        self.counts.crashes += 1;
        if power {
            self.oracle.without_power(id);
        }
        self.trace.note(self.timeline.now(), id, "crash", &power);
        self.host_mut(id).ajar_until = self.timeline.now() + self.net.ajar(id);
        self.end_links_of(id);
        self.end_calls_of(id, !power);
    }

    /// Cuts the power of a node that is already down.
    pub(crate) fn power_off(&mut self, id: u32) {
        let host = self.host_mut(id);
        assert!(host.node.is_down(), "a running node crashes");
        host.node.crash(true);
        self.turns(id, State::Down, "lost power");
        self.trace.note(self.timeline.now(), id, "power off", &());
    }

    /// Crashes a node after this many more effects or disk operations.
    pub(crate) fn crash_after(&mut self, id: u32, after: u64, power: bool) {
        if self.chance.decide(Matter::Moment { node: id }, |rng| rng.random_range(0..=1)) == 1 {
            return self.crash_in_disk(id, after, power);
        }
        let host = self.host_mut(id);
        host.node.pace().disarm();
        host.death = Some(Death { effects: after, power });
    }

    /// Crashes a node at the start of a disk operation, after `operations` others.
    pub(crate) fn crash_in_disk(&mut self, id: u32, operations: u64, power: bool) {
        let host = self.host_mut(id);
        host.node.pace().arm(operations);
        // A controller makes few disk operations.
        host.death = Some(Death { effects: 2 * operations + 50, power });
    }

    /// Cancels the pending crashes of a node.
    pub(crate) fn disarm(&mut self, id: u32) {
        let host = self.host_mut(id);
        (host.trigger, host.death, host.garble) = (None, None, None);
        host.node.pace().disarm();
    }

    /// Enables or disables node crashes during swaps.
    pub(crate) fn die_in_swaps(&mut self, swaps: Option<Swaps>) {
        self.swaps = swaps;
    }

    /// Asks a node to stop cleanly; `Step::Halted` follows.
    pub fn stop(&mut self, id: u32) {
        self.input(id, Input::Stop);
    }

    /// Delivers nothing to a node before `until`.
    pub fn pause(&mut self, id: u32, until: u64) {
        let now = self.timeline.now();
        self.recorder.keep(|recording| {
            recording.band((now, until), (id, None), "paused", "receives no input".to_owned())
        });
        self.host_mut(id).paused_until = until;
    }

    /// Delivers nothing to a client before `until`.
    pub(crate) fn pause_client(&mut self, id: ClientId, until: u64) {
        if let Some(guest) = self.guests.get_mut(&id) {
            guest.paused_until = until;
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
        self.links.such_as(|link| link.open && link.node == node).len()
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
        self.plan_tick(id);
    }

    /// Whether no events remain.
    #[must_use]
    pub(crate) fn is_dead(&self) -> bool {
        self.timeline.is_empty()
    }

    /// Processes one event that is due no later than `until`.
    pub fn step(&mut self, until: u64) -> Step {
        let Some(event) = self.timeline.next(until) else { return Step::Idle };
        self.oracle.advance(self.timeline.now());
        match event {
            Event::ToNode { link } => self.arrive(link),
            Event::ToClient { link } => self.come_back(link),
            Event::Disk { node, life, number } => self.disk_done(node, life, number),
            Event::Remote { node, life, ticket, pending } => {
                self.remote_done(node, life, ticket, pending)
            }
            Event::NodeTick { node, life } => self.node_tick(node, life),
            Event::ClientTick { client, at } => {
                self.client_tick(client, at);
                Step::Event
            }
            Event::Due { number } => Step::Due(number),
            Event::Lost { node, life, calls } => self.calls_lost(node, life, calls),
        }
    }

    /// Records a node's state change for the report.
    fn turns(&mut self, id: u32, state: State, why: &str) {
        self.stopped.extend((state == State::Down).then_some(id));
        self.recorder.keep(|recording| recording.turn(self.timeline.now(), id, state, why));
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
