use crate::broker::api::Origin;
use crate::broker::api::fetch::FetchHandler;
use crate::broker::api::throttling::Throttling;
use crate::broker::fixture::{Fixture, ME, T0, TOPIC, at_ms, batch, token};
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaEvent;
use klamm_protocol::Response;
use klamm_protocol::id::{ConnId, ListenerId, Offset};
use klamm_protocol::testing::panics;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};

struct Test {
    f: Fixture,
    metadata: MetadataManager,
    handler: FetchHandler,
}

impl Test {
    /// A consumer waits up to 500 ms for the first record of `t-0`.
    fn waiting() -> Self {
        let mut f = Fixture::hosting(&[ME], &[ME]);
        let (mut metadata, mut handler) = (f.open_metadata(), FetchHandler::new(&f.cx));
        let partitions = vec![FetchPartition { partition_max_bytes: 1000, ..Default::default() }];
        let topics = vec![FetchTopic { topic_id: TOPIC, partitions, ..Default::default() }];
        let request = FetchRequest { max_wait_ms: 500, min_bytes: 1, topics, ..Default::default() };
        let origin = Origin { token: token(0), version: 13, listener: Some(ListenerId(0)) };
        handler.handle(
            &mut f.cx,
            &mut metadata,
            &mut f.replicas,
            &Throttling::default(),
            (origin, None),
            request,
        );
        Self { f, metadata, handler }
    }

    fn commit_record(&mut self) {
        self.f.replicas.append(&mut self.f.cx, T0, &batch(0, 0)).unwrap();
        self.f.flush();
    }

    fn check(&self) {
        self.handler.check(&self.f.cx, &self.metadata, &self.f.replicas);
    }

    /// Delivers the replicas' events, and returns the response that follows, if any.
    fn response(&mut self) -> Option<PartitionData> {
        for event in self.f.events() {
            if let ReplicaEvent::FetchWoken(token) = event {
                self.handler.wake(token);
            }
        }
        while self.handler.resume_next(
            &mut self.f.cx,
            &self.metadata,
            &mut self.f.replicas,
            &Throttling::default(),
        ) {}
        let (_, Response::Fetch(mut response)) = self.f.responses().pop()? else {
            panic!("not a fetch response")
        };
        response.responses[0].partitions.pop()
    }
}

#[test]
fn a_follower_waits_for_a_compaction_that_removes_tombstones_ahead_of_it() {
    use crate::broker::fixture::PEER;
    let mut f = Fixture::hosting(&[ME, PEER], &[ME]);
    let mut t = Test { metadata: f.open_metadata(), handler: FetchHandler::new(&f.cx), f };
    t.commit_record();
    t.f.replicas.begin_compaction(&mut t.f.cx, T0, Offset(1), false);
    let partitions = vec![FetchPartition { partition_max_bytes: 1000, ..Default::default() }];
    let topics = vec![FetchTopic { topic_id: TOPIC, partitions, ..Default::default() }];
    let request = FetchRequest {
        replica_id: PEER,
        max_wait_ms: 500,
        min_bytes: 1,
        topics,
        ..Default::default()
    };
    let origin = Origin { token: token(0), version: 13, listener: Some(ListenerId(0)) };
    t.handler.handle(
        &mut t.f.cx,
        &mut t.metadata,
        &mut t.f.replicas,
        &Throttling::default(),
        (origin, None),
        request,
    );
    assert_eq!(t.response(), None);
    t.f.replicas.end_compaction(&mut t.f.cx, &t.f.image);
    assert!(t.response().unwrap().records.is_some_and(|records| !records.is_empty()));
}

#[test]
fn a_delayed_fetch_completes_empty_after_its_maximum_wait() {
    let mut t = Test::waiting();
    assert_eq!((t.response(), t.handler.deadline().map(|(at, _)| at)), (None, Some(at_ms(500))));
    t.f.advance_ms(500);
    t.handler.on_timer(&t.f.cx);
    assert!(t.response().unwrap().records.is_none_or(|records| records.is_empty()));
}

#[test]
fn a_delayed_fetch_must_complete_when_a_record_is_committed() {
    let mut t = Test::waiting();
    t.check();
    t.commit_record();
    panics("a fetch waits for records that t-0 already has", || t.check());
    let data = t.response().unwrap();
    assert_eq!(
        (data.high_watermark, data.records.unwrap().is_empty(), t.handler.deadline()),
        (Offset(1), false, None)
    );
    t.check();
}

#[test]
fn closing_the_connection_drops_its_delayed_fetch() {
    let mut t = Test::waiting();
    t.handler.on_closed(&mut t.f.replicas, ConnId(1));
    assert!(t.f.replicas.leader(T0).unwrap().fetches.is_empty());
    t.commit_record();
    assert_eq!((t.response(), t.handler.deadline()), (None, None));
}
