//! Tests of the components wired together. Each component has its own tests, which build no
//! `Broker`.

use super::api::connections::QueuedRequest;
use super::context::{Completion, LOCAL, Phase};
use super::fixture::{at_ms, config, corrupt_at, found_metadata_log, recovered};
use super::io::Halt;
use super::{Broker, RecoveredNode, legacy};
use crate::broker::{Effect, Input};
use klamm_log::files::EPOCH_FILE;
use klamm_log::log::Recovered;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{BrokerId, CorrelationId};
use klamm_protocol::request::Token;
use klamm_protocol::testing::panics;
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::{ApiKey, Request, RequestHeader, Response, passes};

fn start(recovered: RecoveredNode) -> Broker {
    Broker::new(config(&[]), 7, recovered)
}

fn effects(broker: &mut Broker) -> Vec<Effect> {
    std::iter::from_fn(|| broker.poll_effect()).collect()
}

#[test]
fn a_single_node_with_a_corrupt_metadata_log_halts_without_joining_the_quorum() {
    passes!("a node finds its metadata log corrupt");
    let mut broker = start(recovered(vec![found_metadata_log(Err(corrupt_at(0)))], &[]));
    let Some(Effect::Halt { why: Halt::Metadata { why } }) = broker.poll_effect() else {
        panic!("the node did not halt")
    };
    assert_eq!(why, "__cluster_metadata-0 is offline: it is corrupt at offset 0: bad checksum");
    broker.handle_input(Now { at: at_ms(1 << 30), ..Now::default() }, Input::Tick);
    assert!(broker.poll_effect().is_none() && broker.deadline().is_none());
}

#[test]
fn a_node_stopped_while_it_creates_its_metadata_log_does_not_join() {
    let mut broker = start(RecoveredNode::default());
    let [Effect::Store { ticket, op: StoreOp::Create { .. } }] = effects(&mut broker)[..] else {
        panic!("no log is created")
    };
    broker.handle_input(Now::default(), Input::Stop);
    broker.handle_input(Now::default(), Input::Stored { ticket, outcome: Ok(Stored::Done) });
    assert_eq!(broker.cx.phase(), Phase::Stopping);
    for effect in effects(&mut broker) {
        let Effect::Store { ticket, op: StoreOp::Save { .. } } = effect else {
            panic!("{effect:?}")
        };
        broker.handle_input(Now::default(), Input::Stored { ticket, outcome: Ok(Stored::Done) });
    }
    assert!(!broker.cx.status().has_caught_up());
    assert!(matches!(effects(&mut broker).last(), Some(Effect::Halt { why: Halt::Stopped })));
}

#[test]
fn log_recovery_does_not_count_towards_the_registration_timeout() {
    let mut broker = start(recovered(vec![found_metadata_log(Ok(Recovered::empty()))], &[]));
    broker.handle_input(Now { at: at_ms(600_000), ..Now::default() }, Input::Tick);
    assert_eq!(broker.cx.phase(), Phase::Joining);
    assert!(!effects(&mut broker).iter().any(|effect| matches!(effect, Effect::Halt { .. })));
}

#[test]
fn the_epoch_file_is_removed_after_a_crash_in_page_cache_mode() {
    let mut broker = start(recovered(
        vec![found_metadata_log(Ok(Recovered::empty()))],
        &[(EPOCH_FILE, b"5 PageCache\n")],
    ));
    let is_removal = |effect: &Effect| matches!(effect, Effect::Store { op: StoreOp::Remove { name, .. }, .. } if name == EPOCH_FILE);
    assert!(effects(&mut broker).iter().any(is_removal));
}

#[test]
fn the_gauges_of_a_starting_node_say_why_it_is_not_ready() {
    let gauges = start(RecoveredNode::default()).view().gauges();
    assert_eq!(gauges.unready.as_deref(), Some("the node is loading its metadata log"));
    assert_eq!((gauges.replicas.len(), gauges.cluster, gauges.dirs.len()), (0, None, 1));
    assert_eq!(gauges.connections, [("PLAINTEXT".to_owned(), 0)].into());
}

#[test]
fn periodic_tasks_are_checked_once_the_broker_runs() {
    let mut broker = start(RecoveredNode::default());
    broker.check_timers();
    broker.cx.status_mut().set_phase(Phase::Running);
    panics("offset checkpoints", || broker.check_timers());
    broker.replicas.start(&mut broker.cx, broker.metadata.image(), false);
    panics("check for lagging followers", || broker.check_timers());
    broker.alter_partition.start(&broker.cx);
    panics("retention check", || broker.check_timers());
    broker.maintenance.start(&broker.cx, broker.metadata.image());
    broker.check_timers();
}

fn respond(broker: &mut Broker, body: Request) -> Response {
    let header =
        RequestHeader::new(body.api(), *body.api().versions().end(), CorrelationId(0), None);
    let request = QueuedRequest::new(&broker.cx, header, body, Vec::new());
    broker.handle_request(Token { conn: LOCAL, seq: 0 }, request);
    let Some(Completion::Response(_, response)) = broker.cx.poll_completion() else {
        panic!("there is no response")
    };
    response
}

#[test]
fn own_requests_get_the_same_response_in_either_encoding() {
    let mut broker = start(RecoveredNode::default());
    for request in
        [Request::ReportHealth(Default::default()), Request::FetchProducerState(Default::default())]
    {
        let old =
            legacy::for_broker(&broker.cx, broker.metadata.image(), BrokerId(2), request.clone());
        let (old_api, old_response) = (old.api(), respond(&mut broker, old));
        assert!(!old_api.is_own() && old_response.api() == old_api);
        let upgraded = legacy::upgrade_response(broker.metadata.image(), old_response);
        assert_eq!(upgraded, respond(&mut broker, request));
    }
}

#[test]
fn api_versions_does_not_list_own_apis() {
    let request = ApiVersionsRequest {
        client_software_name: "test".to_owned(),
        client_software_version: "1".to_owned(),
        ..Default::default()
    };
    let Response::ApiVersions(response) =
        respond(&mut start(RecoveredNode::default()), request.into())
    else {
        panic!("the API has changed")
    };
    let listed = |api: ApiKey| response.api_keys.iter().any(|it| it.api_key == api.number());
    assert!(listed(ApiKey::Fetch));
    assert!(!ApiKey::ALL.iter().any(|api| api.is_own() && listed(*api)));
    assert!(!response.supported_features.iter().any(|it| it.name.starts_with("klamm.")));
}
