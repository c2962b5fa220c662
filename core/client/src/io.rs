//! The connection settings of producers and consumers.

use std::time::Duration;

pub use klamm_protocol::address::Address;

/// The settings shared by producers and consumers. Names and defaults are Kafka's.
#[derive(Clone, Debug)]
pub struct Common {
    /// `bootstrap.servers`: the brokers to contact first, and again if all known brokers are
    /// unreachable.
    pub bootstrap: Vec<Address>,
    /// `client.id`; drivers put it into the request header.
    pub client_id: String,
    /// `request.timeout.ms`. A timeout closes the connection.
    pub request_timeout: Duration,
    /// `socket.connection.setup.timeout.ms`
    pub connect_timeout: Duration,
    /// `reconnect.backoff.ms` and `reconnect.backoff.max.ms`
    pub reconnect_backoff: Backoff,
    /// `retry.backoff.ms` and `retry.backoff.max.ms`
    pub retry_backoff: Backoff,
    /// `metadata.max.age.ms`: the interval of periodic metadata refreshes.
    pub metadata_max_age: Duration,
    /// `allow.auto.create.topics`: whether a metadata request may create a topic.
    pub auto_create_topics: bool,
}

impl Common {
    /// Kafka's defaults, with these bootstrap servers.
    #[must_use]
    pub fn new(bootstrap: Vec<Address>) -> Self {
        Self {
            bootstrap,
            client_id: "klamm".into(),
            request_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(10),
            reconnect_backoff: Backoff {
                initial: Duration::from_millis(50),
                max: Duration::from_secs(1),
            },
            retry_backoff: Backoff {
                initial: Duration::from_millis(100),
                max: Duration::from_secs(1),
            },
            metadata_max_age: Duration::from_secs(300),
            auto_create_topics: true,
        }
    }
}

/// Exponential backoff from `initial` to `max`, with up to 20% of jitter either way (KIP-580).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The delay after the first failure.
    pub initial: Duration,
    /// The maximum delay, before jitter.
    pub max: Duration,
}

impl Backoff {
    /// The delay after `failures` consecutive failures (at least one).
    #[must_use]
    pub fn after(self, failures: u32, rng: &mut klamm_protocol::rng::Rng) -> Duration {
        use rand::RngExt as _;
        let doubled = self.initial.saturating_mul(1 << failures.saturating_sub(1).min(20));
        doubled.min(self.max).mul_f64(rng.random_range(0.8..1.2))
    }
}
