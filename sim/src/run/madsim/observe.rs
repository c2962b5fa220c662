//! Shows the oracle what the production drivers of a run do, and triggers the `swap` and
//! `delay-message` faults. Nodes and clients run on the runner's thread.

use super::host::{self, Host};
use crate::check::Oracle;
use crate::cluster::delays::{Delays, Sent};
use crate::cluster::mesh::Swaps;
use klamm_core::broker::io::Halt;
use klamm_core::broker::{Effect, Input, View};
use klamm_log::store::StoreOp;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{LogId, Ticket};
use klamm_server::observer::{self, Activity};
use klamm_store::CLEAN_FILE;
use klamm_sys::clock::Clock;
use klamm_sys::net::conditions::{self, Message};
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

struct Observed {
    oracle: Oracle,
    clock: Clock,
    nodes: SortedMap<u32, Node>,
    swaps: Option<Swaps>,
    /// How often `swaps` has crashed a node.
    swapped: u64,
    delays: Delays,
}

struct Node {
    host: Arc<Host>,
    /// The last incarnation that the oracle has seen.
    incarnation: u64,
    broker_epoch: Option<i64>,
    /// The broker of this process has shut down, and its store is closing.
    is_closing: bool,
    /// The driver's entries for connections.
    connections: usize,
    /// The appends that the store has not completed.
    appends: SortedSet<Ticket>,
    /// The log whose compaction has completed with the current input.
    compacted: Option<LogId>,
}

thread_local! {
    static OBSERVED: RefCell<Option<Observed>> = const { RefCell::new(None) };
}

fn observed<T>(with: impl FnOnce(&mut Observed) -> T) -> T {
    OBSERVED.with_borrow_mut(|observed| with(observed.as_mut().expect("a run is being observed")))
}

pub(super) fn start(oracle: Oracle, clock: Clock, swaps: Option<Swaps>) {
    OBSERVED.set(Some(Observed {
        oracle,
        clock,
        nodes: SortedMap::new(),
        swaps,
        swapped: 0,
        delays: Delays::default(),
    }));
    conditions::set_message_delay(|message| {
        OBSERVED.with_borrow_mut(|observed| observed.as_mut()?.delay(message))
    });
    observer::install(Some(Box::new(|view, step| {
        observed(|observed| observed.on_step(view, step))
    })));
}

pub(super) fn stop() {
    observer::install(None);
    OBSERVED.set(None);
}

/// Returns how many there were.
pub(super) fn stop_swaps() -> u64 {
    observed(|observed| observed.swaps.take().map_or(0, |_| observed.swapped))
}

pub(super) fn delays<T>(with: impl FnOnce(&mut Delays) -> T) -> T {
    observed(|observed| with(&mut observed.delays))
}

pub(super) fn add_node(node: u32, host: Arc<Host>) {
    let known = Node {
        host,
        incarnation: 0,
        broker_epoch: None,
        is_closing: false,
        connections: 0,
        appends: SortedSet::new(),
        compacted: None,
    };
    observed(|observed| observed.nodes.insert(node, known));
}

/// The oracle, at the current time.
pub(super) fn oracle<T>(with: impl FnOnce(&mut Oracle) -> T) -> T {
    observed(|observed| {
        observed.oracle.advance(observed.clock.now().at.0);
        with(&mut observed.oracle)
    })
}

/// A node's process has ended. Its broker epoch is not that of the next one, which may crash before
/// it has registered.
pub(super) fn on_exit(node: u32, has_crashed: bool) {
    oracle(|oracle| oracle.on_exit(node));
    observed(|observed| {
        let Some(known) = observed.nodes.get_mut(&node) else { return };
        let broker_epoch = known.broker_epoch.take();
        // A kill after the last clean shutdown file is written interrupts nothing.
        let has_closed = std::mem::take(&mut known.is_closing)
            && known.host.disks().iter().all(|disk| disk.content(CLEAN_FILE).is_some());
        if has_crashed && !has_closed {
            observed.oracle.on_crash(node, broker_epoch);
        }
    });
}

pub(super) fn driver_connections(node: u32) -> usize {
    observed(|observed| observed.nodes[&node].connections)
}

impl Observed {
    fn delay(
        &mut self,
        Message { api, is_response, client, server, .. }: Message,
    ) -> Option<Duration> {
        let node_at = |ip| self.nodes.keys().copied().find(|node| host::ip(*node) == ip);
        let now = self.clock.now().at.0;
        let sent = Sent { api, is_response, caller: node_at(client), server: node_at(server)? };
        self.delays.hold(now, sent, &mut self.oracle).map(|until| Duration::from_nanos(until - now))
    }

    fn on_step(&mut self, view: View<'_>, step: Activity<'_>) {
        let (node, oracle) = (view.id().0.cast_unsigned(), &mut self.oracle);
        let known = self.nodes.get_mut(&node).expect("the node belongs to this run");
        let incarnation = known.host.incarnations();
        oracle.advance(self.clock.now().at.0);
        if std::mem::replace(&mut known.incarnation, incarnation) != incarnation {
            oracle.on_disk_opened(node, &known.host.disks()[0]);
            known.appends.clear();
        }
        match step {
            Activity::Recovered(recovered) => {
                oracle.on_recovered(node, &known.host.disks(), recovered)
            }
            Activity::Input(Input::Stored { ticket, outcome }) => {
                known.appends.remove(ticket);
                oracle.on_store_result(node, &known.host.disks(), *ticket, outcome);
                oracle.on_store_completed(node, *ticket, outcome.is_ok());
                let disks = known.host.disks();
                oracle.check_epoch_checkpoint(node, *ticket, outcome.is_ok(), &disks);
                known.compacted = oracle.take_cleaned_log(node, *ticket);
            }
            Activity::Input(input) => oracle.on_input(node, input),
            Activity::Effect(effect) => {
                oracle.on_effect(node, incarnation, view, effect);
                if let Effect::Store { ticket, op: StoreOp::Append { .. }, .. } = effect {
                    known.appends.insert(*ticket);
                }
                if matches!(effect, Effect::Halt { why: Halt::Stopped }) {
                    known.is_closing = true;
                    oracle.check_clean_shutdown(node, view, &known.host.disks());
                }
                if let Effect::Store { op, .. } = effect
                    && let Some((after, power)) =
                        self.swaps.as_ref().and_then(|swaps| swaps.crashes_in(node, op))
                {
                    known.host.latency().arm(after, madsim::plugin::node(), power);
                    self.swapped += 1;
                }
            }
            Activity::Settled { connections, appends } => {
                assert!(appends <= known.appends.len(), "an append has ended, but holds memory");
                known.connections = connections;
                known.broker_epoch = view.broker_epoch();
                oracle.check_node(node, incarnation, view);
                if let Some(log) = known.compacted.take() {
                    oracle.compare_files(node, view, &known.host.disks(), Some(log));
                }
            }
        }
    }
}
