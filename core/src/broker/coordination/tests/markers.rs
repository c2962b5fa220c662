//! `MarkerSender` against a leader that answers as Apache Kafka does.

use crate::broker::coordination::markers::MarkerSender;
use crate::broker::fixture::{Fixture, PEER, T0, T1, catches, partition, topic};
use klamm_coordinator::transaction::{Decided, Producer};
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{LeaderEpoch, PartitionIndex, ProducerEpoch, ProducerId};
use klamm_protocol::probe::Mutation;
use klamm_protocol::wire::api::write_txn_markers::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    WriteTxnMarkersResponse,
};

#[test]
fn the_marker_that_failed_is_sent_again_whatever_the_order_of_the_results() {
    fn test() {
        let mut f = Fixture::loading().running();
        f.apply([
            topic("t"),
            partition(T0, &[PEER], &[PEER], 0),
            partition(T1, &[PEER], &[PEER], 0),
        ]);
        let producer = Producer { id: ProducerId(5), epoch: ProducerEpoch(0) };
        let partitions = [("t".to_owned(), [T0.index, T1.index].into())].into_iter().collect();
        let decided = Decided {
            shard: PartitionIndex(0),
            id: "id".into(),
            producer,
            is_commit: false,
            is_v2: false,
            partitions,
        };
        let mut sender = MarkerSender::default();
        sender.add(&f.cx, &f.image, decided, LeaderEpoch(0));
        sender.send_ready(&mut f.cx, &f.image);
        let (call, _) = f.calls().pop().unwrap();

        let results = [(T1.index, ErrorCode::NONE), (T0.index, ErrorCode::NOT_ENOUGH_REPLICAS)];
        let partitions = results.map(|(partition_index, error_code)| {
            WritableTxnMarkerPartitionResult { partition_index, error_code }
        });
        let topics = vec![WritableTxnMarkerTopicResult {
            name: "t".to_owned(),
            partitions: partitions.into(),
        }];
        let response = WriteTxnMarkersResponse {
            markers: vec![WritableTxnMarkerResult { producer_id: producer.id, topics }],
        };
        sender.on_response(&f.cx, call, Ok(response.into()));
        assert_eq!(sender.poll_written(), None);

        f.advance_ms(50);
        sender.on_timer(&f.cx, &f.image);
        sender.send_ready(&mut f.cx, &f.image);
        let Some((_, Request::WriteTxnMarkers(again))) = f.calls().pop() else {
            panic!("no marker is sent again")
        };
        assert_eq!(again.markers[0].topics[0].partition_indexes, [T0.index]);
    }
    test();
    catches(Mutation::MarkersByPosition, test);
}
