//! Cordoned brokers get no replicas of new partitions (KIP-1066). klamm cordons only whole brokers,
//! and only by their dynamic config.

use super::image::{Image, Resource};
use super::record::Record;
use klamm_config::keys;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::records::metadata::ConfigRecord;

const KEY: &str = keys::CORDONED_LOG_DIRS.name;

/// Whether this dynamic config of a broker cordons it.
#[must_use]
pub fn is_cordon(key: &str, value: &str) -> bool {
    key == KEY && value.trim() == "*"
}

impl Image {
    /// Whether `broker` gets no replicas of new partitions.
    pub fn is_cordoned(&self, broker: BrokerId) -> bool {
        self.properties(&Resource::broker(broker))
            .get(KEY)
            .is_some_and(|value| is_cordon(KEY, value))
    }

    /// Removes the cordon of an unregistered broker, because a new broker may reuse its id.
    pub(super) fn uncordon(&self, broker: BrokerId) -> Option<Record> {
        let Resource { kind, name } = Resource::broker(broker);
        let record = ConfigRecord {
            resource_type: kind.wire(),
            resource_name: name,
            name: KEY.to_owned(),
            value: None,
        };
        self.is_cordoned(broker).then_some(Record::Config(record))
    }
}
