//! Dead letters through a whole broker: a record that fails is archived only once its dead letter is
//! written.

use crate::answer;
use crate::bench::{Bench, CLIENT};
use klamm_coordinator::share::Counts;
use klamm_core::broker::{Alert, ShareGauges};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::klamm::{ArchivingPartition, ResumeDeadLettersRequest};
use klamm_protocol::wire::api::share_fetch::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ShareFetchRequest,
};
use klamm_protocol::wire::api::share_group_heartbeat::ShareGroupHeartbeatRequest;
use klamm_protocol::wire::api::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};
use klamm_protocol::wire::record::{Payload, Records};
use klamm_protocol::wire::records::dead_letter::DeadLetter;
use std::time::Duration;

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const TOPIC: i8 = 2;
const GROUP: i8 = 32;
const NAME: &str = "errors.deadletterqueue.topic.name";
const COPY: &str = "errors.deadletterqueue.copy.record.enable";
const ENABLE: &str = "errors.deadletterqueue.group.enable";

/// A broker with the topic `t` of three records, and a member of the share group `g`.
struct Queue {
    bench: Bench,
    session_epoch: i32,
}

impl Queue {
    fn new(fixed: &[(&str, &str)]) -> Self {
        let small = [
            ("offsets.topic.num.partitions", "1"),
            ("share.coordinator.state.topic.num.partitions", "1"),
        ];
        let mut queue = Self { bench: Bench::new(&[&small, fixed].concat()), session_epoch: 0 };
        queue.create("t", &[]);
        assert_eq!(queue.bench.produce("t", 0, 3), E::NONE);
        assert_eq!(queue.configure(GROUP, "g", "share.auto.offset.reset", "earliest"), E::NONE);
        assert_eq!(queue.configure(GROUP, "g", "share.delivery.count.limit", "2"), E::NONE);
        queue.bench.ask(3, FindCoordinatorRequest { key: "g".to_owned(), ..Default::default() });
        let heartbeat = ShareGroupHeartbeatRequest {
            group_id: "g".to_owned(),
            member_id: "m".to_owned(),
            subscribed_topic_names: Some(vec!["t".to_owned()]),
            ..Default::default()
        };
        queue.bench.send(CLIENT, 1, heartbeat);
        queue.wait(2);
        queue
    }

    /// The same with the dead-letter topic `dlq.g`, which has these configs.
    fn with_topic(configs: &[(&str, &str)]) -> Self {
        let mut queue = Self::new(&[]);
        queue.create("dlq.g", configs);
        assert_eq!(queue.configure(GROUP, "g", NAME, "dlq.g"), E::NONE);
        assert_eq!(queue.configure(GROUP, "g", COPY, "true"), E::NONE);
        queue
    }

    fn wait(&mut self, seconds: u64) {
        self.bench.settle();
        self.bench.advance(Duration::from_secs(seconds));
    }

