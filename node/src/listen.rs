//! Takes in connections, and keeps their number within bounds. Knows nothing of what they say.

use crate::conn::{self, Name, Shared};
use crate::connection_limits::Limits;
use crate::descriptors;
use crate::fs::Fs;
use crate::net::{Listener, Sendable};
use klamm_core::config::connections::{MAX, MAX_PER_IP, OVERRIDES};
use klamm_core::id::{ConnId, ListenerId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, warn};

/// How long to wait when the system has no descriptors left.
const BREATH: Duration = Duration::from_millis(100);
/// Addresses of which the log says at a time that they have too many connections.
const TOLD_MAX: usize = 100;

/// How many connections there are, from where, and how many there may be.
#[derive(Debug)]
pub(crate) struct Doors {
    /// Connections on this listener are counted, but exempt from the total limit and the creation rate.
    protected: Option<ListenerId>,
    open: Mutex<Open>,
    /// No two connections of a node have the same name, whatever doors they come by.
    next: Arc<AtomicU64>,
}

/// Who is inside, the limits in effect, and what the log was told.
#[derive(Debug)]
struct Open {
    from: BTreeMap<IpAddr, usize>,
    limits: Limits,
    /// `max.connections.per.ip.overrides`, resolved.
    overrides: BTreeMap<IpAddr, usize>,
    /// When the connections accepted so far would all have been accepted at exactly the creation rate.
    rate_paid_until: Option<Instant>,
    /// Somebody was turned away since there were too many in all, and they have not halved since: who is about the bound goes to and fro across it.
    is_told: bool,
    /// The same of single addresses.
    told: BTreeSet<IpAddr>,
}

/// Why a connection was not let in.
#[derive(Debug, PartialEq, Eq)]
struct Refusal {
    /// The name of the limit that was reached.
    key: &'static str,
    max: usize,
    /// The log does not know of it yet.
    is_news: bool,
}

impl Open {
    fn total(&self) -> usize {
        self.from.values().sum()
    }

    /// The name and value of the limit on connections from `ip`.
    fn limit_of(&self, ip: IpAddr) -> (&'static str, usize) {
        self.overrides.get(&ip).map_or((MAX_PER_IP, self.limits.per_ip), |max| (OVERRIDES, *max))
    }
}

/// One connection that was let in; its place is free again when this is dropped.
struct Guest<'a> {
    doors: &'a Doors,
    ip: IpAddr,
}

impl Doors {
    /// Clients must not keep brokers out: `protected` is where those come in, if clients have listeners beside it (Kafka's
    /// `ConnectionQuotas.protectedListener`). What one address may have holds there as well.
    pub(crate) fn new(protected: Option<ListenerId>) -> Self {
        let open = Open {
            from: BTreeMap::new(),
            limits: Limits::NONE,
            overrides: BTreeMap::new(),
            rate_paid_until: None,
            is_told: false,
            told: BTreeSet::new(),
        };
        Self { protected, open: Mutex::new(open), next: Arc::default() }
    }

    /// Other doors of the same node, without bounds.
    pub(crate) fn unbounded(&self) -> Self {
        Self { next: Arc::clone(&self.next), ..Self::new(None) }
    }

    /// Applies to new connections; as in Kafka, those that are open stay.
    pub(crate) fn set_limits(&self, limits: Limits) {
        self.open().limits = limits;
    }

    pub(crate) fn set_overrides(&self, overrides: BTreeMap<IpAddr, usize>) {
        self.open().overrides = overrides;
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().expect("nobody panics while holding it")
    }

    /// Counts a new connection against `max.connection.creation.rate`, and returns how long it must wait. A second's worth may come at once.
    fn throttle(&self, listener: ListenerId, now: Instant) -> Duration {
        const SECOND: Duration = Duration::from_secs(1);
        let mut open = self.open();
        let Some(rate) = open.limits.per_second.filter(|_| self.protected != Some(listener)) else { return Duration::ZERO };
        let paid_until = open.rate_paid_until.map_or(now, |until| until.max(now)) + SECOND / rate.max(1);
        open.rate_paid_until = Some(paid_until);
        paid_until.duration_since(now).saturating_sub(SECOND)
    }

    fn enter(&self, listener: ListenerId, ip: IpAddr) -> Result<Guest<'_>, Refusal> {
        let mut open = self.open();
        let (key, max) = (MAX, open.limits.total);
        if open.total() >= max && self.protected != Some(listener) {
            let is_news = !std::mem::replace(&mut open.is_told, true);
            return Err(Refusal { key, max, is_news });
        }
        let from_there = open.from.get(&ip).copied().unwrap_or(0);
        let (key, max) = open.limit_of(ip);
        if from_there >= max {
            let is_news = open.told.len() < TOLD_MAX && open.told.insert(ip);
            return Err(Refusal { key, max, is_news });
        }
        open.from.insert(ip, from_there + 1);
        Ok(Guest { doors: self, ip })
    }
}

