//! The quota on created and deleted partitions (KIP-599). A topic is accepted as long as the bucket
//! is within its quota, however large the topic is. Clients of older versions do not know the
//! error, and are only slowed down.

use super::buckets::{Buckets, Meter};
use crate::broker::api::errors::Rejected;
use crate::broker::context::Context;
use klamm_config::keys;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Topic;
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::create_partitions::CreatePartitionsRequest;
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::delete_topics::DeleteTopicsRequest;

const EXCEEDED: ErrorCode = ErrorCode::THROTTLING_QUOTA_EXCEEDED;
const MESSAGE: Option<&str> = Some("The throttling quota has been exceeded.");

pub(super) fn is_mutation(request: &Request) -> bool {
    matches!(
        request,
        Request::CreateTopics(_) | Request::CreatePartitions(_) | Request::DeleteTopics(_)
    )
}

pub(super) fn charge(
    cx: &Context,
    image: &Image,
    (buckets, meter): (&mut Buckets, &Meter),
    (version, request): (i16, &mut Request),
    rejected: &mut Rejected,
) {
    let mut is_over = |partitions: i64, strict_since: i16| {
        let is_over =
            partitions > 0 && version >= strict_since && !buckets.delay(cx.now(), meter).is_zero();
        if !is_over {
            buckets.charge(cx.now(), meter, partitions.max(0) as f64);
        }
        is_over
    };
    let size = |topic: Option<&Topic>| topic.map(|topic| topic.partitions.len() as i64);
    if let Request::CreateTopics(body @ CreateTopicsRequest { validate_only: false, .. }) = request
    {
        let topics = body
            .topics
            .extract_if(.., |topic| {
                image.topic(&topic.name).is_none() && is_over(partitions(cx, topic), 6)
            })
            .collect();
        rejected.add(CreateTopicsRequest { topics, ..Default::default() }, EXCEEDED, MESSAGE);
    } else if let Request::CreatePartitions(
        body @ CreatePartitionsRequest { validate_only: false, .. },
    ) = request
    {
        let topics = body.topics.extract_if(.., |topic| {
            size(image.topic(&topic.name))
                .is_some_and(|now| is_over(i64::from(topic.count) - now, 3))
        });
        rejected.add(
            CreatePartitionsRequest { topics: topics.collect(), ..Default::default() },
            EXCEEDED,
            MESSAGE,
        );
    } else if let Request::DeleteTopics(body) = request {
        let topic_names = body
            .topic_names
            .extract_if(.., |name| size(image.topic(name)).is_some_and(|count| is_over(count, 5)))
            .collect();
        let topics = body.topics.extract_if(.., |topic| {
            let found = topic
                .name
                .as_ref()
                .map_or_else(|| image.topic_by_id(topic.topic_id), |name| image.topic(name));
            size(found).is_some_and(|count| is_over(count, 5))
        });
        rejected.add(
            DeleteTopicsRequest { topics: topics.collect(), topic_names, ..Default::default() },
            EXCEEDED,
            MESSAGE,
        );
    }
}

fn partitions(cx: &Context, topic: &CreatableTopic) -> i64 {
    match topic.assignments.len() {
        0 if topic.num_partitions == -1 => cx.config().get(keys::NUM_PARTITIONS).into(),
        0 => topic.num_partitions.into(),
        assigned => assigned as i64,
    }
}
