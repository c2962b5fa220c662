//! What the recorded answers of Kafka in `jepsen/system/authorization` cannot show: ACLs and quotas
//! over time, limits, and nodes of an older release.

use crate::answer;
use crate::bench::{Bench, CLIENT, NODE};
use klamm_core::broker::{Input, Report, SecurityEvent};
use klamm_metadata::controller::features::SUPPORTED;
use klamm_metadata::security::acl::{Operation, Permission, ResourceType};
use klamm_metadata::security::{AUTHORIZER, STANDARD_AUTHORIZER, SUPER_USERS, quota};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{BrokerId, ConnId, CorrelationId, Uuid};
use klamm_protocol::wire::api::alter_client_quotas::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use klamm_protocol::wire::api::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig,
};
use klamm_protocol::wire::api::broker_registration::{
    BrokerRegistrationRequest, Feature, Listener,
};
use klamm_protocol::wire::api::consumer_group_describe::ConsumerGroupDescribeRequest;
use klamm_protocol::wire::api::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use klamm_protocol::wire::api::create_acls::{AclCreation, CreateAclsRequest};
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::wire::value::Float64;
use klamm_protocol::{Request, Response, encode_response};
use std::time::Duration;

const ANN: ConnId = ConnId(77);

/// A broker with the topic `t`. `CLIENT` is a super user, and `ANN` is not.
fn secured() -> Bench {
    let fixed = [(AUTHORIZER, STANDARD_AUTHORIZER), (SUPER_USERS, "User:ANONYMOUS")];
    let mut bench = Bench::in_cluster(&fixed, |config| config.has_dynamic_security = true);
    assert_eq!(create_topic(&mut bench, CLIENT, "t", 1), E::NONE);
    bench.open_as(ANN, Some("ann"));
    bench
}

fn create_topic(bench: &mut Bench, conn: ConnId, name: &str, num_partitions: i32) -> E {
    let topics = vec![CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor: 1,
        ..Default::default()
    }];
    answer!(
        CreateTopics,
        bench.ask_by(conn, 7, CreateTopicsRequest { topics, ..Default::default() })
    )
    .topics[0]
        .error_code
}

/// The first error in the response.
fn alter(bench: &mut Bench, request: impl Into<Request>) -> E {
    encode_response(CorrelationId(0), 1, &bench.ask(1, request))
        .errors
        .first()
        .copied()
        .unwrap_or(E::NONE)
}

fn acl(topic: &str, operation: Operation, permission: Permission) -> AclCreation {
    AclCreation {
        resource_type: ResourceType::TOPIC.0,
        resource_name: topic.to_owned(),
        principal: "User:ann".to_owned(),
        host: "*".to_owned(),
        operation: operation.0,
        permission_type: permission.0,
        ..Default::default()
    }
}

fn add(bench: &mut Bench, acl: AclCreation) -> E {
    alter(bench, CreateAclsRequest { creations: vec![acl] })
}

fn set_quota(bench: &mut Bench, key: &str, value: f64) {
    let entity = vec![EntityData {
        entity_type: quota::USER.to_owned(),
        entity_name: Some("ann".to_owned()),
    }];
    let ops = vec![OpData { key: key.to_owned(), value: Float64::new(value), remove: false }];
    assert_eq!(
        alter(
            bench,
            AlterClientQuotasRequest {
                entries: vec![EntryData { entity, ops }],
                validate_only: false
            }
        ),
        E::NONE
    );
}

fn fetch(max_wait_ms: i32) -> FetchRequest {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "t".to_owned(), partitions, ..Default::default() }];
    FetchRequest { max_wait_ms, min_bytes: 1, max_bytes: 1 << 20, topics, ..Default::default() }
}

/// The error of a fetch's only partition, and the bytes of its records.
fn fetched(response: Response) -> (E, usize) {
    let data = answer!(Fetch, response).responses.remove(0).partitions.remove(0);
    (data.error_code, data.records.map_or(0, |records| records.len()))
}

