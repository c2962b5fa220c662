//! Nodes whose files disagree on a setting that deletes or admits.

use crate::answer;
use crate::trio::Trio;
use klamm_metadata::security::acl::{Operation, Permission, ResourceType};
use klamm_metadata::security::{
    ALLOW_EVERYONE, AUTHORIZER, MISSING_AUTHORIZER, STANDARD_AUTHORIZER, SUPER_USERS,
};
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::create_acls::{AclCreation, CreateAclsRequest};
use klamm_protocol::wire::api::delete_topics::DeleteTopicsRequest;
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use klamm_protocol::wire::api::describe_log_dirs::DescribeLogDirsRequest;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::wire::api::unregister_broker::UnregisterBrokerRequest;
use std::time::Duration;

const NODES: [i32; 3] = [1, 2, 3];
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const OFTEN: (&str, &str) = ("log.retention.check.interval.ms", "1000");
const YEAR: [(&str, &str); 2] = [OFTEN, ("log.retention.hours", "8760")];
const SECOND: [(&str, &str); 2] = [OFTEN, ("log.retention.ms", "1000")];
const ENABLED: (&str, &str) = (AUTHORIZER, STANDARD_AUTHORIZER);
const SECURED: [(&str, &str); 2] = [ENABLED, (SUPER_USERS, "User:ANONYMOUS;User:admin")];

/// The topic `t` has a replica on each node, and three records.
fn with_records(fixed: &[(&str, &str)]) -> Trio {
    let mut trio = Trio::new(fixed);
    trio.create("t", 3, &[]);
    assert_eq!(trio.produce("t", 3, -1), E::NONE);
    trio
}

fn log_start(trio: &mut Trio) -> i64 {
    trio.advance(Duration::from_secs(30));
    trio.ends(trio.leader("t"), "t")[0]
}

fn describe(resource_type: i8, name: &str, key: &str) -> DescribeConfigsRequest {
    let configuration_keys = Some(vec![key.to_owned()]);
    let resources = vec![DescribeConfigsResource {
        resource_type,
        resource_name: name.to_owned(),
        configuration_keys,
    }];
    DescribeConfigsRequest { resources, ..Default::default() }
}

fn described(trio: &mut Trio, node: i32, request: DescribeConfigsRequest) -> String {
    answer!(DescribeConfigs, trio.ask(node, 4, request)).results[0].configs[0]
        .value
        .clone()
        .unwrap_or_default()
}

/// What `klamm cluster health` prints as warnings.
fn warnings(trio: &mut Trio, node: i32) -> String {
    let request = DescribeLogDirsRequest { klamm_wants_health: true, ..Default::default() };
    let response = answer!(DescribeLogDirs, trio.ask(node, 4, request));
    assert_eq!(response.error_code, E::NONE);
    response
        .klamm_alerts
        .into_iter()
        .filter(|alert| !alert.is_error)
        .map(|alert| alert.message)
        .collect()
}

fn set_retention(trio: &mut Trio, broker: &str) {
    let configs = vec![AlterableConfig {
        name: "log.retention.ms".to_owned(),
        config_operation: 0,
        value: Some("1000".to_owned()),
    }];
    let resources = vec![AlterConfigsResource {
        resource_type: BROKER,
        resource_name: broker.to_owned(),
        configs,
    }];
    let response = trio.ask(
        broker.parse().unwrap_or(1),
        1,
        IncrementalAlterConfigsRequest { resources, validate_only: false },
    );
    assert_eq!(answer!(IncrementalAlterConfigs, response).responses[0].error_code, E::NONE);
}

fn may_describe(trio: &mut Trio, node: i32, user: &str) -> bool {
    trio.reconnect_as(2, node, user);
    let sent = trio.send_by(2, node, 4, describe(TOPIC, "t", "retention.ms"), Vec::new());
    answer!(DescribeConfigs, trio.answer(sent).expect("a response")).results[0].error_code
        == E::NONE
}

fn add_acl(trio: &mut Trio) -> E {
    let acl = AclCreation {
        resource_type: ResourceType::TOPIC.0,
        resource_name: "other".to_owned(),
        principal: "User:bob".to_owned(),
        host: "*".to_owned(),
        operation: Operation::READ.0,
        permission_type: Permission::ALLOW.0,
        ..Default::default()
    };
    let node = active_controller(trio);
    let code = answer!(CreateAcls, trio.ask(node, 2, CreateAclsRequest { creations: vec![acl] }))
        .results[0]
        .error_code;
    trio.advance(Duration::from_secs(5));
    code
}

