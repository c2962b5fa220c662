//! Which broker properties can be changed at runtime, and the errors for the others.
//!
//! Source: Kafka's `DynamicBrokerConfig` (KIP-226), without the properties that klamm reads only at
//! startup. In Kafka the replication throttles cannot be set in the file; here they can.

use super::{Class, Properties, known, security};

/// The number of properties that klamm does not use which one broker, or the cluster default, may
/// store.
const UNUSED_MAX: usize = 256;
/// The longest name of such a property.
const NAME_BYTES_MAX: usize = 255;

/// Whether the known property `name` may be set while the broker runs. A listener's property that
/// klamm ignores always may.
#[must_use]
pub fn is_dynamic(name: &str) -> bool {
    known::find(name).is_some_and(|key| {
        key.is_dynamic || (key.name != name && known::class(name) == Some(Class::Ignored))
    })
}

/// Validates the dynamic properties that a broker, or all brokers, would have. As in Kafka, unknown
/// names are accepted.
///
/// # Errors
/// A property is invalid. The message is Kafka's, and is returned as INVALID_REQUEST, as in Kafka
/// (KAFKA-13609).
pub fn validate(properties: &Properties) -> Result<(), String> {
    check_size(properties)?;
    let names = properties.keys().map(String::as_str);
    let fixed: Vec<&str> = names
        .filter(|name| {
            known::class(name).is_some() && !is_dynamic(name) && !security::is_left_to_node(name)
        })
        .collect();
    if !fixed.is_empty() {
        return Err(format!("Cannot update these configs dynamically: [{}]", fixed.join(", ")));
    }
    for (name, text) in properties {
        match known::key(known::without_listener(name)) {
            Some(key) => drop(key.parse(text)?),
            None => check_type(name, text)?,
        }
    }
    Ok(())
}

/// Validates a change of the properties of one broker, or of all. A config that it keeps, such as
/// one from Kafka, does not block it.
pub fn validate_change(
    before: &Properties,
    after: &Properties,
    is_per_broker: bool,
) -> Result<(), String> {
    let checked = super::changed(before, after);
    if checked.keys().any(|name| known::key(name).is_none() && !before.contains_key(name)) {
        check_size(after)?;
    }
    validate(&checked).and_then(|()| security::check_scope(checked.keys(), is_per_broker))
}

fn check_size(properties: &Properties) -> Result<(), String> {
    let unused = || properties.keys().filter(|name| known::key(name).is_none());
    if unused().count() > UNUSED_MAX || unused().any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(format!(
            "At most {UNUSED_MAX} configs that klamm does not use are stored, with names of up to \
             {NAME_BYTES_MAX} bytes"
        ));
    }
    Ok(())
}

/// A property that klamm does not use must have the type of its default.
fn check_type(name: &str, text: &str) -> Result<(), String> {
    let is_number = |text: &str| text.trim().parse::<f64>().is_ok();
    let is_flag =
        |text: &str| ["true", "false"].iter().any(|flag| text.trim().eq_ignore_ascii_case(flag));
    let why = match known::find(name).and_then(|key| key.default) {
        Some(default) if is_number(default) && !is_number(text) => "Not a number",
        Some(default) if is_flag(default) && !is_flag(text) => {
            "Expected value to be either true or false"
        }
        Some(_) | None => return Ok(()),
    };
    Err(format!("Invalid value {text} for configuration {name}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_defaults_are_dynamic_in_their_finest_unit() {
        let mut finest = crate::topic_keys::ALL.iter().filter_map(|key| key.inherits.first());
        assert!(finest.all(|key| key.is_dynamic));
        assert!(
            is_dynamic("log.retention.ms")
                && is_dynamic("message.max.bytes")
                && is_dynamic("producer.id.expiration.ms")
        );
        assert!(is_dynamic("leader.replication.throttled.rate"));
        assert!(
            !is_dynamic("log.retention.hours")
                && !is_dynamic("num.partitions")
                && !is_dynamic("foo")
        );
    }

    #[test]
    fn ignored_properties_may_be_set_with_used_ones() {
        assert_eq!(known::class("num.io.threads"), Some(Class::Ignored));
        let both = [("num.io.threads", "16"), ("log.retention.ms", "1000")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(validate(&Properties::from(both)), Ok(()));
        let word = [("num.io.threads".to_owned(), "many".to_owned())];
        assert_eq!(
            validate(&Properties::from(word)).expect_err("a number"),
            "Invalid value many for configuration num.io.threads: Not a number"
        );
    }

    #[test]
    fn unknown_properties_are_stored_up_to_a_limit() {
        let unknown = |count: usize| {
            (0..count)
                .map(|n| (format!("vendor.key.{n}"), "text".to_owned()))
                .collect::<Properties>()
        };
        assert_eq!(validate(&unknown(UNUSED_MAX)), Ok(()));
        assert!(
            validate(&unknown(UNUSED_MAX + 1))
                .expect_err("too many")
                .starts_with("At most 256 configs")
        );
        assert!(
            validate(&Properties::from([("k".repeat(NAME_BYTES_MAX + 1), String::new())])).is_err()
        );
    }

    #[test]
    fn error_messages_match_kafka() {
        let one = |name: &str, value: &str| {
            validate(&Properties::from([(name.to_owned(), value.to_owned())]))
        };
        assert_eq!(
            one("num.partitions", "3").expect_err("fixed"),
            "Cannot update these configs dynamically: [num.partitions]"
        );
        assert_eq!(
            one("log.segment.bytes", "10").expect_err("too small"),
            "Invalid value 10 for configuration log.segment.bytes: Value must be at least 1048576"
        );
        assert_eq!(one("log.retention.ms", "-7"), Ok(()));
    }
}
