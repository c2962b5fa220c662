//! Settings that klamm validates and describes as Kafka does, but does not obey. Setting one is
//! worth a warning.

use super::{Key, group_keys, topic_keys};

/// Topic and group configurations, and what happens whatever their value.
const SETTINGS: [(&Key, &str); 4] = [
    (
        group_keys::SHARE_ASSIGNMENT_INTERVAL_MS.key,
        "a share group gets its assignment at the next heartbeat",
    ),
    (topic_keys::COMPRESSION_LZ4_LEVEL.key, "LZ4 always compresses at its fast level"),
    (
        topic_keys::INDEX_INTERVAL_BYTES.key,
        "indexes always have an entry about every 4096 bytes; the value only affects when a \
         segment rolls",
    ),
    (topic_keys::PREALLOCATE.key, "a segment file is never longer than its records"),
];

/// What happens instead, if `name` is such a configuration or the broker property behind one,
/// and `value` is not its default.
#[must_use]
pub fn reason(name: &str, value: &str) -> Option<&'static str> {
    SETTINGS.iter().find_map(|(setting, reason)| {
        let is_named = setting.name == name || setting.inherits.iter().any(|key| key.name == name);
        (is_named && setting.parse(value).ok() != setting.default_value()).then_some(*reason)
    })
}