#[test]
fn a_waiting_fetch_gets_no_records_after_its_permission_is_revoked() {
    let mut bench = secured();
    assert_eq!(add(&mut bench, acl("t", Operation::READ, Permission::ALLOW)), E::NONE);
    let waiting = bench.send(ANN, 12, fetch(60_000));
    assert_eq!(add(&mut bench, acl("t", Operation::READ, Permission::DENY)), E::NONE);
    assert_eq!(bench.produce("t", 0, 1), E::NONE);
    assert_eq!(bench.answer(waiting).map(fetched), Some((E::TOPIC_AUTHORIZATION_FAILED, 0)));
}

#[test]
fn a_client_that_ignores_throttle_times_gets_its_byte_rate() {
    let mut bench = secured();
    assert_eq!(
        (add(&mut bench, acl("t", Operation::READ, Permission::ALLOW)), bench.produce("t", 0, 10)),
        (E::NONE, E::NONE)
    );
    set_quota(&mut bench, quota::CONSUMER_BYTE_RATE, 1000.0);
    let (mut bytes, mut call) = (0, bench.send(ANN, 12, fetch(0)));
    for _ in 0..3000 {
        bench.jump(Duration::from_millis(10));
        if let Some(response) = bench.answer(call) {
            (bytes, call) = (bytes + fetched(response).1, bench.send(ANN, 12, fetch(0)));
        }
    }
    assert!(
        (30_000..=31_500).contains(&bytes),
        "{bytes} bytes in 30 s, after a burst of one second"
    );
}

/// Opens another connection of ann.
fn reconnect(bench: &mut Bench, number: u64) -> ConnId {
    let conn = ConnId(100 + number);
    bench.open_as(conn, Some("ann"));
    conn
}

#[test]
fn new_and_waiting_connections_share_the_consumer_quota() {
    let mut bench = secured();
    assert_eq!(add(&mut bench, acl("t", Operation::READ, Permission::ALLOW)), E::NONE);
    set_quota(&mut bench, quota::CONSUMER_BYTE_RATE, 100.0);
    let mut sent = Vec::new();
    for number in 0..6 {
        if number == 3 {
            assert_eq!(bench.produce("t", 0, 50), E::NONE);
        }
        let conn = reconnect(&mut bench, number);
        sent.push(bench.send(conn, 12, fetch(60_000)));
    }
    let responses =
        sent.into_iter().map(|sent| answer!(Fetch, bench.answer(sent).expect("a response")));
    let outcomes: Vec<_> =
        responses.map(|it| (it.throttle_time_ms > 0, fetched(it.into()).1 > 0)).collect();
    assert_eq!(
        (outcomes[0], &outcomes[1..]),
        ((false, true), &[(true, false); 5][..]),
        "(is throttled, has records)"
    );
    bench.jump(Duration::from_secs(5));
    assert!(fetched(bench.ask_by(ANN, 12, fetch(0))).1 > 0, "withheld records are not charged");
}

#[test]
fn no_consumer_is_starved_by_others_with_the_same_quota() {
    let mut bench = secured();
    assert_eq!(
        (add(&mut bench, acl("t", Operation::READ, Permission::ALLOW)), bench.produce("t", 0, 10)),
        (E::NONE, E::NONE)
    );
    set_quota(&mut bench, quota::CONSUMER_BYTE_RATE, 500.0);
    let mut consumers = [0, 1, 2]
        .map(|number| reconnect(&mut bench, number))
        .map(|conn| (conn, bench.send(conn, 12, fetch(0)), 0));
    for _ in 0..300 {
        bench.advance(Duration::from_millis(100));
        for (conn, sent, served) in &mut consumers {
            while let Some(response) = bench.answer(*sent) {
                *served += usize::from(fetched(response).1 > 0);
                *sent = bench.send(*conn, 12, fetch(0));
            }
        }
    }
    assert!(consumers.iter().all(|(.., served)| *served >= 15), "{consumers:?}");
}

