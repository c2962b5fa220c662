use crate::broker::Effect;
use crate::broker::api::connections::{Connections, QueuedRequest};
use crate::broker::context::{Completion, Phase};
use crate::broker::fixture::{Fixture, token};
use klamm_protocol::id::{ConnId, CorrelationId, ListenerId};
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::metadata::MetadataRequest;
use klamm_protocol::wire::api::produce::{ProduceRequest, ProduceResponse};
use klamm_protocol::{Request, RequestHeader};

const CONN: ConnId = ConnId(1);

struct Test {
    f: Fixture,
    connections: Connections,
}

impl Test {
    /// One connection has sent these requests, whose correlation ids count from 0.
    fn new(phase: Phase, requests: Vec<Request>) -> Self {
        let (mut f, mut connections) = (Fixture::loading().running(), Connections::default());
        f.cx.status_mut().set_phase(phase);
        connections.add(CONN, ListenerId(0), ([127, 0, 0, 1], 50_000).into());
        for (correlation, body) in (0..).map(CorrelationId).zip(requests) {
            let header =
                RequestHeader { api: body.api(), version: 0, correlation, client_id: None };
            assert!(connections.enqueue(CONN, QueuedRequest::new(&f.cx, header, body, Vec::new())));
        }
        Self { f, connections }
    }

    /// The requests whose turn has come.
    fn handled(&mut self) -> Vec<u64> {
        std::iter::from_fn(|| self.connections.next_request(&mut self.f.cx, |_, _, _| true))
            .map(|(token, _)| token.seq)
            .collect()
    }

    /// Completes a request. Returns the correlation ids that are then completed on the wire, each
    /// with whether it has a response.
    fn complete(&mut self, seq: u64, has_response: bool) -> Vec<(i32, bool)> {
        self.connections.complete(
            &mut self.f.cx,
            token(seq),
            has_response.then(|| ProduceResponse::default().into()),
        );
        self.f.take(|effect| {
            let (Effect::Reply { correlation, .. } | Effect::Done { correlation, .. }) = effect
            else {
                return None;
            };
            Some((correlation.0, matches!(effect, Effect::Reply { .. })))
        })
    }
}

fn produce() -> Request {
    ProduceRequest::default().into()
}

fn metadata() -> Request {
    MetadataRequest::default().into()
}

#[test]
fn only_produce_requests_overlap_and_responses_keep_their_order() {
    let mut t = Test::new(Phase::Running, vec![produce(), produce(), metadata(), produce()]);
    assert_eq!(t.handled(), [0, 1]);
    assert_eq!((t.complete(1, false), t.handled()), (vec![], vec![]));
    assert_eq!((t.complete(0, true), t.handled()), (vec![(0, true), (1, false)], vec![2]));
    assert_eq!((t.complete(2, true), t.handled()), (vec![(2, true)], vec![3]));
}

#[test]
fn at_most_64_produce_requests_overlap() {
    let mut t = Test::new(Phase::Running, vec![produce(); 66]);
    assert_eq!(t.handled().len(), 64);
    t.complete(0, true);
    assert_eq!(t.handled(), [64]);
}

#[test]
fn a_held_request_blocks_its_connection_until_it_is_resumed() {
    let mut t = Test::new(Phase::Running, vec![produce(), produce()]);
    assert!(
        t.connections.next_request(&mut t.f.cx, |_, _, _| false).is_none()
            && t.handled().is_empty()
    );
    t.connections.resume(CONN);
    assert_eq!(t.handled(), [0, 1]);
}

#[test]
fn a_closed_connection_gets_no_response_and_its_queue_is_dropped() {
    let mut t = Test::new(Phase::Running, vec![metadata(), metadata()]);
    assert_eq!(t.handled(), [0]);
    t.connections.remove(CONN);
    assert_eq!((t.complete(0, true), t.handled()), (vec![], vec![]));
}

#[test]
fn a_joining_broker_holds_client_requests_until_it_runs() {
    let mut t = Test::new(Phase::Joining, vec![ApiVersionsRequest::default().into(), metadata()]);
    assert_eq!(t.handled(), [0]);
    t.complete(0, true);
    assert!(t.handled().is_empty());
    t.f.cx.status_mut().set_phase(Phase::Running);
    t.connections.on_phase_changed(&t.f.cx);
    assert_eq!(t.handled(), [1]);
}

#[test]
fn a_joining_broker_disconnects_waiting_clients_only_if_another_broker_can_serve_them() {
    let mut t = Test::new(Phase::Joining, vec![metadata()]);
    t.connections.on_phase_changed(&t.f.cx);
    for (image, is_closed) in [(Default::default(), false), (t.f.image.clone(), true)] {
        t.f.advance_ms(1000);
        t.connections.on_timer(&mut t.f.cx, &image);
        assert_eq!(matches!(t.f.cx.poll_completion(), Some(Completion::Close(CONN, _))), is_closed);
    }
}
