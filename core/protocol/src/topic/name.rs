//! Topic name validation. Source: Kafka's `Topic`.

/// Holds offsets and groups.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// Holds transactions.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";
/// Holds share groups.
pub const SHARE_STATE_TOPIC: &str = "__share_group_state";
/// The metadata log, which clients do not see as a topic.
pub const CLUSTER_METADATA: &str = "__cluster_metadata";
/// The maximum length of a topic name, in characters.
pub const LENGTH_MAX: usize = 249;

/// Whether Kafka calls it internal: tools leave it alone.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    matches!(name, OFFSETS_TOPIC | TRANSACTIONS_TOPIC | SHARE_STATE_TOPIC)
}

/// Validates a topic name.
///
/// # Errors
/// The name is invalid. The message is Kafka's, and is returned as INVALID_TOPIC_EXCEPTION.
pub fn validate(name: &str) -> Result<(), String> {
    let why = if name.is_empty() {
        "the empty string is not allowed".to_owned()
    } else if name == "." || name == ".." {
        format!("'{name}' is not allowed")
    } else if name.len() > LENGTH_MAX {
        format!("the length of '{name}' is longer than the max allowed length {LENGTH_MAX}")
    } else if !name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-')) {
        format!(
            "'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' \
             and '-'"
        )
    } else {
        return Ok(());
    };
    Err(format!("Topic name is invalid: {why}"))
}

/// The name with which `name` must not collide: metrics cannot tell `.` from `_`.
#[must_use]
pub fn collision_key(name: &str) -> String {
    name.replace('.', "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_get_kafkas_messages() {
        assert_eq!(validate("a.B_c-9"), Ok(()));
        assert_eq!(validate(&"x".repeat(249)), Ok(()));
        assert!(
            validate(&"x".repeat(250))
                .expect_err("too long")
                .ends_with("is longer than the max allowed length 249")
        );
        assert_eq!(
            validate("").expect_err("empty"),
            "Topic name is invalid: the empty string is not allowed"
        );
        assert_eq!(validate("..").expect_err("dots"), "Topic name is invalid: '..' is not allowed");
        assert_eq!(
            validate("a b").expect_err("a space"),
            "Topic name is invalid: 'a b' contains one or more characters other than ASCII \
             alphanumerics, '.', '_' and '-'"
        );
    }
}