#[test]
fn a_new_connection_waits_for_the_throttle_time_of_its_client() {
    for key in [quota::PRODUCER_BYTE_RATE, quota::REQUEST_PERCENTAGE] {
        let mut bench = secured();
        assert_eq!(add(&mut bench, acl("t", Operation::WRITE, Permission::ALLOW)), E::NONE);
        set_quota(&mut bench, key, 20.0);
        bench.send_records(ANN, 1, 1000, &[1]);
        bench.input(Input::Report(Report::RequestTime {
            conn: ANN,
            took: Duration::from_millis(700),
        }));
        let conn = reconnect(&mut bench, 0);
        let sent = bench.send_records(conn, 1, 1000, &[1]);
        bench.settle();
        bench.advance(Duration::from_secs(2));
        assert!(bench.answer(sent).is_none(), "{key}");
        bench.advance(Duration::from_secs(1));
        assert_eq!(
            answer!(Produce, bench.answer(sent).expect(key)).responses[0].partition_responses[0]
                .error_code,
            E::NONE
        );
    }
}

#[test]
fn a_regular_expression_matches_only_the_topics_that_the_member_may_describe() {
    let mut bench = secured();
    assert_eq!(create_topic(&mut bench, CLIENT, "t-secret", 1), E::NONE);
    bench.ask(3, FindCoordinatorRequest { key: "g".to_owned(), ..Default::default() });
    add(
        &mut bench,
        AclCreation {
            resource_type: ResourceType::GROUP.0,
            ..acl("g", Operation::READ, Permission::ALLOW)
        },
    );
    let heartbeat = |bench: &mut Bench, member: &str, member_epoch| {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: "g".to_owned(),
            member_id: member.to_owned(),
            member_epoch,
            rebalance_timeout_ms: 1000,
            subscribed_topic_regex: Some("t.*".to_owned()),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        answer!(ConsumerGroupHeartbeat, bench.ask_by(ANN, 1, request)).member_epoch
    };
    let mut epoch = 0;
    for (topic, permission, assigned) in [
        ("t", Permission::ALLOW, 1),
        ("t-secret", Permission::ALLOW, 2),
        ("t", Permission::DENY, 1),
    ] {
        assert_eq!(add(&mut bench, acl(topic, Operation::DESCRIBE, permission)), E::NONE);
        epoch = (0..2).fold(epoch, |epoch, _| heartbeat(&mut bench, "m", epoch));
        let describe =
            ConsumerGroupDescribeRequest { group_ids: vec!["g".to_owned()], ..Default::default() };
        let group = answer!(ConsumerGroupDescribe, bench.ask_by(ANN, 0, describe)).groups.remove(0);
        assert_eq!(group.error_code, E::NONE);
        assert_eq!(group.members[0].assignment.topic_partitions.len(), assigned);
        // A timer removes this member, without any principal. The next change of the ACLs must
        // still be noticed.
        heartbeat(&mut bench, "silent", 0);
        for _ in 0..2 {
            bench.advance(Duration::from_secs(30));
            epoch = heartbeat(&mut bench, "m", epoch);
        }
    }
}

#[test]
fn partitions_are_created_at_the_mutation_rate() {
    let mut bench = secured();
    assert_eq!(add(&mut bench, acl("*", Operation::CREATE, Permission::ALLOW)), E::NONE);
    set_quota(&mut bench, quota::CONTROLLER_MUTATION_RATE, 1.0);
    assert_eq!(create_topic(&mut bench, ANN, "burst", 15), E::NONE);
    // The first connection is throttled.
    let other = ConnId(78);
    bench.open_as(other, Some("ann"));
    assert_eq!(create_topic(&mut bench, other, "next", 1), E::THROTTLING_QUOTA_EXCEEDED);
    bench.jump(Duration::from_secs(5));
    assert_eq!(create_topic(&mut bench, other, "next", 1), E::NONE);
}

