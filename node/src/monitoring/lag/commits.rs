//! Tails `__consumer_offsets` to get each offset commit with its timestamp.

use klamm_client::consumer::{Command, Config, Consumer, Event, Isolation, Reset, Target};
use klamm_client::io::Common;
use klamm_client::lag::{Committed, DENIED_PAUSE};
use klamm_net::client::Connector;
use klamm_net::client::driver::Client;
use klamm_protocol::address::Address;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_sys::clock::Clock;
use std::collections::BTreeSet;

/// Records taken at once.
const RECORDS_AT_ONCE: usize = 5000;

/// The log of commits of one cluster.
#[derive(Debug)]
pub(super) struct Commits {
    client: Client<Consumer>,
    /// After a denied fetch, when to try again.
    paused_until: Option<tokio::time::Instant>,
}

impl Commits {
    /// Reads all `partitions` of the topic from their beginning, which the cleaner keeps small: who
    /// commits rarely is there with the time at which he did.
    pub(super) fn new(
        servers: Vec<Address>,
        connector: Connector,
        partitions: usize,
        clock: Clock,
    ) -> Self {
        let mut seed = [0; 8];
        getrandom::fill(&mut seed).expect("the system gives random bytes");
        let common = Common { client_id: "klamm-lag".to_owned(), ..Common::new(servers) };
        // The offsets of an aborted transaction were never the group's.
        let config = Config {
            reset: Reset::Earliest,
            isolation: Isolation::ReadCommitted,
            ..Config::new(common)
        };
        let mut client = Client::with_connector(
            Consumer::new(config, u64::from_le_bytes(seed)),
            clock,
            "klamm-lag",
            connector,
        );
        let parts: BTreeSet<_> =
            (0_i32..).take(partitions).map(|n| TopicPartition::new(OFFSETS_TOPIC, n)).collect();
        client.tell(Command::Assign { parts: parts.clone() });
        parts
            .into_iter()
            .for_each(|part| client.tell(Command::Seek { part, to: Target::Earliest }));
        client.tell(Command::Poll { max_records: RECORDS_AT_ONCE });
        Self { client, paused_until: None }
    }

    /// Works until something was read, or may have been. May be dropped at any time.
    pub(super) async fn read(&mut self) -> Vec<Committed> {
        if let Some(until) = self.paused_until {
            tokio::time::sleep_until(until).await;
            self.paused_until = None;
        }
        let Some(event) = self.client.take_event() else {
            self.client.turn().await;
            return Vec::new();
        };
        match event {
            Event::Records { records } => {
                self.client.tell(Command::Poll { max_records: RECORDS_AT_ONCE });
                records
                    .into_iter()
                    .flat_map(|(_, records)| records)
                    .filter_map(Committed::decode)
                    .collect()
            }
            // What cannot be read is passed over: its groups are asked for in any case.
            Event::Corrupt { part, at } => {
                self.client.tell(Command::Seek { part, to: Target::Offset(at.plus(1)) });
                Vec::new()
            }
            Event::Refused { error } => {
                tracing::warn!(
                    "cannot read `{OFFSETS_TOPIC}` ({}); allow Read on it, or commits between two \
                     polls are missed",
                    error.name()
                );
                self.paused_until = Some(tokio::time::Instant::now() + DENIED_PAUSE);
                Vec::new()
            }
            Event::NoPosition { .. }
            | Event::Assigned { .. }
            | Event::Revoked { .. }
            | Event::Lost { .. }
            | Event::Committed { .. }
            | Event::Closed => Vec::new(),
        }
    }

    /// Everything that there was when it was last asked for has been handed on.
    pub(super) fn is_at_end(&self) -> bool {
        let machine = self.client.machine();
        self.paused_until.is_some()
            || machine.positions().all(|(part, position)| {
                position.zip(machine.high_watermark(part)).is_some_and(|(at, high)| at >= high)
            })
    }
}
