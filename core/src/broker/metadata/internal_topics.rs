//! Finds the internal topics that were created with fewer replicas than the cluster could give them
//! now.

use crate::broker::context::Context;
use klamm_config::{BrokerKey, keys};
use klamm_metadata::controller::Image;
use klamm_protocol::topic::name::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};

const TOPICS: [(&str, BrokerKey<i16>); 3] = [
    (OFFSETS_TOPIC, keys::OFFSETS_TOPIC_REPLICATION_FACTOR),
    (TRANSACTIONS_TOPIC, keys::TRANSACTION_STATE_LOG_REPLICATION_FACTOR),
    (SHARE_STATE_TOPIC, keys::SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR),
];

/// Each topic, the number of replicas that its partitions should have, and how many of them have
/// fewer.
pub(crate) fn lacking_replicas(cx: &Context, image: &Image) -> [(&'static str, usize, usize); 3] {
    TOPICS.map(|(name, key)| {
        let wanted = usize::try_from(cx.config().get(key)).unwrap_or(0).min(image.brokers().len());
        let partitions = image.topic(name).into_iter().flat_map(|topic| topic.partitions.values());
        (name, wanted, partitions.filter(|partition| partition.replicas.len() < wanted).count())
    })
}

pub(super) fn warn(cx: &mut Context, image: &Image) {
    for (name, wanted, partitions) in
        lacking_replicas(cx, image).into_iter().filter(|(.., partitions)| *partitions > 0)
    {
        cx.warn(format!(
            "{partitions} partition(s) of {name} have fewer than {wanted} replicas, although the \
             cluster has enough brokers now. Run `klamm cluster rebalance` to add them"
        ));
    }
}