#[test]
fn the_audit_log_is_limited_and_counts_what_it_leaves_out() {
    let mut bench = secured();
    (0..150).for_each(|_| {
        assert_eq!(fetched(bench.ask_by(ANN, 12, fetch(0))).0, E::TOPIC_AUTHORIZATION_FAILED)
    });
    bench.jump(Duration::from_secs(1));
    let events = bench.security;
    assert!(
        matches!(&events[0], SecurityEvent::Denied { identity, api: "Fetch", name, .. } if identity.name() == "ann" && name == "t")
    );
    assert!(
        matches!(events[100..], [SecurityEvent::Suppressed { count: 50 }]),
        "{:?}",
        events.last()
    );
}

#[test]
fn a_request_with_too_many_acls_creates_none() {
    let mut bench = secured();
    let creations = (0..300)
        .map(|number| acl(&format!("{number:032000}"), Operation::READ, Permission::ALLOW))
        .collect();
    assert_eq!(alter(&mut bench, CreateAclsRequest { creations }), E::POLICY_VIOLATION);
    assert_eq!(bench.broker.view().image().security().acls().iter().len(), 0);
}

#[test]
fn no_acl_is_written_while_a_node_could_not_read_it() {
    let mut bench = secured();
    let feature = |&(name, min_supported_version, max_supported_version): &(&str, i16, i16)| {
        Feature { name: name.to_owned(), min_supported_version, max_supported_version }
    };
    let older = BrokerRegistrationRequest {
        broker_id: BrokerId(2),
        cluster_id: "the-cluster".to_owned(),
        listeners: vec![Listener {
            name: "PLAINTEXT".to_owned(),
            host: "other".to_owned(),
            port: 9092,
            security_protocol: 0,
        }],
        features: SUPPORTED.iter().map(feature).collect(),
        log_dirs: vec![Uuid([20; 16])],
        ..Default::default()
    };
    assert_eq!(answer!(BrokerRegistration, bench.ask_by(NODE, 4, older)).error_code, E::NONE);
    assert_eq!(
        add(&mut bench, acl("t", Operation::READ, Permission::ALLOW)),
        E::UNSUPPORTED_VERSION
    );
    assert_eq!(
        set_trust_store(&mut bench, CLIENT, "1", Ok(())),
        (true, E::INVALID_REQUEST),
        "nor a TLS config"
    );
}

/// Returns whether the driver was asked for its `verdict`, and the error code.
fn set_trust_store(
    bench: &mut Bench,
    conn: ConnId,
    broker: &str,
    verdict: Result<(), String>,
) -> (bool, E) {
    let configs = vec![AlterableConfig {
        name: "listener.name.l.ssl.truststore.location".to_owned(),
        value: Some("ca.pem".to_owned()),
    }];
    let resources =
        vec![AlterConfigsResource { resource_type: 4, resource_name: broker.to_owned(), configs }];
    let (sent, now) =
        (bench.send(conn, 2, AlterConfigsRequest { resources, validate_only: false }), bench.now());
    let was_asked = bench
        .security
        .drain(..)
        .any(|event| matches!(event, SecurityEvent::ValidateConfigs { .. }));
    bench.broker.handle_input(now, Input::ConfigsValidated { conn, outcome: verdict });
    bench.jump(Duration::ZERO);
    (
        was_asked,
        answer!(AlterConfigs, bench.answer(sent).expect("a response")).responses[0].error_code,
    )
}

#[test]
fn a_tls_config_is_stored_only_after_its_node_has_validated_it() {
    let mut bench = secured();
    let before = bench.broker.view().applied();
    assert_eq!(
        set_trust_store(&mut bench, ANN, "1", Ok(())),
        (false, E::CLUSTER_AUTHORIZATION_FAILED)
    );
    for other in ["2", "01"] {
        assert_eq!(set_trust_store(&mut bench, CLIENT, other, Ok(())), (false, E::INVALID_REQUEST));
    }
    assert_eq!(
        set_trust_store(&mut bench, NODE, "1", Err("unreadable".to_owned())),
        (true, E::INVALID_REQUEST)
    );
    assert_eq!(bench.broker.view().applied(), before);
    assert_eq!(set_trust_store(&mut bench, CLIENT, "1", Ok(())), (true, E::NONE));
    assert!(bench.broker.view().applied() > before);
}
