//! The requests of transactional clients, sent to three brokers.

use crate::answer;
use crate::trio::Trio;
use klamm_core::broker::fetched_of;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use klamm_protocol::wire::api::describe_transactions::DescribeTransactionsRequest;
use klamm_protocol::wire::api::end_txn::EndTxnRequest;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::api::init_producer_id::InitProducerIdRequest;
use klamm_protocol::wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::api::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use klamm_protocol::wire::api::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use klamm_protocol::wire::batch::{Batch, Compression};
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload, Records};
use klamm_protocol::wire::records::marker::Marker;
use klamm_protocol::{Request, Response};
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// A transactional producer, as it knows itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Producer {
    pub(super) name: &'static str,
    pub(super) id: ProducerId,
    pub(super) epoch: ProducerEpoch,
    pub(super) is_v2: bool,
}

/// Brokers with the topics `a` and `b`, of one partition each.
pub(super) struct Cluster {
    pub(super) trio: Trio,
    /// The broker that is asked for coordinators.
    pub(super) bootstrap: i32,
}

impl Cluster {
    pub(super) fn new(fixed: &[(&str, &str)]) -> Self {
        let small =
            [("transaction.state.log.num.partitions", "1"), ("offsets.topic.num.partitions", "1")];
        let mut cluster = Self { trio: Trio::new(&[&small, fixed].concat()), bootstrap: 1 };
        ["a", "b"].iter().for_each(|topic| cluster.trio.create(topic, 3, &[]));
        cluster.find(0);
        cluster.coordinator();
        cluster.trio.advance(Duration::from_secs(1));
        cluster
    }

    /// Both internal topics have one partition, so the key does not matter.
    fn find(&mut self, key_type: i8) -> i32 {
        let request =
            FindCoordinatorRequest { key: "key".to_owned(), key_type, ..Default::default() };
        let mut attempts = (0..50).map(|_| {
            self.trio.advance(Duration::from_millis(10));
            answer!(FindCoordinator, self.trio.ask(self.bootstrap, 3, request.clone()))
        });
        attempts
            .find(|found| found.error_code == E::NONE)
            .expect("there is a coordinator")
            .node_id
            .0
    }

    pub(super) fn coordinator(&mut self) -> i32 {
        self.find(1)
    }

    pub(super) fn call(
        &mut self,
        node: i32,
        version: i16,
        request: impl Into<Request>,
    ) -> Response {
        self.trio.ask(node, version, request)
    }

    fn call_coordinator(&mut self, version: i16, request: impl Into<Request>) -> Response {
        let node = self.coordinator();
        self.call(node, version, request)
    }

    pub(super) fn try_init(
        &mut self,
        name: &'static str,
        is_v2: bool,
        timeout: Duration,
    ) -> Result<Producer, E> {
        let (node, transaction_timeout_ms) =
            (self.coordinator(), timeout.as_millis().try_into().unwrap());
        let request = InitProducerIdRequest {
            transactional_id: Some(name.to_owned()),
            transaction_timeout_ms,
            ..Default::default()
        };
        let mut attempts =
            (0..5).map(|_| answer!(InitProducerId, self.trio.ask(node, 4, request.clone())));
        let body = attempts
            .find(|body| body.error_code != E::COORDINATOR_LOAD_IN_PROGRESS)
            .expect("the broker gets producer ids");
        checked(body.error_code).map(|()| Producer {
            name,
            id: body.producer_id,
            epoch: body.producer_epoch,
            is_v2,
        })
    }

    pub(super) fn init(&mut self, name: &'static str, is_v2: bool) -> Producer {
        self.try_init(name, is_v2, TIMEOUT).unwrap()
    }