fn active_controller(trio: &Trio) -> i32 {
    NODES
        .into_iter()
        .find(|node| trio.is_up(*node) && trio.broker(*node).view().quorum_led().is_some())
        .expect("a controller")
}

#[test]
fn a_shorter_retention_applies_only_when_the_last_broker_has_it_or_is_unregistered() {
    let mut trio = with_records(&YEAR);
    trio.restart_with(1, &SECOND);
    trio.restart_with(2, &SECOND);
    trio.kill(3);
    assert_eq!(log_start(&mut trio), 0, "a broker counts while it is down");
    let expected = "log.retention.ms is `1000` on node 1, node 2 but `31536000000` on node 3, so \
                    `31536000000` applies";
    assert!(warnings(&mut trio, 1).contains(expected), "{}", warnings(&mut trio, 1));
    let response = trio.ask(1, 0, UnregisterBrokerRequest { broker_id: BrokerId(3) });
    assert_eq!(answer!(UnregisterBroker, response).error_code, E::NONE);
    assert_eq!((log_start(&mut trio), warnings(&mut trio, 1)), (3, String::new()));
}

#[test]
fn a_broker_stays_registered_while_only_it_sets_a_longer_retention_than_the_default() {
    let mut trio = with_records(&YEAR);
    trio.restart_with(1, &[OFTEN]);
    trio.restart_with(2, &[OFTEN]);
    trio.kill(3);
    trio.advance(Duration::from_secs(30));
    let unregister = |trio: &mut Trio| {
        answer!(
            UnregisterBroker,
            trio.ask(1, 0, UnregisterBrokerRequest { broker_id: BrokerId(3) })
        )
    };
    let refusal = unregister(&mut trio);
    assert_eq!(refusal.error_code, E::POLICY_VIOLATION);
    assert!(
        refusal
            .error_message
            .is_some_and(|message| message.starts_with("Only broker 3 sets log.retention.ms,"))
    );
    set_retention(&mut trio, "");
    assert_eq!(unregister(&mut trio).error_code, E::NONE);
}

#[test]
fn a_file_without_a_line_changes_no_topic_config_until_all_files_lack_it() {
    let settings = [
        ("log.retention.hours", "8760", "retention.ms", "31536000000"),
        ("log.cleanup.policy", "compact", "cleanup.policy", ""),
        ("log.cleaner.delete.retention.ms", "999999999", "delete.retention.ms", "999999999"),
        ("log.cleaner.min.compaction.lag.ms", "5000", "min.compaction.lag.ms", "5000"),
        ("log.local.retention.bytes", "-1", "local.retention.bytes", "-1"),
    ];
    let mut trio = Trio::new(&settings.map(|(key, value, ..)| (key, value)));
    trio.create("t", 3, &[]);
    trio.restart_with(2, &[]);
    for (.., key, applied) in settings {
        assert_eq!(described(&mut trio, 2, describe(TOPIC, "t", key)), applied, "{key}");
    }
    assert_eq!(
        described(&mut trio, 2, describe(BROKER, "2", "log.cleanup.policy")),
        "delete",
        "a broker shows its own file"
    );
    assert!(warnings(&mut trio, 1).contains("`604800000` on node 2"));
    trio.restart_with(1, &[]);
    trio.restart_with(3, &[]);
    assert_eq!(
        (described(&mut trio, 2, describe(TOPIC, "t", "retention.ms")), warnings(&mut trio, 1)),
        ("604800000".into(), "".into())
    );
}

#[test]
fn a_dynamic_retention_deletes_only_if_it_applies_to_all_brokers() {
    let mut trio = with_records(&YEAR);
    let leader = trio.leader("t");
    set_retention(&mut trio, &leader.to_string());
    assert_eq!(log_start(&mut trio), 0);
    assert!(warnings(&mut trio, 1).contains(&format!("`1000` on node {leader} ")));
    set_retention(&mut trio, "");
    assert_eq!((log_start(&mut trio), warnings(&mut trio, 1)), (3, String::new()));
}

#[test]
fn a_controller_deletes_no_topic_and_elects_no_unclean_leader_that_another_node_forbids() {
    let mut trio = with_records(&[("delete.topic.enable", "false")]);
    for node in [1, 2] {
        trio.restart_with(node, &[("unclean.leader.election.enable", "true")]);
    }
    trio.kill(3);
    trio.advance(Duration::from_secs(20));
    let response = trio.ask(
        1,
        5,
        DeleteTopicsRequest {
            topic_names: vec!["t".to_owned()],
            timeout_ms: 1000,
            ..Default::default()
        },
    );
    assert_eq!(answer!(DeleteTopics, response).responses[0].error_code, E::TOPIC_DELETION_DISABLED);
    assert_eq!(
        described(&mut trio, 1, describe(TOPIC, "t", "unclean.leader.election.enable")),
        "false"
    );
}

