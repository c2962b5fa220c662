//! Warnings about configuration that only show while the node runs: dynamic settings without effect, and a quorum of another cluster.

use super::Broker;
use super::io::{Level, Unreachable};
use crate::config::ineffective;
use crate::config::known::{self, Class};
use crate::controller::image::{Resource, ResourceKind};
use crate::error::ErrorCode;
use crate::wire::Response;
use std::collections::BTreeSet;

/// The number of settings that one process warns about.
const WARNINGS_MAX: usize = 256;

/// What has been logged already.
#[derive(Clone, Debug, Default)]
pub(super) struct ConfigWarnings {
    settings: BTreeSet<String>,
    cluster_mismatch: bool,
}

impl ConfigWarnings {
    /// Whether a controller has rejected this node's cluster id.
    pub(super) fn has_cluster_mismatch(&self) -> bool {
        self.cluster_mismatch
    }
}

impl Broker {
    /// Logs the settings of `resource` that are stored but not obeyed, once for each key.
    pub(super) fn warn_of_ineffective_settings(&mut self, resource: &Resource) {
        let reason = |name: &str, value: &str| match known::class(name) {
            _ if resource.kind != ResourceKind::Broker => ineffective::reason(name, value),
            Some(Class::Used) => ineffective::reason(name, value),
            Some(Class::Ignored | Class::Refused) => Some("klamm does not use this key"),
            None => Some("unknown configuration key"),
        };
        let logged = &self.life.config_warnings.settings;
        let unlogged = self.image().properties(resource).iter().filter(|(name, _)| !logged.contains(*name));
        let ineffective = unlogged.filter_map(|(name, value)| Some((name.clone(), reason(name, value)?)));
        let ineffective: Vec<_> = ineffective.take(WARNINGS_MAX - logged.len()).collect();
        for (name, reason) in ineffective {
            let owner = match (resource.kind == ResourceKind::Broker, resource.name.as_str()) {
                (true, "") => "all brokers".to_owned(),
                (true, id) => format!("broker {id}"),
                (false, topic) => format!("topic {topic}"),
            };
            self.note(Level::Warn, format!("`{}` is set for {owner} but has no effect: {reason}", name.escape_debug()));
            self.life.config_warnings.settings.insert(name);
        }
    }

    /// Logs the first response in which a member of the quorum rejects this node's cluster id.
    pub(super) fn warn_of_cluster_mismatch(&mut self, outcome: &Result<Response, Unreachable>) {
        let code = match outcome {
            Ok(Response::Fetch(response)) => response.error_code,
            Ok(Response::Vote(response)) => response.error_code,
            Ok(Response::BeginQuorumEpoch(response)) => response.error_code,
            Ok(_) | Err(_) => return,
        };
        if code == ErrorCode::INCONSISTENT_CLUSTER_ID && !std::mem::replace(&mut self.life.config_warnings.cluster_mismatch, true) {
            self.note(Level::Error, self.cluster_mismatch());
        }
    }

    /// Describes a cluster id mismatch and its remedy.
    pub(super) fn cluster_mismatch(&self) -> String {
        format!(
            "{}: cluster id mismatch: this node was formatted for cluster {}, but a controller belongs to another one. \
             All nodes must be formatted with the same --cluster-id: compare cluster.id in their meta.properties, \
             and check controller.quorum.bootstrap.servers or controller.quorum.voters",
            ErrorCode::INCONSISTENT_CLUSTER_ID,
            self.config.broker.cluster
        )
    }
}