    pub(super) fn add(&mut self, producer: Producer, topic: &str) -> Result<(), E> {
        let request = AddPartitionsToTxnRequest {
            transactions: Vec::new(),
            v3_and_below_transactional_id: producer.name.to_owned(),
            v3_and_below_producer_id: producer.id,
            v3_and_below_producer_epoch: producer.epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: topic.to_owned(),
                partitions: vec![PartitionIndex(0)],
            }],
        };
        let Response::AddPartitionsToTxn(body) = self.call_coordinator(3, request) else {
            panic!("another API")
        };
        checked(body.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code)
    }

    pub(super) fn produce_batch(
        &mut self,
        producer: Producer,
        topic: &str,
        batch: Batch,
    ) -> Result<(), E> {
        let data = TopicProduceData {
            name: topic.to_owned(),
            partition_data: vec![PartitionProduceData::default()],
            ..Default::default()
        };
        let transactional_id = Some(producer.name.to_owned());
        let request =
            ProduceRequest { transactional_id, acks: -1, timeout_ms: 1000, topic_data: vec![data] };
        let correlation = self.trio.send(
            self.trio.leader(topic),
            if producer.is_v2 { 12 } else { 9 },
            request,
            vec![batch],
        );
        self.trio.advance(Duration::from_millis(100));
        checked(
            answer!(Produce, self.trio.answer(correlation).unwrap()).responses[0]
                .partition_responses[0]
                .error_code,
        )
    }

    /// Sends one record without adding its partition first.
    pub(super) fn produce(
        &mut self,
        producer: Producer,
        topic: &str,
        sequence: i32,
        value: &'static str,
    ) -> Result<(), E> {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(
            Timestamp(1_000_000),
            &Payload { key: None, value: Some(value.into()), headers: vec![] },
        );
        let identity =
            Identity { id: producer.id, epoch: producer.epoch, sequence: Sequence(sequence) };
        self.produce_batch(producer, topic, builder.finish_transactional(identity))
    }

    pub(super) fn write(
        &mut self,
        producer: Producer,
        topic: &str,
        sequence: i32,
        value: &'static str,
    ) {
        if !producer.is_v2 {
            self.add(producer, topic).unwrap();
        }
        self.produce(producer, topic, sequence, value).unwrap();
    }

    /// Returns the producer of the next transaction.
    pub(super) fn end(&mut self, producer: Producer, committed: bool) -> Result<Producer, E> {
        let Producer { name, id, epoch, is_v2 } = producer;
        let request = EndTxnRequest {
            transactional_id: name.to_owned(),
            producer_id: id,
            producer_epoch: epoch,
            committed,
        };
        let Response::EndTxn(body) = self.call_coordinator(if is_v2 { 5 } else { 3 }, request)
        else {
            panic!("another API")
        };
        self.trio.advance(Duration::from_millis(100));
        checked(body.error_code).map(|()| {
            if is_v2 {
                Producer { id: body.producer_id, epoch: body.producer_epoch, ..producer }
            } else {
                producer
            }
        })
    }

    pub(super) fn state(&mut self, name: &str) -> Result<String, E> {
        let request = DescribeTransactionsRequest { transactional_ids: vec![name.to_owned()] };
        let Response::DescribeTransactions(mut body) = self.call_coordinator(0, request) else {
            panic!("another API")
        };
        let state = body.transaction_states.remove(0);
        checked(state.error_code).map(|()| state.transaction_state)
    }

    /// Sends a marker for `a` on one of the client connections. `None` if there is no response.
    pub(super) fn write_marker(
        &mut self,
        client: u64,
        marker: Marker,
        transaction_version: i8,
    ) -> Option<E> {
        let marker = WritableTxnMarker {
            producer_id: marker.producer,
            producer_epoch: marker.epoch,
            transaction_result: marker.is_commit,
            topics: vec![WritableTxnMarkerTopic {
                name: "a".to_owned(),
                partition_indexes: vec![PartitionIndex(0)],
            }],
            coordinator_epoch: marker.coordinator_epoch,
            transaction_version,
        };
        let request = Request::from(WriteTxnMarkersRequest { markers: vec![marker] });
        let correlation = self.trio.send_by(client, self.trio.leader("a"), 2, request, Vec::new());
        self.trio.advance(Duration::from_millis(100));
        let Response::WriteTxnMarkers(body) = self.trio.answer(correlation)? else {
            panic!("another API")
        };
        Some(body.markers[0].topics[0].partitions[0].error_code)
    }

    /// Commits an offset of `a` for the group `g`, in a transaction of version 2.
    pub(super) fn commit_offset(&mut self, producer: Producer, offset: i64) -> Result<(), E> {
        self.commit_offset_of(producer, "a", offset)
    }

    pub(super) fn commit_offset_of(
        &mut self,
        producer: Producer,
        topic: &str,
        offset: i64,
    ) -> Result<(), E> {
        let partition = TxnOffsetCommitRequestPartition {
            committed_offset: Offset(offset),
            ..Default::default()
        };
        let request = TxnOffsetCommitRequest {
            transactional_id: producer.name.to_owned(),
            group_id: "g".to_owned(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: topic.to_owned(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        };
        let node = self.find(0);
        let Response::TxnOffsetCommit(body) = self.call(node, 5, request) else {
            panic!("another API")
        };
        checked(body.topics[0].partitions[0].error_code)
    }

    pub(super) fn fetch_offset(&mut self, require_stable: bool) -> Result<i64, E> {
        let topics = Some(vec![OffsetFetchRequestTopic {
            name: "a".to_owned(),
            partition_indexes: vec![PartitionIndex(0)],
        }]);
        let (node, request) = (
            self.find(0),
            OffsetFetchRequest {
                group_id: "g".to_owned(),
                topics,
                require_stable,
                ..Default::default()
            },
        );
        let partition = answer!(OffsetFetch, self.trio.ask(node, 7, request))
            .topics
            .remove(0)
            .partitions
            .remove(0);
        checked(partition.error_code).map(|()| partition.committed_offset.0)
    }

    /// What a `read_committed` consumer gets from the leader.
    pub(super) fn read(&mut self, topic: &str) -> Vec<String> {
        self.read_from(self.trio.leader(topic), topic)
    }

    pub(super) fn read_from(&mut self, node: i32, topic: &str) -> Vec<String> {
        let (mut values, mut fetch_offset) = (Vec::new(), Offset::ZERO);
        loop {
            let partitions = vec![FetchPartition {
                fetch_offset,
                partition_max_bytes: 1 << 20,
                ..Default::default()
            }];
            let topics =
                vec![FetchTopic { topic: topic.to_owned(), partitions, ..Default::default() }];
            let response = self.trio.ask(
                node,
                12,
                FetchRequest {
                    topics,
                    isolation_level: 1,
                    max_bytes: 1 << 20,
                    ..Default::default()
                },
            );
            let response = self.trio.read_regions(node, response);
            let batches: Vec<Batch> =
                fetched_of(&response).into_iter().flat_map(Result::unwrap).collect();
            let data = answer!(Fetch, response).responses.remove(0).partitions.remove(0);
            assert_eq!(data.error_code, E::NONE);
            let Some(last) = batches.last() else { return values };
            fetch_offset = last.header().next_offset();
            let (mut aborts, mut skipped) =
                (data.aborted_transactions.unwrap_or_default(), BTreeSet::new());
            for (batch, header) in batches.iter().map(|batch| (batch, batch.header())) {
                skipped.extend(
                    aborts
                        .extract_if(.., |txn| txn.first_offset <= header.last_offset())
                        .map(|txn| txn.producer_id),
                );
                if header.is_control() {
                    skipped.remove(&header.producer_id);
                } else if !skipped.contains(&header.producer_id) {
                    let records = Records::of(batch, 1 << 20)
                        .unwrap()
                        .map(|record| record.unwrap().payload.value.unwrap());
                    values.extend(records.map(|value| String::from_utf8(value.to_vec()).unwrap()));
                }
            }
        }
    }

    /// Kills a broker, and waits until the others have taken over.
    pub(super) fn fail_over(&mut self, node: i32) {
        self.trio.kill(node);
        self.bootstrap = node % 3 + 1;
        self.trio.advance(Duration::from_secs(15));
    }
}

fn checked(code: E) -> Result<(), E> {
    if code == E::NONE { Ok(()) } else { Err(code) }
}
