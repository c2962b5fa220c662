//! Refuses the requests that would destroy the offsets, groups and transactions in an internal
//! topic.

use super::image::Resource;
use super::plan::{ApiError, Planner};
use klamm_config::keys::INTERNAL_TOPIC_PROTECTION_ENABLE;
use klamm_config::{Properties, TopicConfig, topic_keys};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::topic::name;

impl Planner<'_> {
    /// Refuses an action on an internal topic, unless the operator has turned the protection off.
    /// `what` says what it would do.
    pub(super) fn protect_internal_topic(&self, topic: &str, what: &str) -> Result<(), ApiError> {
        if !name::is_internal(topic)
            || !self.image.layers(self.config).get(INTERNAL_TOPIC_PROTECTION_ENABLE)
        {
            return Ok(());
        }
        let message = format!(
            "{topic} is an internal topic. {what}. To do it anyway, first set the cluster config \
             {INTERNAL_TOPIC_PROTECTION_ENABLE}=false."
        );
        Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message))
    }

    /// Refuses configs under which an internal topic would begin to lose records that its
    /// coordinator needs.
    pub(super) fn check_internal_configs(
        &self,
        topic: &str,
        after: &Properties,
    ) -> Result<(), ApiError> {
        if !name::is_internal(topic) {
            return Ok(());
        }
        let was_safe = self.image.topic(topic).is_none()
            || self.keeps_records(topic, self.image.properties(&Resource::topic(topic)));
        if !was_safe || self.keeps_records(topic, after) {
            return Ok(());
        }
        let needed: Vec<String> =
            required_configs(topic).iter().map(|(key, value)| format!("{key}={value}")).collect();
        self.protect_internal_topic(
            topic,
            &format!("Without {}, its coordinator would lose state", needed.join(", ")),
        )
    }

    fn keeps_records(&self, topic: &str, own: &Properties) -> bool {
        let config = TopicConfig::new(own, self.image.layers(self.config));
        // The share coordinator needs every update since the last snapshot of a key.
        if topic == name::SHARE_STATE_TOPIC {
            let has_retention = config.retention_ms.is_some() || config.retention_bytes.is_some();
            return !config.cleanup.compact && !has_retention;
        }
        !config.cleanup.delete
    }
}

/// The configs that an internal topic gets if its creator has not set them.
pub(super) fn required_configs(topic: &str) -> &'static [(&'static str, &'static str)] {
    match topic {
        name::OFFSETS_TOPIC | name::TRANSACTIONS_TOPIC => {
            &[(topic_keys::CLEANUP_POLICY.name, "compact")]
        }
        name::SHARE_STATE_TOPIC => &[
            (topic_keys::CLEANUP_POLICY.name, "delete"),
            (topic_keys::RETENTION_BYTES.name, "-1"),
            (topic_keys::RETENTION_MS.name, "-1"),
        ],
        _ => &[],
    }
}
