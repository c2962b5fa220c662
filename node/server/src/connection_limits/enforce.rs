//! Counts open connections, in total and per IP address, and enforces the limits on them.

use super::Limits;
use klamm_config::connections::{MAX, MAX_PER_IP, OVERRIDES};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{ConnId, ListenerId};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of addresses with an outstanding warning about too many connections.
const WARNED_MAX: usize = 100;
/// The number of addresses with a connection quota from which those that are not in debt are
/// forgotten.
const RATED_MIN: usize = 1024;
const SECOND: Duration = Duration::from_secs(1);

/// Admits connections within the limits.
#[derive(Debug)]
pub(crate) struct Limiter {
    /// Connections on this listener are counted, but exempt from the total limit and the creation
    /// rate.
    protected: Option<ListenerId>,
    open: Mutex<Open>,
    /// The next connection id, shared by all limiters of a node.
    next: Arc<AtomicU64>,
}

/// The open connections per address, the limits in effect, and which warnings were logged.
#[derive(Debug)]
struct Open {
    from: SortedMap<IpAddr, usize>,
    limits: Limits,
    /// `max.connections.per.ip.overrides`, resolved.
    overrides: SortedMap<IpAddr, usize>,
    /// When the connections accepted so far would all have been accepted at exactly the creation
    /// rate.
    rate_paid_until: Option<Instant>,
    /// The `connection_creation_rate` quotas; `None` is the default.
    address_rates: SortedMap<Option<IpAddr>, f64>,
    /// Like `rate_paid_until`, for the addresses that have a quota.
    address_paid_until: SortedMap<IpAddr, Instant>,
    /// The size at which that map is pruned next.
    prune_at: usize,
    /// The warning about the total limit was logged. Reset at half the limit, so that a count near
    /// the limit does not flood the log.
    is_warned: bool,
    /// The same for the per-address limits.
    warned: SortedSet<IpAddr>,
}

/// Why a connection was rejected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// The name of the limit that was reached.
    pub(crate) key: &'static str,
    pub(crate) max: usize,
    /// This is the first rejection, and is logged as a warning.
    pub(crate) is_first: bool,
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

/// An admitted connection. It is counted until this is dropped.
pub(crate) struct Admitted<'a> {
    limiter: &'a Limiter,
    ip: IpAddr,
}

impl Limiter {
    /// Clients must not lock brokers out: `protected` is the inter-broker listener, if clients have
    /// a separate one (Kafka's `ConnectionQuotas.protectedListener`). The per-address limits still
    /// apply to it.
    pub(crate) fn new(protected: Option<ListenerId>) -> Self {
        let open = Open {
            from: SortedMap::new(),
            limits: Limits::NONE,
            overrides: SortedMap::new(),
            rate_paid_until: None,
            address_rates: SortedMap::new(),
            address_paid_until: SortedMap::new(),
            prune_at: RATED_MIN,
            is_warned: false,
            warned: SortedSet::new(),
        };
        Self { protected, open: Mutex::new(open), next: Arc::default() }
    }

    /// Another limiter for the same node, without limits.
    pub(crate) fn unbounded(&self) -> Self {
        Self { next: Arc::clone(&self.next), ..Self::new(None) }
    }

    /// Applies to new connections; as in Kafka, those that are open stay.
    pub(crate) fn set_limits(&self, limits: Limits) {
        self.open().limits = limits;
    }

    pub(crate) fn set_overrides(&self, overrides: SortedMap<IpAddr, usize>) {
        self.open().overrides = overrides;
    }

    pub(crate) fn set_address_rates(&self, rates: SortedMap<Option<IpAddr>, f64>) {
        self.open().address_rates = rates;
    }

    /// How many connections count against the limits.
    pub(crate) fn count(&self) -> usize {
        self.open().total()
    }

    /// An id that no other connection of this node has.
    pub(crate) fn next_id(&self) -> ConnId {
        ConnId(self.next.fetch_add(1, Ordering::Relaxed))
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().expect("the lock is not poisoned")
    }

    /// Counts a new connection against `max.connection.creation.rate`, and returns how long it must
    /// wait. A second's worth may come at once.
    pub(crate) fn throttle(&self, listener: ListenerId, now: Instant) -> Duration {
        let mut open = self.open();
        let Some(rate) = open.limits.per_second.filter(|_| self.protected != Some(listener)) else {
            return Duration::ZERO;
        };
        let paid_until =
            open.rate_paid_until.map_or(now, |until| until.max(now)) + SECOND / rate.max(1);
        open.rate_paid_until = Some(paid_until);
        paid_until.duration_since(now).saturating_sub(SECOND)
    }

