//! The connection settings of producers and consumers.

use std::time::Duration;

pub use klamm_protocol::address::Address;

/// What producer and consumer have in common. Names and defaults are Kafka's.
#[derive(Clone, Debug)]
pub struct Common {
    /// `bootstrap.servers`: whom to ask first, and again when all known brokers are gone.
    pub bootstrap: Vec<Address>,
    /// `client.id`; drivers put it into the request header.
    pub client_id: String,
    /// `request.timeout.ms`: after it the connection is given up.
    pub request_timeout: Duration,
    /// `socket.connection.setup.timeout.ms`
    pub connect_timeout: Duration,
    /// `reconnect.backoff.ms` and `reconnect.backoff.max.ms`
    pub reconnect_backoff: Backoff,
    /// `retry.backoff.ms` and `retry.backoff.max.ms`
    pub retry_backoff: Backoff,
    /// `metadata.max.age.ms`: how old metadata may grow unprovoked.
    pub metadata_max_age: Duration,
    /// `allow.auto.create.topics`: whether asking for a topic may create it.
    pub auto_create_topics: bool,
}

impl Common {
    /// Kafka's defaults, for a client of these brokers.
    #[must_use]
    pub fn new(bootstrap: Vec<Address>) -> Self {
        Self {
            bootstrap,
            client_id: "klamm".into(),
            request_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(10),
            reconnect_backoff: Backoff {
                first: Duration::from_millis(50),
                most: Duration::from_secs(1),
            },
            retry_backoff: Backoff {
                first: Duration::from_millis(100),
                most: Duration::from_secs(1),
            },
            metadata_max_age: Duration::from_secs(300),
            auto_create_topics: true,
        }
    }
}

/// Waits that double from `first` to `most`, each shortened or lengthened by up to a fifth by
/// chance (KIP-580).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// After the first failure.
    pub first: Duration,
    /// However many failures.
    pub most: Duration,
}

impl Backoff {
    /// How long to wait after `failures` failures in a row (at least one).
    #[must_use]
    pub fn after(self, failures: u32, rng: &mut klamm_protocol::rng::Rng) -> Duration {
        use rand::RngExt as _;
        let doubled = self.first.saturating_mul(1 << failures.saturating_sub(1).min(20));
        doubled.min(self.most).mul_f64(rng.random_range(0.8..1.2))
    }
}
