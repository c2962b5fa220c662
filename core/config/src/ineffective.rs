//! Log settings that klamm validates and describes as Kafka does, but does not obey. Setting one is
//! worth a warning.

use super::topic;

/// Topic configurations, and what happens whatever their value.
const SETTINGS: [(&str, &str); 3] = [
    ("compression.lz4.level", "LZ4 always compresses at its fast level"),
    (
        "index.interval.bytes",
        "indexes always have an entry about every 4096 bytes; the value only affects when a \
         segment rolls",
    ),
    ("preallocate", "a segment file is never longer than its records"),
];

/// What happens instead, if `name` is such a topic configuration or the broker property behind one,
/// and `value` is not its default.
#[must_use]
pub fn reason(name: &str, value: &str) -> Option<&'static str> {
    SETTINGS.iter().find_map(|(setting, reason)| {
        let setting = topic::key(setting).expect("the key is in the table");
        let is_named = setting.key.name == name
            || setting.server.iter().any(|(property, _)| *property == name);
        (is_named && setting.key.parse(value).ok() != setting.key.default_value())
            .then_some(*reason)
    })
}