    /// Like `throttle`, for the quota of an address (KIP-612). `None` if it would have to wait more
    /// than a second, and is to be closed.
    pub(crate) fn throttle_address(
        &self,
        listener: ListenerId,
        ip: IpAddr,
        now: Instant,
    ) -> Option<Duration> {
        let mut open = self.open();
        let rate = open
            .address_rates
            .get(&Some(ip))
            .or(open.address_rates.get(&None))
            .filter(|_| self.protected != Some(listener));
        let Some(rate) = rate else { return Some(Duration::ZERO) };
        let interval = Duration::try_from_secs_f64(rate.recip()).ok()?;
        let debt = open
            .address_paid_until
            .get(&ip)
            .map_or(Duration::ZERO, |until| until.duration_since(now))
            .saturating_add(interval);
        let delay = Some(debt.saturating_sub(SECOND)).filter(|delay| *delay <= SECOND)?;
        open.address_paid_until.insert(ip, now + debt);
        if open.address_paid_until.len() >= open.prune_at {
            open.address_paid_until.retain(|_, until| *until > now);
            open.prune_at = RATED_MIN.max(2 * open.address_paid_until.len());
        }
        Some(delay)
    }

    pub(crate) fn enter(&self, listener: ListenerId, ip: IpAddr) -> Result<Admitted<'_>, Refusal> {
        let mut open = self.open();
        let (key, max) = (MAX, open.limits.total);
        if open.total() >= max && self.protected != Some(listener) {
            let is_first = !std::mem::replace(&mut open.is_warned, true);
            return Err(Refusal { key, max, is_first });
        }
        let from_there = open.from.get(&ip).copied().unwrap_or(0);
        let (key, max) = open.limit_of(ip);
        if from_there >= max {
            let is_first = open.warned.len() < WARNED_MAX && open.warned.insert(ip);
            return Err(Refusal { key, max, is_first });
        }
        open.from.insert(ip, from_there + 1);
        Ok(Admitted { limiter: self, ip })
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut open = self.limiter.open();
        let Some(count) = open.from.get_mut(&self.ip) else {
            unreachable!("an admitted connection was counted")
        };
        *count -= 1;
        let left = *count;
        if left == 0 {
            open.from.remove(&self.ip);
        }
        if left <= open.limit_of(self.ip).1 / 2 {
            open.warned.remove(&self.ip);
        }
        let is_busy = open.total() > open.limits.total / 2;
        open.is_warned &= is_busy;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(total: usize, per_ip: usize, protected: Option<ListenerId>) -> Limiter {
        let limiter = Limiter::new(protected);
        limiter.set_limits(Limits { total, per_ip, ..Limits::NONE });
        limiter
    }

    #[test]
    fn connections_above_the_creation_rate_wait_except_those_of_brokers() {
        let (clients, brokers, now) = (ListenerId(0), ListenerId(1), Instant::now());
        let limiter = Limiter::new(Some(brokers));
        limiter.set_limits(Limits { per_second: Some(2), ..Limits::NONE });
        assert_eq!(
            [clients, clients, clients, brokers, clients]
                .map(|id| limiter.throttle(id, now).as_millis()),
            [0, 0, 500, 0, 1000]
        );
        assert_eq!(limiter.throttle(clients, now + Duration::from_secs(2)), Duration::ZERO);
    }

    #[test]
    fn connections_are_counted_in_total_and_per_address() {
        let limiter = limited(3, 2, None);
        let enter = |ip| limiter.enter(ListenerId(0), ip);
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
        let limiter = limited(1, 2, Some(brokers));
        let (a, b) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let first = limiter.enter(clients, a);
        assert!(limiter.enter(clients, b).is_err(), "one in all");
        let _second = limiter.enter(brokers, b);
        let _third = limiter.enter(brokers, b);
        assert!(_second.is_ok() && _third.is_ok());
        assert!(limiter.enter(brokers, b).is_err(), "two from one address");
        drop(first);
        assert!(limiter.enter(clients, a).is_err(), "brokers count");
    }

    #[test]
    fn a_rejection_is_logged_once_until_the_count_halves() {
        let ip = |n| IpAddr::from([10, 0, 0, n]);
        let limiter = limited(4, 3, None);
        let enter = |n| limiter.enter(ListenerId(0), ip(n));
        let refused = |key, max, is_first| Some(Refusal { key, max, is_first });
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
    fn the_set_of_warned_addresses_is_bounded() {
        let limiter = limited(10, 0, None);
        let news = (0..200).filter(|n| {
            limiter
                .enter(ListenerId(0), IpAddr::from([10, 0, 0, *n]))
                .is_err_and(|refusal| refusal.is_first)
        });
        assert_eq!(news.count(), WARNED_MAX);
    }

    #[test]
    fn an_address_over_its_quota_is_delayed_and_then_rejected() {
        let (limiter, now) = (Limiter::new(None), Instant::now());
        let [limited, blocked, other] = [1, 2, 3].map(|host| IpAddr::from([10, 0, 0, host]));
        limiter.set_address_rates([(Some(limited), 2.0), (Some(blocked), 0.0)].into());
        let delay_ms =
            |ip, at| limiter.throttle_address(ListenerId(0), ip, at).map(|delay| delay.as_millis());
        assert_eq!(
            [(); 5].map(|()| delay_ms(limited, now)),
            [Some(0), Some(0), Some(500), Some(1000), None]
        );
        assert_eq!(
            (delay_ms(blocked, now), delay_ms(other, now), delay_ms(limited, now + 2 * SECOND)),
            (None, Some(0), Some(0))
        );
    }
}
