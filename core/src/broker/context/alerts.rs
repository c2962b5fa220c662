//! Conditions in which this node holds back a destructive action, or an operator has to act.
//! `klamm cluster health` and the metrics show them.

use super::Context;
use klamm_protocol::collections::SortedMap;

/// A kind of condition. A node has at most one message for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alert {
    /// A replica has committed records that its leader lacks.
    LogConflict,
    /// A node's clock disagrees with the others.
    ClockSkew,
    /// This node's clock has jumped, and no other node can confirm it.
    ClockJump,
    /// Nodes disagree on a setting that deletes or admits, and the most protective value applies.
    SettingsDiffer,
    /// The bucket is unreachable, is not the cluster's, or has another writer.
    Bucket,
    /// A tiered partition has lost records, or cannot be uploaded.
    TieredPartition,
    /// A share group cannot write its dead letters.
    DeadLetters,
}

impl Alert {
    /// Every kind.
    pub const ALL: &[Self] = &[
        Self::LogConflict,
        Self::ClockSkew,
        Self::ClockJump,
        Self::SettingsDiffer,
        Self::Bucket,
        Self::TieredPartition,
        Self::DeadLetters,
    ];

    /// Its label in the metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::LogConflict => "log_conflict",
            Self::ClockSkew => "clock_skew",
            Self::ClockJump => "clock_jump",
            Self::SettingsDiffer => "settings_differ",
            Self::Bucket => "bucket",
            Self::TieredPartition => "tiered_partition",
            Self::DeadLetters => "dead_letters",
        }
    }

    /// Whether it fails `klamm cluster health`. The others are warnings, because they also occur
    /// during a planned change.
    #[must_use]
    pub fn is_error(self) -> bool {
        match self {
            Self::LogConflict
            | Self::ClockSkew
            | Self::Bucket
            | Self::TieredPartition
            | Self::DeadLetters => true,
            Self::ClockJump | Self::SettingsDiffer => false,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Alerts(SortedMap<Alert, String>);

impl Context {
    /// Raises or updates an alert, or ends it with `None`. Only its beginning and its end are
    /// logged.
    pub(crate) fn set_alert(&mut self, alert: Alert, message: Option<String>) {
        let Some(message) = message else {
            if self.alerts.0.remove(&alert).is_some() {
                self.info(format!("alert {} has ended", alert.name()));
            }
            return;
        };
        if self.alerts.0.insert(alert, message.clone()).is_none() {
            self.warn(format!("alert {}: {message}", alert.name()));
        }
    }

    pub(crate) fn alerts(&self) -> impl Iterator<Item = (Alert, &str)> {
        self.alerts.0.iter().map(|(alert, message)| (*alert, message.as_str()))
    }
}
