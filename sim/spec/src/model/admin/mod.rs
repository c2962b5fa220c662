//! Topics, their configs and replicas, ACLs and quotas.
//!
//! The rules assume that the client may perform every operation on the cluster resource, and that
//! all registered brokers are running when the sequence starts.

pub(crate) mod acls;
mod brokers;
pub(crate) mod configs;
mod log_dirs;
mod metadata;
mod placement;
mod quotas;
#[cfg(test)]
mod tests;
mod topic_config;
mod topics;

pub(crate) use acls::{Operation, Resource};

use super::TopicPartition;
use super::rule::{check, code};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Uuid};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default)]
pub(crate) struct Admin {
    /// Unknown until the first action on ACLs.
    pub access: Option<acls::Access>,
    pub acls: BTreeSet<acls::Acl>,
    /// The ids of the deleted topics.
    pub deleted: BTreeSet<Uuid>,
    quotas: quotas::Quotas,
    /// The changes of placement whose results no response has shown yet.
    pending: BTreeMap<TopicPartition, placement::Change>,
    /// Each broker's log directories, once a response has shown them, and whether they are
    /// cordoned.
    log_dirs: BTreeMap<BrokerId, BTreeMap<String, bool>>,
    /// The directory of each replica, once a response has shown it or a request has chosen it.
    replica_dirs: BTreeMap<TopicPartition, BTreeMap<BrokerId, String>>,
}

/// The result for one entry of a request.
type Checked<T = ()> = Result<T, ErrorCode>;

/// The first entry with each key, and whether it is the only one.
fn distinct<'a, T, K: PartialEq>(entries: &'a [T], key: impl Fn(&'a T) -> K) -> Vec<(&'a T, bool)> {
    let mut found: Vec<(&T, bool)> = Vec::new();
    for entry in entries {
        match found.iter_mut().find(|(first, _)| key(first) == key(entry)) {
            Some((_, is_unique)) => *is_unique = false,
            None => found.push((entry, true)),
        }
    }
    found
}

/// The entry of a response at a position. If it is missing, the result is a default entry, and the
/// comparison fails later.
fn nth<T: Clone + Default>(actual: &[T], position: usize) -> T {
    actual.get(position).cloned().unwrap_or_default()
}

fn check_topic_name(name: &str) -> Checked {
    let is_legal = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it));
    check(
        is_legal && name.len() <= 249 && !["", ".", ".."].contains(&name),
        ErrorCode::INVALID_TOPIC_EXCEPTION,
    )
}
