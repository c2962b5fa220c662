//! Writes the audit log: lines with the target `klamm::audit`. Text from clients is shortened,
//! quoted and escaped.

use klamm_core::broker::SecurityEvent;
use klamm_net::tls::Tls;
use std::io;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;
use tracing::warn;

const LOG_TARGET: &str = "klamm::audit";

/// Characters of a name that are logged.
const TEXT_MAX: usize = 256;
/// Failed TLS handshakes and HTTP logins of one listener that are logged per second. The core
/// limits its own events.
const REFUSALS_PER_SECOND: u32 = 10;

pub(crate) fn log(event: &SecurityEvent) {
    if let SecurityEvent::Denied { identity, api, operation, resource, name } = event {
        let (principal, operation, resource) =
            (short(identity.principal()), operation.name(), resource.name());
        warn!(target: LOG_TARGET, principal, ip = %identity.ip(), api, operation, resource, name = short(name), "audit: operation denied");
    } else if let SecurityEvent::LoginFailed { ip, listener, mechanism, user, reason } = event {
        let (mechanism, user) = (short(mechanism), user.as_deref().map(short));
        warn!(target: LOG_TARGET, %ip, listener, mechanism, user, reason = short(reason), "audit: login failed");
    } else if let SecurityEvent::Suppressed { count } = event {
        warn!(target: LOG_TARGET, count, "audit: events were not logged because of the rate limit");
    }
}

fn short(text: &str) -> &str {
    text.char_indices().nth(TEXT_MAX).map_or(text, |(end, _)| &text[..end])
}

/// Counts and logs the failures of one listener that the core does not see.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    total: u64,
    /// When the current second ends, and how many there were in it.
    second: Option<(Instant, u32)>,
}

impl Refusals {
    /// Counts a failed TLS handshake, unless the peer only closed the connection.
    pub fn handshake_failed(&self, listener: &str, ip: IpAddr, error: &io::Error) {
        // Load balancers connect and disconnect to see whether the port is open.
        let is_probe =
            matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset);
        if !is_probe && self.count() {
            let reason = error.to_string();
            let reason = if Tls::is_plaintext_peer(error) {
                "the client does not use TLS"
            } else {
                short(&reason)
            };
            warn!(target: LOG_TARGET, %ip, listener, reason, "audit: TLS handshake failed");
        }
    }

    /// Counts a login with a wrong user name or password.
    #[cfg(feature = "http")]
    pub fn login_failed(&self, listener: &str, ip: IpAddr) {
        if self.count() {
            warn!(target: LOG_TARGET, %ip, listener, reason = "wrong user name or password", "audit: login failed");
        }
    }

    /// Counts a denied operation.
    #[cfg(feature = "http")]
    pub fn denied(&self, event: &SecurityEvent) {
        if self.count() {
            log(event);
        }
    }

    /// How many failures were counted.
    #[cfg(feature = "http")]
    pub fn total(&self) -> u64 {
        self.0.lock().expect("the lock is not poisoned").total
    }

    /// Returns whether this one is to be logged.
    fn count(&self) -> bool {
        let (mut counts, now) = (self.0.lock().expect("the lock is not poisoned"), Instant::now());
        let (ends, count) = counts
            .second
            .filter(|(ends, _)| now < *ends)
            .unwrap_or((now + Duration::from_secs(1), 0));
        *counts = Counts { total: counts.total + 1, second: Some((ends, count.saturating_add(1))) };
        count < REFUSALS_PER_SECOND
    }
}
