use super::{ControllerEvent, QuorumController};
use crate::broker::fixture::{
    BROKER_EPOCH, Fixture, ME, PEER, T0, partition, registration, token, topic,
};
use crate::broker::io::Unreachable;
use crate::broker::metadata::{MetadataEvent, MetadataManager};
use klamm_metadata::controller::{Plan, Record};
use klamm_protocol::id::{ConnId, Uuid};
use klamm_protocol::wire::api::alter_partition::AlterPartitionResponse;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::api::create_topics::CreateTopicsResponse;
use klamm_protocol::{ApiKey, Response};

struct Test {
    f: Fixture,
    metadata: MetadataManager,
    controller: QuorumController,
}

impl Test {
    fn active() -> Self {
        let mut f = Fixture::loading();
        let mut test =
            Self { metadata: f.lead_metadata(), f, controller: QuorumController::default() };
        test.activate();
        test.commit();
        test
    }

    /// The active controller, to which `PEER` has just sent a heartbeat on connection 1.
    fn with_peer() -> Self {
        let mut t = Self::active();
        t.metadata.propose(&mut t.f.cx, &mut t.f.replicas, vec![registration(PEER, Uuid([2; 16]))]);
        t.heartbeat();
        t
    }

    fn activate(&mut self) {
        self.controller.activate(&mut self.f.cx, &mut self.metadata, &mut self.f.replicas);
        assert_eq!(self.controller.poll_event(), Some(ControllerEvent::Activated));
    }

    fn deactivate(&mut self) {
        self.controller.deactivate(&mut self.f.cx, &mut self.metadata);
    }

    fn request(&mut self, seq: u64, records: Vec<Record>, response: impl Into<Response>) {
        self.controller.handle(
            &mut self.f.cx,
            &mut self.metadata,
            &mut self.f.replicas,
            token(seq),
            |_| Plan { records, response },
        );
    }

    fn heartbeat(&mut self) {
        let current_metadata_offset = self.metadata.end();
        let body = BrokerHeartbeatRequest {
            broker_id: PEER,
            broker_epoch: BROKER_EPOCH,
            current_metadata_offset,
            ..Default::default()
        };
        self.controller.handle_heartbeat(
            &mut self.f.cx,
            &mut self.metadata,
            &mut self.f.replicas,
            token(0),
            &body,
        );
        self.commit();
    }

    fn commit(&mut self) {
        for event in self.f.run_metadata(&mut self.metadata) {
            if let MetadataEvent::Committed { changes, proposals, creating } = event {
                self.controller.on_committed(&mut self.f.cx, &changes, &proposals, &creating);
            }
        }
    }

    fn wait_ms(&mut self, ms: u64) {
        self.f.advance_ms(ms);
        while self.controller.deadline().is_some_and(|(at, _)| at <= self.f.cx.now()) {
            self.controller.on_timer(&mut self.f.cx, &mut self.metadata, &mut self.f.replicas);
        }
    }

    fn responses(&mut self) -> Vec<u64> {
        self.f.responses().into_iter().map(|(token, _)| token.seq).collect()
    }

    fn is_peer_fenced(&self) -> bool {
        self.metadata.planned().brokers()[&PEER].is_fenced
    }

    fn fail_probe(&mut self, why: Unreachable) {
        let (call, _) = self.f.calls().pop().expect("the broker is probed");
        self.controller.on_response(
            &mut self.f.cx,
            &mut self.metadata,
            &mut self.f.replicas,
            call,
            &Err(why),
        );
    }
}

#[test]
fn a_response_waits_for_the_commit_of_its_own_and_all_earlier_records() {
    let mut t = Test::active();
    t.request(0, vec![topic("t")], CreateTopicsResponse::default());
    t.request(1, Vec::new(), CreateTopicsResponse::default());
    assert!(t.metadata.poll_event().is_none() && t.responses().is_empty());
    t.commit();
    assert_eq!(t.responses(), [0, 1]);
}

#[test]
fn a_response_waits_for_the_local_logs_that_it_creates() {
    let mut t = Test::active();
    t.request(0, vec![topic("t"), partition(T0, &[ME], &[ME], 0)], CreateTopicsResponse::default());
    t.commit();
    assert!(t.responses().is_empty());
    t.controller.on_log_created(&mut t.f.cx, T0);
    assert_eq!(t.responses(), [0]);
}

#[test]
fn a_deposed_controller_redirects_nodes_at_once_and_lets_clients_wait_for_the_outcome() {
    let mut t = Test::active();
    t.request(0, vec![topic("t")], CreateTopicsResponse::default());
    t.request(1, Vec::new(), AlterPartitionResponse::default());
    t.deactivate();
    assert_eq!(
        t.controller.poll_event(),
        Some(ControllerEvent::Abandoned { token: token(1), api: ApiKey::AlterPartition })
    );
    assert_eq!(t.controller.poll_event(), None);
    t.commit();
    assert_eq!(t.responses(), [0]);
}

#[test]
fn the_proposals_of_each_term_time_out_ten_seconds_after_that_term() {
    let waiting_after = |t: &mut Test, seconds: u64| {
        t.wait_ms(seconds * 1000);
        t.controller.awaiting_commit.values().map(|held| held.token.seq).collect::<Vec<_>>()
    };
    let mut t = Test::active();
    t.request(0, Vec::new(), CreateTopicsResponse::default());
    t.deactivate();
    assert_eq!(waiting_after(&mut t, 8), [0]);
    t.activate();
    t.request(1, Vec::new(), CreateTopicsResponse::default());
    t.deactivate();
    assert_eq!(waiting_after(&mut t, 3), [1]);
    assert_eq!(waiting_after(&mut t, 6), [1]);
    assert!(waiting_after(&mut t, 1).is_empty());
}

#[test]
fn a_broker_is_fenced_one_session_timeout_after_its_last_heartbeat() {
    let mut t = Test::with_peer();
    t.wait_ms(8000);
    t.heartbeat();
    t.wait_ms(8999);
    assert!(!t.is_peer_fenced());
    t.wait_ms(2);
    assert!(t.is_peer_fenced());
}

#[test]
fn a_disconnected_broker_is_fenced_as_soon_as_it_refuses_a_probe() {
    let mut t = Test::with_peer();
    t.controller.on_connection_closed(&mut t.f.cx, t.metadata.image(), ConnId(1));
    t.fail_probe(Unreachable::Lost);
    assert!(!t.is_peer_fenced());
    t.wait_ms(20);
    t.fail_probe(Unreachable::Refused);
    assert!(t.is_peer_fenced());
}

#[test]
fn no_broker_is_fenced_while_the_metadata_log_is_stalled() {
    let mut t = Test::with_peer();
    t.request(1, vec![topic("t")], CreateTopicsResponse::default());
    for _ in 0..10 {
        t.f.stall();
        t.controller.on_health_checked(&t.f.cx);
        t.wait_ms(0);
    }
    assert!(t.metadata.planned().is_active(PEER));
    t.commit();
    t.wait_ms(9_000);
    assert!(!t.metadata.planned().is_active(PEER));
}