    fn create(&mut self, name: &str, configs: &[(&str, &str)]) {
        let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
        };
        let topics = vec![CreatableTopic {
            name: name.to_owned(),
            num_partitions: 1,
            replication_factor: 1,
            configs: configs.iter().map(config).collect(),
            ..Default::default()
        }];
        let response = self.bench.ask(7, CreateTopicsRequest { topics, ..Default::default() });
        assert_eq!(answer!(CreateTopics, response).topics[0].error_code, E::NONE);
    }

    fn configure(&mut self, resource_type: i8, name: &str, key: &str, value: &str) -> E {
        let value = Some(value.to_owned());
        let configs = vec![AlterableConfig { name: key.to_owned(), config_operation: 0, value }];
        let resources =
            vec![AlterConfigsResource { resource_type, resource_name: name.to_owned(), configs }];
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        answer!(IncrementalAlterConfigs, self.bench.ask(1, request)).responses[0].error_code
    }

    fn downgrade(&mut self) -> E {
        let feature_updates = vec![FeatureUpdateKey {
            feature: "share.version".to_owned(),
            max_version_level: 1,
            upgrade_type: 2,
            ..Default::default()
        }];
        let request = UpdateFeaturesRequest { feature_updates, ..Default::default() };
        answer!(UpdateFeatures, self.bench.ask(2, request)).error_code
    }

    /// Acknowledges offsets, and returns those that it acquires.
    fn fetch(&mut self, acks: &[(i64, i8)]) -> Vec<i64> {
        let batch = |&(offset, kind): &(i64, i8)| AcknowledgementBatch {
            first_offset: Offset(offset),
            last_offset: Offset(offset),
            acknowledge_types: vec![kind],
        };
        let partitions = vec![FetchPartition {
            partition_index: PartitionIndex(0),
            acknowledgement_batches: acks.iter().map(batch).collect(),
        }];
        let request = ShareFetchRequest {
            group_id: Some("g".to_owned()),
            member_id: Some("m".to_owned()),
            share_session_epoch: self.session_epoch,
            max_wait_ms: 500,
            max_records: 10,
            topics: vec![FetchTopic { topic_id: self.bench.store.folder("t-0").topic, partitions }],
            ..Default::default()
        };
        self.session_epoch += 1;
        let correlation = self.bench.send(CLIENT, 1, request);
        self.wait(1);
        let response = answer!(ShareFetch, self.bench.answer(correlation).expect("a response"));
        assert_eq!(response.error_code, E::NONE);
        let mut offsets = Vec::new();
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            assert_eq!((data.error_code, data.acknowledge_error_code), (E::NONE, E::NONE));
            let ranges = data.acquired_records.iter();
            offsets.extend(ranges.flat_map(|it| it.first_offset.0..=it.last_offset.0));
        }
        offsets
    }

    fn payloads(&self) -> Vec<Payload> {
        let batches = self.bench.store.folder("dlq.g-0").batches.iter();
        let records = batches.flat_map(|batch| Records::of(batch, 1 << 20).expect("a batch"));
        records.map(|record| record.expect("a record").payload).collect()
    }

    /// The offset of each dead letter, and whether it has a copy.
    fn letters(&self) -> Vec<(i64, bool)> {
        let letters = self.payloads().into_iter().filter_map(DeadLetter::decode);
        letters.map(|letter| (letter.offset.0, letter.copy.is_some())).collect()
    }

    fn gauges(&self) -> ShareGauges {
        self.bench.broker.view().share_gauges()[0].1
    }

    fn alerts(&self) -> Vec<Alert> {
        self.bench.broker.view().alerts()
    }

    fn has_logged(&self, text: &str) -> bool {
        self.bench.notes.iter().any(|note| note.contains(text))
    }
}

#[test]
fn rejected_and_exhausted_records_get_dead_letters() {
    let mut queue = Queue::with_topic(&[(ENABLE, "true")]);
    assert_eq!(queue.fetch(&[]), [0, 1, 2]);
    assert_eq!(queue.fetch(&[(0, ACCEPT), (1, REJECT), (2, RELEASE)]), [2]);
    // The lock expires.
    queue.wait(31);
    let text = |payload: &Payload| {
        let values = payload.headers[..6].iter().filter_map(|header| header.value.as_ref());
        let all = payload.value.iter().chain(values);
        all.map(|bytes| String::from_utf8_lossy(bytes)).collect::<Vec<_>>().join("|")
    };
    assert_eq!(
        queue.payloads().iter().map(text).collect::<Vec<_>>(),
        [
            "x|t|0|1|g|1|Offset rejected by client.",
            "x|t|0|2|g|2|Offset delivery count exceeded the threshold."
        ]
    );
    let counts = Counts { accepted: 1, released: 1, rejected: 1, archived: 2, discarded: 0 };
    assert_eq!(queue.gauges(), ShareGauges { counts, archiving: 0 });
}

#[test]
fn a_record_waits_for_a_topic_that_cannot_be_written() {
    for (key, wrong, right, reason) in [
        (ENABLE, "false", "true", "lacks errors.deadletterqueue.group.enable=true"),
        ("cleanup.policy", "compact", "delete", "would delete dead letters"),
        ("max.message.bytes", "100", "100000", "raise max.message.bytes of dlq.g"),
    ] {
        let mut queue = Queue::with_topic(&[(ENABLE, "true")]);
        assert_eq!(queue.configure(TOPIC, "dlq.g", key, wrong), E::NONE);
        assert_eq!(queue.fetch(&[]), [0, 1, 2]);
        assert!(queue.fetch(&[(0, REJECT), (1, ACCEPT), (2, ACCEPT)]).is_empty());
        queue.wait(60);
        assert_eq!((queue.gauges().archiving, queue.alerts()), (1, vec![Alert::DeadLetters]));
        assert!(queue.has_logged(reason), "{:?}", queue.bench.notes);

        assert_eq!(queue.configure(TOPIC, "dlq.g", key, right), E::NONE);
        queue.wait(3);
        assert_eq!(queue.letters(), [(0, true)]);
        assert_eq!((queue.gauges().archiving, queue.alerts()), (0, vec![]));
    }
}

