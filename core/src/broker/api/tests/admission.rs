use crate::broker::RecoveredNode;
use crate::broker::api::Origin;
use crate::broker::api::admission::{Admission, Ruling};
use crate::broker::api::authentication::Sender;
use crate::broker::api::connections::QueuedRequest;
use crate::broker::context::LOCAL;
use crate::broker::fixture::{Fixture, config, token};
use klamm_metadata::security::{AUTHORIZER, Identity, STANDARD_AUTHORIZER};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CorrelationId, ListenerId};
use klamm_protocol::request::Token;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::klamm::{
    DescribeCompactionResponse, FetchProducerStateResponse, ReportHealthResponse,
    ReportLogEndsResponse, ResumeDeadLettersResponse,
};
use klamm_protocol::wire::api::metadata::MetadataRequest;
use klamm_protocol::{Request, RequestHeader, Response};

fn client() -> Origin {
    Origin { token: token(0), version: 0, listener: Some(ListenerId(0)) }
}

fn this_node() -> Origin {
    Origin { token: Token { conn: LOCAL, seq: 0 }, version: 0, listener: None }
}

fn ruling(is_active_controller: bool, origin: Origin, request: impl Into<Request>) -> Ruling {
    ruling_in(Fixture::loading(), is_active_controller, origin, request)
}

fn ruling_in(
    mut f: Fixture,
    is_active_controller: bool,
    origin: Origin,
    request: impl Into<Request>,
) -> Ruling {
    let mut metadata = f.lead_metadata();
    if is_active_controller {
        metadata.activate(&mut f.cx, &mut f.replicas);
    }
    let body = request.into();
    let header = RequestHeader {
        api: body.api(),
        version: origin.version,
        correlation: CorrelationId(0),
        client_id: None,
    };
    let mut request = QueuedRequest::new(&f.cx, header, body, Vec::new());
    let sender = if origin.listener.is_some() {
        Sender::Client(Identity::anonymous([127, 0, 0, 1].into()))
    } else {
        Sender::ThisNode
    };
    Admission::default().check(&mut f.cx, &metadata, origin, &sender, &mut request)
}

fn create_topic(configs: usize, value_bytes: usize) -> CreateTopicsRequest {
    let configs =
        vec![
            CreatableTopicConfig { name: "k".to_owned(), value: Some("v".repeat(value_bytes)) };
            configs
        ];
    CreateTopicsRequest {
        topics: vec![CreatableTopic { name: "t".to_owned(), configs, ..Default::default() }],
        ..Default::default()
    }
}

#[test]
fn a_client_listener_does_not_serve_the_apis_between_nodes() {
    assert!(matches!(
        ruling(true, client(), BrokerHeartbeatRequest::default()),
        Ruling::Disconnect(_)
    ));
    assert!(matches!(ruling(true, this_node(), BrokerHeartbeatRequest::default()), Ruling::Handle));
}

#[test]
fn a_node_that_is_not_the_active_controller_forwards_clients_and_rejects_nodes() {
    assert!(matches!(ruling(false, client(), MetadataRequest::default()), Ruling::Handle));
    assert!(matches!(ruling(false, client(), create_topic(0, 0)), Ruling::Forward));
    let Ruling::Reject(response) = ruling(false, this_node(), BrokerHeartbeatRequest::default())
    else {
        panic!("it was not rejected")
    };
    assert!(
        matches!(*response, Response::BrokerHeartbeat(body) if body.error_code == ErrorCode::NOT_CONTROLLER)
    );
}

#[test]
fn own_apis_are_denied_to_a_client_without_cluster_action() {
    let error_code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
    let cases: [(u16, Request, Response); 5] = [
        (
            1,
            Request::ReportHealth(Default::default()),
            ReportHealthResponse { error_code, ..Default::default() }.into(),
        ),
        (
            1,
            Request::ReportLogEnds(Default::default()),
            ReportLogEndsResponse { error_code }.into(),
        ),
        (
            0,
            Request::DescribeCompaction(Default::default()),
            DescribeCompactionResponse { error_code, ..Default::default() }.into(),
        ),
        (
            0,
            Request::FetchProducerState(Default::default()),
            FetchProducerStateResponse { error_code, ..Default::default() }.into(),
        ),
        (
            0,
            Request::ResumeDeadLetters(Default::default()),
            ResumeDeadLettersResponse { error_code }.into(),
        ),
    ];
    for (listener, request, denial) in cases {
        let mut config = config(&[(AUTHORIZER, STANDARD_AUTHORIZER)]);
        config.broker.controllers = config.broker.endpoints.clone();
        let f = Fixture::new(config, RecoveredNode::default());
        let origin = Origin { listener: Some(ListenerId(listener)), ..client() };
        let ruling = ruling_in(f, true, origin, request);
        assert!(matches!(&ruling, Ruling::Reject(response) if **response == denial), "{ruling:?}");
    }
}

#[test]
fn too_many_or_too_large_configs_are_a_policy_violation() {
    assert!(matches!(ruling(true, client(), create_topic(10_000, 1)), Ruling::Handle));
    for request in [create_topic(10_001, 1), create_topic(1024, 32 << 10)] {
        let Ruling::Reject(response) = ruling(true, client(), request) else {
            panic!("it was not rejected")
        };
        assert!(
            matches!(*response, Response::CreateTopics(body) if body.topics[0].error_code == ErrorCode::POLICY_VIOLATION)
        );
    }
}
