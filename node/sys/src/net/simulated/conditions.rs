//! Network faults that the simulator adds to madsim's: broken connections, links that drop or
//! refuse traffic, and power loss. The state is thread-local, because each run has its own thread.

pub use super::messages::{Message, set_message_delay};
pub use super::window::set_window;
use klamm_protocol::collections::{SortedMap, SortedSet};
use madsim::rand::{Rng as _, thread_rng};
use madsim::task::NodeId;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// What happens to a connection attempt over a cut link. Established connections are silent, even
/// if their peer dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Barrier {
    /// No response, as when packets are dropped.
    Drops,
    /// It is refused, as by a firewall that rejects packets.
    Refuses,
}

#[derive(Default)]
struct Conditions {
    /// For each pending reset, the bytes to send before it.
    pending_resets: VecDeque<u64>,
    resets: u64,
    barriers: SortedMap<(NodeId, IpAddr), Barrier>,
    powered_off: SortedSet<IpAddr>,
    losses: SortedMap<IpAddr, u64>,
    /// The addresses of closed listeners.
    closed: SortedSet<SocketAddr>,
    /// Until when the next connection that delivers to a machine stalls.
    stalls: SortedMap<NodeId, Instant>,
    /// The largest added delay from an address to a machine, and when that ends.
    slow: SortedMap<(NodeId, IpAddr), (Duration, Instant)>,
    /// When a listener's fetch responses to a machine are held back.
    fetches: SortedMap<(NodeId, SocketAddr), Range<Instant>>,
}

thread_local! {
    static CONDITIONS: RefCell<Conditions> = RefCell::default();
}

fn with<T>(access: impl FnOnce(&mut Conditions) -> T) -> T {
    CONDITIONS.with_borrow_mut(access)
}

/// Schedules a connection to break in the middle of a write, after `bytes` more bytes on all
/// connections together (counted from the previous break, if one is pending).
pub fn reset_after(bytes: u64) {
    with(|conditions| conditions.pending_resets.push_back(bytes));
}

/// Cancels the pending resets, and returns how many have occurred.
pub fn cancel_resets() -> u64 {
    with(|conditions| {
        conditions.pending_resets.clear();
        conditions.resets
    })
}

/// Cuts the link from a machine to an address, or restores it.
pub fn set_barrier(machine: NodeId, address: IpAddr, barrier: Option<Barrier>) {
    with(|conditions| match barrier {
        Some(barrier) => drop(conditions.barriers.insert((machine, address), barrier)),
        None => drop(conditions.barriers.remove(&(machine, address))),
    });
}

/// The machine at `address` loses power, and sends nothing more: not even a reset.
pub fn power_off(address: IpAddr) {
    with(|conditions| {
        conditions.powered_off.insert(address);
        *conditions.losses.entry(address).or_default() += 1;
    });
}

/// The machine runs again, without its earlier connections.
pub fn power_on(address: IpAddr) {
    with(|conditions| conditions.powered_off.remove(&address));
}

/// Stalls the next connection that delivers to the machine. It loses nothing, and other
/// connections are not affected.
pub fn stall(machine: NodeId, lasts: Duration) {
    with(|conditions| conditions.stalls.insert(machine, Instant::now() + lasts));
}

/// Delays the traffic from an address to the machine by up to `by`.
pub fn slow_down(machine: NodeId, address: IpAddr, by: Duration, lasts: Duration) {
    with(|conditions| conditions.slow.insert((machine, address), (by, Instant::now() + lasts)));
}

/// Holds the listener's fetch responses to the machine until the end of this period, which counts
/// from now. Other responses are not affected.
pub fn hold_fetches(machine: NodeId, listener: SocketAddr, during: Range<Duration>) {
    with(|conditions| {
        conditions
            .fetches
            .insert((machine, listener), Instant::now() + during.start..Instant::now() + during.end)
    });
}

pub(super) fn fetches_held_until(machine: NodeId, listener: SocketAddr) -> Option<Instant> {
    with(|conditions| {
        conditions
            .fetches
            .get(&(machine, listener))
            .filter(|during| during.contains(&Instant::now()))
            .map(|during| during.end)
    })
}

/// Called on each delivery. Returns until when that connection delivers nothing more.
pub(super) fn held_until(machine: NodeId, address: IpAddr) -> Option<Instant> {
    with(|conditions| {
        let slow =
            conditions.slow.get(&(machine, address)).filter(|(_, until)| *until > Instant::now());
        conditions
            .stalls
            .remove(&machine)
            .or_else(|| Some(Instant::now() + thread_rng().gen_range(Duration::ZERO..=slow?.0)))
    })
}

/// How many of `len` bytes still leave, if the connection breaks within them.
pub(super) fn reset_within(len: usize) -> Option<usize> {
    with(|conditions| {
        let left = conditions.pending_resets.front_mut()?;
        if *left >= len as u64 {
            *left -= len as u64;
            return None;
        }
        let kept = *left as usize;
        conditions.pending_resets.pop_front();
        conditions.resets += 1;
        Some(kept)
    })
}

pub(super) fn barrier(machine: NodeId, address: IpAddr) -> Option<Barrier> {
    with(|conditions| conditions.barriers.get(&(machine, address)).copied())
}

pub(super) fn is_powered_off(address: IpAddr) -> bool {
    with(|conditions| conditions.powered_off.contains(&address))
}

pub(super) fn losses(address: IpAddr) -> u64 {
    with(|conditions| conditions.losses.get(&address).copied().unwrap_or(0))
}

pub(super) fn open(at: SocketAddr) {
    with(|conditions| conditions.closed.remove(&at));
}

pub(super) fn close(at: SocketAddr) {
    with(|conditions| conditions.closed.insert(at));
}

pub(super) fn is_closed(at: SocketAddr) -> bool {
    with(|conditions| conditions.closed.contains(&at))
}
