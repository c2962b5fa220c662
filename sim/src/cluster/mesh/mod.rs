//! The mesh: nodes, clients and connections in one thread and in virtual time. Everything that
//! happens is one event; the order is decided by time, then by the order in which events were made.
//! All chance comes from named streams of the run's seed.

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
pub use triggered_crash::{TriggeredCrash, TriggeredCrash as Ambush};

use super::link::{LinkId, Links, ToNode};
use super::node::Node;
use super::pace::Timeline;
use super::peers::Peers;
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

/// Something that is to come.
#[derive(Debug)]
enum Event {
    /// The next of what travels to the node on a link.
    ToNode {
        link: LinkId,
    },
    /// The next of what comes back on it.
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
    /// Calls whose connection the node itself gave up.
    Lost {
        node: u32,
        life: u64,
        calls: Vec<CallId>,
    },
}

/// What the mesh tells the one who runs it.
#[derive(Debug)]
pub enum Step {
    /// Something happened; go on.
    Event,
    /// An alarm that `call_at` set.
    Due(u64),
    /// A node is up.
    Opened(u32),
    /// A node cannot start, or stopped itself.
    Halted(u32, String),
    /// Nothing is to come before the limit.
    Idle,
}

struct Host {
    node: Node,
    /// Nothing reaches it before.
    paused_until: u64,
    /// Its process is being torn down until then: it is still connected to, and closes without a
    /// word.
    ajar_until: u64,
    clock: Clock,
    death: Option<Death>,
    trigger: Option<TriggeredCrash>,
    garble: Option<Garble>,
    /// Which of its addresses it has now, see [`Mesh::relocate`].
    home: u32,
    tick: Option<u64>,
    /// It has told followers what it was not seen to know: it is looked at before it can go on to
    /// anything else, as to its end.
    has_told_news: bool,
    /// How often it was looked at.
    looks: u64,
    /// The offset at which it last shared its metadata.
    shared_at: i64,
    /// Its connections to other nodes.
    peers: Peers,
}

