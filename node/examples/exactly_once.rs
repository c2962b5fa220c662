//! Copies the records of one topic to another in upper case, exactly once.
//!
//! ```sh
//! cargo run --example exactly_once -- 127.0.0.1:9092 words shouted copy-1
//! klamm consume shouted --from-beginning --read-committed
//! ```
//!
//! Each transaction holds the output of one poll and the offsets of its input. Start more instances
//! with other transactional ids to share the input partitions. If one fails or is killed, start it
//! again with the same id: no record is lost or copied twice.

use klamm::client::driver::Client;
use klamm::clock::Clock;
use klamm_core::client::consumer::{self, Consumer, GroupConfig, Isolation, Reset};
use klamm_core::client::io::{Address, Common};
use klamm_core::client::producer::transactional::{
    self, Command, Event, TransactionError, TransactionalProducer,
};
use klamm_core::client::producer::{self, NewRecord, Token};
use klamm_core::wire::record::Payload;
use std::error::Error;
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [broker, input, output, id] = &arguments[..] else {
        return Err("usage: exactly_once HOST:PORT INPUT OUTPUT TRANSACTIONAL_ID".into());
    };
    let common = Common::new(vec![broker.parse::<Address>()?]);
    let seed = getrandom::u64().map_err(|e| e.to_string())?;

    let config = transactional::Config::new(producer::Config::new(common.clone()), id);
    let mut producer = Client::new(TransactionalProducer::new(config, seed), Clock::new(), id);
    // This aborts the transaction that a previous instance left open.
    if let Event::Failed(code) = producer.event().await {
        return Err(TransactionError::Fatal(code).into());
    }

    let config = consumer_config(common, format!("{input}-to-{output}"));
    let mut consumer = Client::new(Consumer::new(config, seed), Clock::new(), id);
    consumer.tell(consumer::Command::Subscribe { topics: [input.as_str().into()].into() });

    loop {
        consumer.tell(consumer::Command::Poll { max_records: 500 });
        let polled = loop {
            let event = consumer.event().await;
            if let consumer::Event::Records { records } = event {
                break records;
            } else if let consumer::Event::Refused { .. } | consumer::Event::Corrupt { .. } = event
            {
                return Err(format!("cannot consume {input}: {event:?}").into());
            }
        };
        // Take the offsets at once. They name the group generation, so the commit fails if the
        // partitions move to another member.
        let Some(offsets) = consumer.machine().group_offsets() else { continue };
        for record in polled.iter().flat_map(|(_, records)| records) {
            producer.tell(Command::Send(transform(&record.payload, output)));
        }
        // A record that was rejected, for example because the buffer is full, is not part of the
        // transaction.
        while let Some(event) = producer.take_event() {
            if let Event::Records(producer::Event::Rejected { why, .. }) = event {
                return Err(TransactionError::Aborted(why).into());
            }
        }
        producer.tell(Command::Commit(Some(offsets)));
        let outcome = loop {
            // A client works only while it is awaited, and the consumer must keep sending
            // heartbeats.
            tokio::select! {
                biased;
                event = producer.event() => if let Event::Ended(outcome) = event { break outcome },
                () = consumer.turn() => {}
            }
        };
        // After an abort, the input must be read again from the committed offsets. A restart does
        // that.
        outcome?;
        println!(
            "copied {} record(s)",
            polled.iter().map(|(_, records)| records.len()).sum::<usize>()
        );
    }
}

fn consumer_config(common: Common, group_id: String) -> consumer::Config {
    // Only transactions commit offsets.
    let group = GroupConfig {
        auto_commit: None,
        session_timeout: Duration::from_secs(10),
        ..GroupConfig::new(group_id)
    };
    consumer::Config {
        group: Some(group),
        reset: Reset::Earliest,
        isolation: Isolation::ReadCommitted,
        ..consumer::Config::new(common)
    }
}

fn transform(input: &Payload, topic: &str) -> NewRecord {
    let value = input.value.as_ref().map(|value| value.to_ascii_uppercase().into());
    NewRecord {
        token: Token(0),
        topic: topic.into(),
        partition: None,
        timestamp: None,
        payload: Payload { value, ..input.clone() },
    }
}
