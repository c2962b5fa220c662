//! The reserve of a log directory, and retention of the active segment.

use crate::answer;
use crate::bench::Bench;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::Offset;
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use std::time::Duration;

fn create_topic(bench: &mut Bench) {
    let topic = CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    let made = answer!(
        CreateTopics,
        bench.ask(
            7,
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 1000, ..Default::default() }
        )
    );
    assert_eq!(made.topics[0].error_code, E::NONE);
}

#[test]
fn produce_stops_at_the_reserve_between_two_measurements() {
    // The bench's disks always measure 2^40 free bytes.
    let mut bench = Bench::in_cluster(&[], |config| config.reserve_bytes = (1 << 40) - 10_000);
    create_topic(&mut bench);
    bench.advance(Duration::from_secs(1));
    // Each batch has about 4,000 bytes, and no time passes.
    let codes = [(); 4].map(|()| bench.produce("t", 0, 450));
    assert_eq!(codes, [E::NONE, E::NONE, E::NONE, E::KAFKA_STORAGE_ERROR]);
    bench.advance(Duration::from_secs(1));
    assert_eq!(bench.produce("t", 0, 1), E::NONE, "a new measurement replaces the estimate");
}

#[test]
fn only_retention_bytes_of_zero_deletes_the_active_segment() {
    for (bytes, start) in [("0", 3), ("1", 0)] {
        let mut bench = Bench::new(&[
            ("log.retention.bytes", bytes),
            ("log.retention.check.interval.ms", "1000"),
        ]);
        create_topic(&mut bench);
        assert_eq!(bench.produce("t", 0, 3), E::NONE);
        bench.advance(Duration::from_secs(2));
        assert_eq!(bench.start_of("t-0"), Offset(start), "retention.bytes={bytes}");
    }
}
