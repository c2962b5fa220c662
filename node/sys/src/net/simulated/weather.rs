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
    Swallows,
    /// It is refused, as by a firewall that rejects packets.
    Refuses,
}

#[derive(Default)]
struct Weather {
    /// The next breaks: each after so many bytes more.
    tears: VecDeque<u64>,
    torn: u64,
    barriers: SortedMap<(NodeId, IpAddr), Barrier>,
    dark: SortedSet<IpAddr>,
    losses: SortedMap<IpAddr, u64>,
    /// The addresses of closed listeners.
    shut: SortedSet<SocketAddr>,
    /// Until when the next connection stands still by which a machine gets something.
    stalls: SortedMap<NodeId, Instant>,
    /// By how much at most a machine gets late what comes from an address, and until when.
    slow: SortedMap<(NodeId, IpAddr), (Duration, Instant)>,
    /// When a machine gets nothing of what it fetches from a listener.
    fetches: SortedMap<(NodeId, SocketAddr), Range<Instant>>,
}

thread_local! {
    static WEATHER: RefCell<Weather> = RefCell::default();
}

fn with<T>(look: impl FnOnce(&mut Weather) -> T) -> T {
    WEATHER.with_borrow_mut(look)
}

/// Schedules a connection to break in the middle of a write, after `bytes` more bytes on all
/// connections together (counted from the previous break, if one is pending).
pub fn tear_after(bytes: u64) {
    with(|weather| weather.tears.push_back(bytes));
}

/// Forgets breaks that are due; says how many there have been.
pub fn stop_tearing() -> u64 {
    with(|weather| {
        weather.tears.clear();
        weather.torn
    })
}

/// Puts something between a machine and an address, or takes it away.
pub fn bar(machine: NodeId, address: IpAddr, barrier: Option<Barrier>) {
    with(|weather| match barrier {
        Some(barrier) => drop(weather.barriers.insert((machine, address), barrier)),
        None => drop(weather.barriers.remove(&(machine, address))),
    });
}

/// The machine at `address` loses power: nothing comes from it any more, not even that its
/// connections have ended.
pub fn darken(address: IpAddr) {
    with(|weather| {
        weather.dark.insert(address);
        *weather.losses.entry(address).or_default() += 1;
    });
}

/// The machine runs again, and knows nothing of connections that it had.
pub fn lighten(address: IpAddr) {
    with(|weather| weather.dark.remove(&address));
}

/// Nothing more comes for so long by the next connection by which the machine gets something.
/// Nothing is lost on it, and others pass it by.
pub fn stall(machine: NodeId, lasts: Duration) {
    with(|weather| weather.stalls.insert(machine, Instant::now() + lasts));
}

/// For so long the machine gets late what comes from an address, by up to `by`.
pub fn slow_down(machine: NodeId, address: IpAddr, by: Duration, lasts: Duration) {
    with(|weather| weather.slow.insert((machine, address), (by, Instant::now() + lasts)));
}

/// What the machine fetches from that listener within this time from now comes at its end. Whatever
/// else it asks there is answered as ever.
pub fn hold_fetches(machine: NodeId, listener: SocketAddr, during: Range<Duration>) {
    with(|weather| {
        weather
            .fetches
            .insert((machine, listener), Instant::now() + during.start..Instant::now() + during.end)
    });
}

pub(super) fn fetches_held_until(machine: NodeId, listener: SocketAddr) -> Option<Instant> {
    with(|weather| {
        weather
            .fetches
            .get(&(machine, listener))
            .filter(|during| during.contains(&Instant::now()))
            .map(|during| during.end)
    })
}

/// A machine got something from an address: until when nothing more comes by that connection.
pub(super) fn held_until(machine: NodeId, address: IpAddr) -> Option<Instant> {
    with(|weather| {
        let slow =
            weather.slow.get(&(machine, address)).filter(|(_, until)| *until > Instant::now());
        weather
            .stalls
            .remove(&machine)
            .or_else(|| Some(Instant::now() + thread_rng().gen_range(Duration::ZERO..=slow?.0)))
    })
}

/// How many of `len` bytes still leave, if the connection breaks within them.
pub(super) fn torn_within(len: usize) -> Option<usize> {
    with(|weather| {
        let left = weather.tears.front_mut()?;
        if *left >= len as u64 {
            *left -= len as u64;
            return None;
        }
        let kept = *left as usize;
        weather.tears.pop_front();
        weather.torn += 1;
        Some(kept)
    })
}

pub(super) fn barrier(machine: NodeId, address: IpAddr) -> Option<Barrier> {
    with(|weather| weather.barriers.get(&(machine, address)).copied())
}

pub(super) fn is_dark(address: IpAddr) -> bool {
    with(|weather| weather.dark.contains(&address))
}

pub(super) fn losses(address: IpAddr) -> u64 {
    with(|weather| weather.losses.get(&address).copied().unwrap_or(0))
}

pub(super) fn open(at: SocketAddr) {
    with(|weather| weather.shut.remove(&at));
}

pub(super) fn shut(at: SocketAddr) {
    with(|weather| weather.shut.insert(at));
}

pub(super) fn is_shut(at: SocketAddr) -> bool {
    with(|weather| weather.shut.contains(&at))
}