impl Drop for Guest<'_> {
    fn drop(&mut self) {
        let mut open = self.doors.open();
        let Some(count) = open.from.get_mut(&self.ip) else { unreachable!("a guest was counted") };
        *count -= 1;
        let left = *count;
        if left == 0 {
            open.from.remove(&self.ip);
        }
        if left <= open.limit_of(self.ip).1 / 2 {
            open.told.remove(&self.ip);
        }
        let is_busy = open.total() > open.limits.total / 2;
        open.is_told &= is_busy;
    }
}

/// Accepts connections of one listener until the core has halted.
pub(crate) async fn accept<F: Fs<File: Sendable>>(
    listener: Listener,
    id: ListenerId,
    is_for_nodes: bool,
    shared: Arc<Shared<F>>,
    doors: Arc<Doors>,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        let accepted = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            accepted = listener.accept() => accepted,
        };
        let (reader, writer, peer) = match accepted {
            Ok(connection) => connection,
            Err(error) => {
                warn!("cannot take in a connection: {error}");
                tokio::time::sleep(BREATH).await;
                continue;
            }
        };
        let delay = doors.throttle(id, Instant::now());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let Some(slot) = descriptors::admit(is_for_nodes) else { continue };
        let (shared, doors) = (Arc::clone(&shared), Arc::clone(&doors));
        tokio::spawn(async move {
            let _slot = slot;
            let _guest = match doors.enter(id, peer.ip()) {
                Ok(guest) => guest,
                Err(Refusal { key, max, is_news: true }) => {
                    return warn!(%peer, "rejecting new connections: {key} ({max}) reached");
                }
                Err(Refusal { key, max, is_news: false }) => return debug!(%peer, "rejected a connection: {key} ({max}) reached"),
            };
            let conn = ConnId(doors.next.fetch_add(1, Ordering::Relaxed));
            conn::serve(&shared, Name { conn, listener: id, peer }, reader, writer).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(total: usize, per_ip: usize, protected: Option<ListenerId>) -> Doors {
        let doors = Doors::new(protected);
        doors.set_limits(Limits { total, per_ip, ..Limits::NONE });
        doors
    }

    #[test]
    fn connections_above_the_creation_rate_wait_except_those_of_brokers() {
        let (clients, brokers, now) = (ListenerId(0), ListenerId(1), Instant::now());
        let doors = Doors::new(Some(brokers));
        doors.set_limits(Limits { per_second: Some(2), ..Limits::NONE });
        assert_eq!([clients, clients, clients, brokers, clients].map(|id| doors.throttle(id, now).as_millis()), [0, 0, 500, 0, 1000]);
        assert_eq!(doors.throttle(clients, now + Duration::from_secs(2)), Duration::ZERO);
    }

    #[test]
    fn doors_count_in_all_and_for_each_address() {
        let doors = limited(3, 2, None);
        let enter = |ip| doors.enter(ListenerId(0), ip);
        let (a, b) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let first = enter(a);
        let _second = enter(a);
        assert!(enter(a).is_err(), "two from one address");
        let _third = enter(b);
        assert!(enter(b).is_err(), "three in all");
        drop(first);
        assert!(enter(b).is_ok());
    }

    #[test]
    fn clients_do_not_keep_brokers_out() {
        let (clients, brokers) = (ListenerId(0), ListenerId(1));
        let doors = limited(1, 2, Some(brokers));
        let (a, b) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let first = doors.enter(clients, a);
        assert!(doors.enter(clients, b).is_err(), "one in all");
        let _second = doors.enter(brokers, b);
        let _third = doors.enter(brokers, b);
        assert!(_second.is_ok() && _third.is_ok());
        assert!(doors.enter(brokers, b).is_err(), "two from one address");
        drop(first);
        assert!(doors.enter(clients, a).is_err(), "brokers count");
    }

    #[test]
    fn who_is_turned_away_is_said_once_until_half_are_gone() {
        let ip = |n| IpAddr::from([10, 0, 0, n]);
        let doors = limited(4, 3, None);
        let enter = |n| doors.enter(ListenerId(0), ip(n));
        let refused = |key, max, is_news| Some(Refusal { key, max, is_news });
        let mut from_one: Vec<_> = (0..3).map(|_| enter(1).expect("room")).collect();
        assert_eq!(enter(1).err(), refused("max.connections.per.ip", 3, true));
        assert_eq!(enter(1).err(), refused("max.connections.per.ip", 3, false));
        let _other = enter(2).expect("room");
        assert_eq!(enter(3).err(), refused("max.connections", 4, true));
        drop(from_one.pop());
        let again = enter(3).expect("room");
        assert_eq!(enter(3).err(), refused("max.connections", 4, false));
        drop((from_one.pop(), again));
        from_one.extend((0..2).map(|_| enter(1).expect("room")));
        assert_eq!(enter(3).err(), refused("max.connections", 4, true));
    }

    #[test]
    fn what_the_log_was_told_is_bounded() {
        let doors = limited(10, 0, None);
        let news = (0..200).filter(|n| doors.enter(ListenerId(0), IpAddr::from([10, 0, 0, *n])).is_err_and(|refusal| refusal.is_news));
        assert_eq!(news.count(), TOLD_MAX);
    }
}
