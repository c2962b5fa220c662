//! Keeps the result of a slow name lookup for the next attempt.
//!
//! A request to another node may time out before the resolver answers. If the result were dropped
//! with it, every attempt would fail.

use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

/// The longest that a result is kept: the JVM's default `networkaddress.cache.ttl`.
const KEPT_MAX: Duration = Duration::from_secs(30);
/// A lookup that is faster than this is simply repeated, so that a changed address is seen at once.
const SLOW: Duration = Duration::from_millis(200);

/// Recent results of slow lookups: name, addresses and expiry.
pub(super) struct LateResults(Vec<(String, Vec<SocketAddr>, Instant)>);

impl LateResults {
    pub(super) const fn new() -> Self {
        Self(Vec::new())
    }

    /// Keeps a result for a few times as long as its lookup took.
    pub(super) fn insert(
        &mut self,
        name: &str,
        addresses: &[SocketAddr],
        began: Instant,
        now: Instant,
    ) {
        self.0.retain(|(other, _, expiry)| other != name && *expiry > now);
        let took = now.duration_since(began);
        if took >= SLOW {
            self.0.push((name.to_owned(), addresses.to_vec(), now + (took * 4).min(KEPT_MAX)));
        }
    }

    pub(super) fn get(&self, name: &str, now: Instant) -> Option<Vec<SocketAddr>> {
        self.0
            .iter()
            .find(|(other, _, expiry)| other == name && *expiry > now)
            .map(|(_, addresses, _)| addresses.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slow_lookups_are_kept_and_not_for_long() {
        let (start, addresses) = (Instant::now(), vec![SocketAddr::from(([127, 0, 0, 1], 1))]);
        let at = |ms| start + Duration::from_millis(ms);
        let mut results = LateResults::new();
        results.insert("slow:1", &addresses, at(0), at(3_000));
        results.insert("fast:1", &addresses, at(2_990), at(3_000));
        assert_eq!(results.get("slow:1", at(6_000)), Some(addresses));
        assert_eq!(results.get("slow:1", at(15_000)), None);
        assert_eq!(results.get("fast:1", at(3_000)), None);
    }
}
