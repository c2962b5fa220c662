//! What the feature levels of Kafka 4.4 allow.

use super::cluster::Cluster;
use crate::controller::features::{METADATA_FEATURE, SECURITY_RECORDS, SUPPORTED};
use crate::controller::releases::InitialLevels;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::controller_registration::{ControllerRegistrationRequest, Feature};
use klamm_protocol::wire::api::create_acls::{AclCreation, CreateAclsRequest};
use klamm_protocol::wire::api::unregister_controller::UnregisterControllerRequest;
use klamm_protocol::wire::api::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};

fn at_level(metadata_version: i16) -> Cluster {
    let levels = InitialLevels::new(&[(METADATA_FEATURE, metadata_version)]).expect("supported");
    Cluster::with_first(|planner| planner.activate(&levels))
}

/// Registers controller 2, whose highest `metadata.version` is `newest`.
fn register_controller(c: &mut Cluster, newest: i16) {
    let feature = |(name, min, max): &(&str, i16, i16)| Feature {
        name: (*name).to_owned(),
        min_supported_version: *min,
        max_supported_version: newest.min(*max),
    };
    let request = ControllerRegistrationRequest {
        controller_id: BrokerId(2),
        features: SUPPORTED.iter().chain([&SECURITY_RECORDS]).map(feature).collect(),
        ..Default::default()
    };
    c.fixture.run(|p| p.register_controller(&request));
}

#[test]
fn a_cluster_is_upgraded_to_kafka_4_4_once_every_node_supports_it() {
    let mut c = at_level(30);
    let update = |(name, max_version_level): (&str, i16)| FeatureUpdateKey {
        feature: name.to_owned(),
        max_version_level,
        upgrade_type: 1,
        ..Default::default()
    };
    let feature_updates = InitialLevels::default().iter().map(update).collect();
    let request = UpdateFeaturesRequest { feature_updates, ..Default::default() };
    for (newest, expected) in
        [(30, (E::INVALID_UPDATE_VERSION, 30, false)), (33, (E::NONE, 33, true))]
    {
        register_controller(&mut c, newest);
        let code = c.fixture.run(|p| p.update_features(2, &request)).error_code;
        let image = c.fixture.controller.image();
        assert_eq!((code, image.metadata_version(), image.has_dead_letters()), expected);
    }
}

#[test]
fn another_controller_can_be_unregistered_from_level_33() {
    let unregister = |c: &mut Cluster, id| {
        let request = UnregisterControllerRequest { controller_id: BrokerId(id) };
        let code = c.fixture.run(|p| p.unregister_controller(&request)).error_code;
        (code, c.fixture.controller.image().controllers().len())
    };
    let [mut old, mut c] = [32, 33].map(at_level);
    register_controller(&mut old, 33);
    assert_eq!(unregister(&mut old, 2), (E::UNSUPPORTED_VERSION, 1));
    register_controller(&mut c, 33);
    assert_eq!(unregister(&mut c, 1), (E::INVALID_REQUEST, 1));
    assert_eq!(unregister(&mut c, 2), (E::NONE, 0));
    assert_eq!(unregister(&mut c, 2), (E::CONTROLLER_ID_NOT_REGISTERED, 0));
}

#[test]
fn an_acl_can_have_a_valid_address_range_from_level_32() {
    for (level, host, expected) in [
        (31, "10.0.0.1", E::NONE),
        (31, "10.0.0.0/8", E::UNSUPPORTED_VERSION),
        (32, "10.0.0.0/8", E::NONE),
        (32, "2001:db8::/32", E::NONE),
        (32, "10.0.0.0/33", E::INVALID_REQUEST),
        (32, "10.0.0/8", E::INVALID_REQUEST),
        (32, "::ffff:10.0.0.0/104", E::INVALID_REQUEST),
        (32, "", E::INVALID_REQUEST),
    ] {
        let creation = AclCreation {
            resource_type: 2,
            resource_name: "t".into(),
            principal: "User:a".into(),
            host: host.into(),
            operation: 3,
            permission_type: 2,
            ..Default::default()
        };
        let request = CreateAclsRequest { creations: vec![creation] };
        let (records, response) =
            at_level(level).fixture.planner().create_acls(&request).expect("it is small");
        let Response::CreateAcls(response) = response else { panic!("another API") };
        assert_eq!(response.results[0].error_code, expected, "{host} at {level}");
        assert_eq!(records.len(), usize::from(expected.is_none()));
    }
}