/// How a node is to die: with an operation of its disk, if its pace counts those, and at the latest
/// when so many more effects have been carried out.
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
    /// Keeps what happens, if anybody wants a report.
    recorder: Recorder,
    oracle: Oracle,
    swaps: Option<Swaps>,
    /// What leaders asked of the controller, while somebody wants to know.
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

    /// From now on all that happens is kept there.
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

    /// Who watches the nodes from within.
    pub fn oracle(&mut self) -> &mut Oracle {
        &mut self.oracle
    }

    /// What the brokers said to their operators: when, who, how bad, what.
    #[must_use]
    pub fn notes(&self) -> &[(u64, u32, Level, String)] {
        &self.notes
    }

    /// What befell a node, for whoever reads a run: beside what its broker said of itself.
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

    /// Puts another machine in the place of a node that is down.
    pub fn replace(&mut self, id: u32, node: Node) {
        let host = self.hosts.get_mut(&id).expect("a node of this mesh");
        assert!(host.node.is_down(), "a running node is not replaced");
        let lives = host.node.lives();
        host.node = node.after(lives);
        host.node.advertise(id, host.home);
    }

    /// See [`Node::set_mistake`].
    pub(crate) fn set_mistake(
        &mut self,
        id: u32,
        mistake: Option<crate::plan::current::Mistake>,
    ) -> bool {
        self.hosts.get_mut(&id).expect("a node of this mesh").node.set_mistake(mistake)
    }

    /// A node that is down gets the next address of `node-7.1`, `node-7.2`, …, and tells others of
    /// that one. Its name, `node-7`, always leads to it.
    pub(crate) fn relocate(&mut self, id: u32) {
        let host = self.hosts.get_mut(&id).expect("a node of this mesh");
        assert!(host.node.is_down(), "a running node stays where it is");
        host.home += 1;
        host.node.advertise(id, host.home);
    }

    /// The address clients reach a node by.
    #[must_use]
    pub fn address(id: u32) -> Address {
        crate::world::actor::node_address(id)
    }

    /// A node.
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

    /// The clients that are there.
    pub fn clients(&self) -> impl Iterator<Item = ClientId> {
        self.guests.keys().copied()
    }

    /// Takes a client away; its connections end.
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
        let host = self.hosts.get_mut(&id).expect("a node of this mesh");
        host.node.start();
        host.tick = None;
        self.befell(id, "starts".to_owned());
        self.turns(id, State::Recovering, "starts");
        self.trace.note(self.timeline.now(), id, "start", &());
        self.settle(id);
    }

    /// Crashes a node now; what the broker has decided and not carried out is lost.
    pub fn crash(&mut self, id: u32, power: bool) {
        let host = self.hosts.get_mut(&id).expect("a node of this mesh");
        if host.node.is_down() {
            // The page cache has outlived the process.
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
        self.hosts.get_mut(&id).expect("a node of this mesh").node.crash(power);
        self.counts.crashes += 1;
        if power {
            self.oracle.without_power(id);
        }
        self.trace.note(self.timeline.now(), id, "crash", &power);
        self.hosts.get_mut(&id).expect("a node of this mesh").ajar_until =
            self.timeline.now() + self.net.ajar(id);
        self.end_links_of(id);
        self.end_calls_of(id, !power);
    }

    /// A node that is down loses its power too.
    pub(crate) fn power_off(&mut self, id: u32) {
        let host = self.hosts.get_mut(&id).expect("a node of this mesh");
        assert!(host.node.is_down(), "a running node crashes");
        host.node.crash(true);
        self.turns(id, State::Down, "lost power");
        self.trace.note(self.timeline.now(), id, "power off", &());
    }

    /// Crashes a node in the middle of what it does: after so many more effects, or operations of
    /// its disk.
    pub(crate) fn crash_after(&mut self, id: u32, after: u64, power: bool) {
        if self.chance.decide(Matter::Moment { node: id }, |rng| rng.random_range(0..=1)) == 1 {
            return self.crash_in_disk(id, after, power);
        }
        let host = self.hosts.get_mut(&id).expect("a node of this mesh");
        host.node.pace().disarm();
        host.death = Some(Death { effects: after, power });
    }

    /// Crashes a node as an operation of its disk begins, after so many others.
    pub(crate) fn crash_in_disk(&mut self, id: u32, operations: u64, power: bool) {
        let host = self.hosts.get_mut(&id).expect("a node of this mesh");
        host.node.pace().arm(operations);
        // A controller has little to do with its disk.
        host.death = Some(Death { effects: 2 * operations + 50, power });
    }

    /// Nothing lies in wait for a node any more.
    pub(crate) fn disarm(&mut self, id: u32) {
        let host = self.hosts.get_mut(&id).expect("a node of this mesh");
        (host.trigger, host.death, host.garble) = (None, None, None);
        host.node.pace().disarm();
    }

    /// From now on nodes die, or do not die any more, in the midst of swaps.
    pub(crate) fn die_in_swaps(&mut self, swaps: Option<Swaps>) {
        self.swaps = swaps;
    }

    /// Asks a node to stop cleanly; `Step::Halted` follows.
    pub fn stop(&mut self, id: u32) {
        self.input(id, Input::Stop);
    }

    /// Lets nothing reach a node before `until`.
    pub fn pause(&mut self, id: u32, until: u64) {
        let now = self.timeline.now();
        self.recorder.keep(|recording| {
            recording.band((now, until), (id, None), "paused", "receives no input".to_owned())
        });
        self.hosts.get_mut(&id).expect("a node of this mesh").paused_until = until;
    }

    /// Lets nothing reach a client before `until`.
    pub(crate) fn pause_client(&mut self, id: ClientId, until: u64) {
        if let Some(guest) = self.guests.get_mut(&id) {
            guest.paused_until = until;
        }
    }

    /// Moves a node's wall clock by so many ms.
    pub(crate) fn jump_clock(&mut self, id: u32, by_ms: i64) {
        self.hosts.get_mut(&id).expect("a node of this mesh").clock.jump(by_ms);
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

    /// A node's clocks run faster from now on by so many millionths, or slower.
    pub fn drift(&mut self, id: u32, millionths: i64) {
        let now = self.timeline.now();
        self.hosts.get_mut(&id).expect("a node of this mesh").clock.drift(now, millionths);
        // What it waits for comes at another time now.
        self.hosts.get_mut(&id).expect("a node of this mesh").tick = None;
        self.plan_tick(id);
    }

    /// Whether nothing is to come, ever.
    #[must_use]
    pub(crate) fn is_dead(&self) -> bool {
        self.timeline.is_empty()
    }

    /// Goes on by one event that comes no later than `until`.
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

    /// A node does something else: for the report.
    fn turns(&mut self, id: u32, state: State, why: &str) {
        self.stopped.extend((state == State::Down).then_some(id));
        self.recorder.keep(|recording| recording.turn(self.timeline.now(), id, state, why));
    }

    fn now_at(&self, id: u32) -> Now {
        self.hosts[&id].clock.now(self.timeline.now())
    }

    pub(crate) fn client_now(&self) -> Now {
        Clock::default().now(self.timeline.now())
    }
}
