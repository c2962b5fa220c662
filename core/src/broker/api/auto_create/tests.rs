use super::{AutoTopicCreation, LOGGED_EXPIRY, LOGGED_MAX};
use crate::broker::RecoveredNode;
use crate::broker::fixture::{Fixture, config, topic};
use klamm_metadata::controller::Image;
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::time::Instant;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use std::time::Duration;

/// The partition count and replication factor that a broker asks the controller for.
fn requested(properties: &[(&str, &str)], name: &str) -> (i32, i16) {
    let mut f = Fixture::new(config(properties), RecoveredNode::default()).running();
    let mut metadata = f.open_metadata();
    AutoTopicCreation::default().create(
        &mut f.cx,
        &mut metadata,
        &mut f.replicas,
        &[name.to_owned()],
    );
    let Some((_, Request::CreateTopics(request))) = f.calls().pop() else {
        panic!("no request was sent")
    };
    (request.topics[0].num_partitions, request.topics[0].replication_factor)
}

#[test]
fn a_topic_gets_the_defaults_that_are_set_on_this_broker() {
    assert_eq!(requested(&[], "t"), (-1, -1), "the controller decides");
    let defaults = [("num.partitions", "4"), ("default.replication.factor", "2")];
    assert_eq!(requested(&defaults, "t"), (4, 2));
    assert_eq!(requested(&defaults, OFFSETS_TOPIC), (50, 3));
}

#[test]
fn failures_are_logged_once_and_for_a_bounded_number_of_topics() {
    let (mut creation, start, code) =
        (AutoTopicCreation::default(), Instant::default(), ErrorCode::INVALID_REPLICATION_FACTOR);
    assert!(creation.should_log(start, "t", code) && !creation.should_log(start, "t", code));
    assert!(creation.should_log(start, "t", ErrorCode::POLICY_VIOLATION), "another error");
    let mut image = Image::default();
    image.replay(&topic("t")).unwrap();
    creation.on_metadata_changed(&image);
    assert!(
        creation.should_log(start, "t", ErrorCode::POLICY_VIOLATION),
        "the topic has existed meanwhile"
    );
    assert_eq!(
        (0..1000).filter(|n| creation.should_log(start, &format!("t{n}"), code)).count(),
        LOGGED_MAX - 1
    );
    assert!(creation.should_log(
        start.after(LOGGED_EXPIRY + Duration::from_secs(1)),
        "another",
        code
    ));
}