#[test]
fn a_node_without_an_authorizer_enforces_the_others_until_there_are_acls_and_then_stops() {
    let mut trio = with_records(&SECURED);
    let node =
        NODES.into_iter().find(|node| *node != active_controller(&trio)).expect("three nodes");
    trio.restart_with(node, &[]);
    assert_eq!(
        (may_describe(&mut trio, node, "ann"), may_describe(&mut trio, node, "admin")),
        (false, true)
    );
    assert!(
        warnings(&mut trio, node)
            .contains(&format!("authorizer.class.name is `not set` on node {node} "))
    );
    assert_eq!(add_acl(&mut trio), E::NONE);
    assert!(!trio.is_up(node) && trio.notes.contains(&(node, MISSING_AUTHORIZER.to_owned())));
    trio.restart_with(node, &[]);
    assert!(!trio.is_up(node), "it does not start either");
    trio.restart_with(node, &SECURED);
    assert_eq!((trio.isr("t").len(), warnings(&mut trio, node)), (3, String::new()));
}

#[test]
fn access_widens_only_when_all_nodes_agree() {
    for wider in [
        [ENABLED, (SUPER_USERS, "User:ANONYMOUS;User:admin;User:ann"), OFTEN],
        [ENABLED, SECURED[1], (ALLOW_EVERYONE, "true")],
    ] {
        let mut trio = with_records(&SECURED);
        for node in NODES {
            assert!(!may_describe(&mut trio, 1, "ann"), "before the restart of node {node}");
            trio.restart_with(node, &wider);
        }
        assert!(may_describe(&mut trio, 1, "ann"));
    }
}

#[test]
fn a_file_that_lacks_the_principal_of_the_nodes_does_not_stop_the_others() {
    for (wrong, admin_remains) in
        [(&[ENABLED][..], true), (&[ENABLED, (SUPER_USERS, "User:bob")], false)]
    {
        let mut trio = with_records(&SECURED);
        let leader = trio.leader("t");
        let node = trio
            .followers("t")
            .into_iter()
            .find(|node| *node != active_controller(&trio))
            .expect("two followers");
        trio.restart_with(node, wrong);
        trio.advance(Duration::from_secs(60));
        assert_eq!(
            (trio.isr("t").len(), may_describe(&mut trio, leader, "admin")),
            (3, admin_remains)
        );
        assert!(warnings(&mut trio, leader).contains(SUPER_USERS));
        trio.restart_with(node, &SECURED);
        assert_eq!(
            (trio.produce("t", 1, -1), may_describe(&mut trio, node, "admin")),
            (E::NONE, true)
        );
    }
}

#[test]
fn the_authorizer_can_be_enabled_and_disabled_one_node_at_a_time() {
    let mut trio = with_records(&[]);
    for (fixed, is_open) in [(&SECURED[..], false), (&[], true)] {
        for node in NODES {
            trio.restart_with(node, fixed);
            assert_eq!((trio.produce("t", 1, -1), trio.isr("t").len()), (E::NONE, 3));
        }
        assert_eq!(NODES.map(|node| may_describe(&mut trio, node, "ann")), [is_open; 3]);
    }
}

#[test]
fn an_authorizer_on_one_node_closes_the_cluster_to_clients_until_it_is_removed() {
    let mut trio = with_records(&[]);
    let (leader, node) = (trio.leader("t"), trio.followers("t")[0]);
    trio.restart_with(node, &[ENABLED]);
    assert!(
        !may_describe(&mut trio, leader, "ann") && warnings(&mut trio, leader).contains(AUTHORIZER)
    );
    trio.restart_with(node, &[]);
    assert_eq!((may_describe(&mut trio, leader, "ann"), trio.produce("t", 1, -1)), (true, E::NONE));
}

#[test]
fn a_new_topic_gets_the_largest_minimum_of_in_sync_replicas_that_a_file_has() {
    let mut trio = Trio::new(&[("min.insync.replicas", "1")]);
    let node =
        NODES.into_iter().find(|node| *node != active_controller(&trio)).expect("three nodes");
    trio.restart_with(node, &[("min.insync.replicas", "3")]);
    trio.create("t", 3, &[]);
    assert_eq!(described(&mut trio, 1, describe(TOPIC, "t", "min.insync.replicas")), "3");
    assert!(warnings(&mut trio, 1).contains(&format!("`3` on node {node},")));
}