#[test]
fn removing_the_topic_from_the_group_drops_no_waiting_record() {
    let mut queue = Queue::with_topic(&[]);
    queue.fetch(&[]);
    queue.fetch(&[(0, REJECT), (1, ACCEPT), (2, ACCEPT)]);
    assert_eq!(queue.configure(GROUP, "g", NAME, ""), E::NONE);
    queue.wait(60);
    assert_eq!((queue.gauges().archiving, queue.alerts()), (1, vec![Alert::DeadLetters]));
}

#[test]
fn a_dead_letter_is_written_after_a_crash_without_a_fetch() {
    for deletes in [false, true] {
        let mut queue = Queue::with_topic(&[]);
        queue.fetch(&[]);
        queue.fetch(&[(0, ACCEPT), (1, REJECT), (2, ACCEPT)]);
        queue.bench.crash();
        queue.session_epoch = 0;
        queue.wait(40);
        assert_eq!((queue.gauges().archiving, queue.alerts()), (1, vec![Alert::DeadLetters]));
        if deletes {
            let partitions = vec![DeleteRecordsPartition {
                partition_index: PartitionIndex(0),
                offset: Offset(3),
            }];
            let topics = vec![DeleteRecordsTopic { name: "t".to_owned(), partitions }];
            queue.bench.ask(2, DeleteRecordsRequest { topics, timeout_ms: 1000 });
        }
        assert_eq!(queue.configure(TOPIC, "dlq.g", ENABLE, "true"), E::NONE);
        queue.wait(3);
        assert_eq!((queue.letters(), queue.alerts()), (vec![(1, !deletes)], vec![]));
        assert_eq!(queue.gauges().counts.discarded, i64::from(deletes));
        assert_eq!(queue.has_logged("dead letters without a copy"), deletes);
        assert_eq!(queue.bench.produce("t", 0, 1), E::NONE);
        assert_eq!(queue.fetch(&[]), [3]);
    }
}

#[test]
fn loads_for_dead_letters_are_limited() {
    let mut queue = Queue::with_topic(&[]);
    let topic_id = queue.bench.store.folder("t-0").topic;
    for (count, expected) in [(1001, E::THROTTLING_QUOTA_EXCEEDED), (1000, E::NONE)] {
        let partition = |number| ArchivingPartition {
            group_id: format!("{count}-{number}"),
            topic_id,
            partition_index: PartitionIndex(0),
        };
        let request = ResumeDeadLettersRequest { partitions: (0..count).map(partition).collect() };
        assert_eq!(answer!(ResumeDeadLetters, queue.bench.ask(0, request)).error_code, expected);
        queue.wait(1);
    }
}

#[test]
fn a_missing_topic_is_created_if_the_cluster_allows_it() {
    let mut queue = Queue::new(&[("errors.deadletterqueue.auto.create.topics.enable", "true")]);
    assert_eq!(queue.configure(GROUP, "g", NAME, "dlq.g"), E::NONE);
    queue.fetch(&[]);
    queue.fetch(&[(0, REJECT), (1, REJECT), (2, ACCEPT)]);
    assert_eq!(queue.letters(), [(0, false), (1, false)]);
}

#[test]
fn a_record_without_a_dead_letter_is_counted_and_logged() {
    let mut queue = Queue::new(&[]);
    queue.fetch(&[]);
    queue.fetch(&[(0, REJECT), (1, ACCEPT), (2, ACCEPT)]);
    let counts = Counts { accepted: 2, released: 0, rejected: 1, archived: 1, discarded: 1 };
    assert_eq!(queue.gauges(), ShareGauges { counts, archiving: 0 });
    assert!(queue.has_logged("has archived 1 record(s) on this broker without a dead letter"));
}

#[test]
fn a_group_cannot_name_a_topic_that_the_feature_level_would_ignore() {
    let mut queue = Queue::with_topic(&[]);
    for name in ["__consumer_offsets", "dlq.a/b"] {
        assert_eq!(queue.configure(GROUP, "g", NAME, name), E::INVALID_CONFIG);
    }
    assert_eq!(queue.downgrade(), E::INVALID_UPDATE_VERSION);
    assert_eq!(queue.configure(GROUP, "g", NAME, ""), E::NONE);
    assert_eq!(queue.downgrade(), E::NONE);
    assert_eq!(queue.configure(GROUP, "g", NAME, "dlq.g"), E::INVALID_CONFIG);
}
