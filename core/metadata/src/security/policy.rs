//! One node's authorization settings, and how those of several nodes combine
//! (docs/internals/adr/0029).

use super::{ALLOW_EVERYONE, AUTHORIZER, Identity, SUPER_USERS};
use klamm_config::Properties;
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Policy {
    is_enabled: bool,
    super_users: BTreeSet<String>,
    allows_by_default: bool,
}

/// The policies of a cluster, each with the number of other nodes that have it.
pub(super) type Registered = [(Policy, usize)];

impl Policy {
    /// Any authorizer class enables authorization, so that an unsupported one never leaves a broker
    /// open.
    pub(crate) fn new(fixed: &Properties) -> Self {
        let text = |key: &str| fixed.get(key).map_or("", |value| value.trim());
        Self {
            is_enabled: !text(AUTHORIZER).is_empty(),
            super_users: text(SUPER_USERS)
                .split(';')
                .map(str::trim)
                .filter(|user| !user.is_empty())
                .map(str::to_owned)
                .collect(),
            allows_by_default: text(ALLOW_EVERYONE).eq_ignore_ascii_case("true"),
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(crate) fn allows_by_default(&self) -> bool {
        self.allows_by_default
    }

    pub(super) fn restricts(&self, identity: &Identity) -> bool {
        self.is_enabled && !self.super_users.contains(identity.principal())
    }

    /// Tells lists apart without showing the principals, which may come from a config provider.
    pub(crate) fn describe_super_users(&self) -> String {
        let list: Vec<&str> = self.super_users.iter().map(String::as_str).collect();
        format!(
            "{} principal(s) with checksum {:08x}",
            list.len(),
            crc32c::crc32c(list.join(";").as_bytes())
        )
    }

    /// Admits only what this node and every other node with an authorizer admit.
    pub(super) fn agreed(&self, registered: &Registered, has_acls: bool) -> Self {
        let enabled = || registered.iter().filter(|(policy, _)| policy.is_enabled);
        let count = |is_empty: bool| {
            enabled()
                .filter(|(it, _)| it.super_users.is_empty() == is_empty)
                .map(|(_, n)| n)
                .sum::<usize>()
        };
        // One file without `super.users` must not lock the administrators out of the nodes that
        // agree.
        let is_one_missing = count(true) == 1 && count(false) + usize::from(self.is_enabled) >= 2;
        let all = || {
            Some(self)
                .filter(|own| own.is_enabled)
                .into_iter()
                .chain(enabled().map(|(policy, _)| policy))
        };
        let lists = all()
            .filter(|policy| *policy == self || !(is_one_missing && policy.super_users.is_empty()));
        let is_enabled = all().next().is_some();
        Self {
            is_enabled: is_enabled || has_acls,
            super_users: lists
                .map(|policy| policy.super_users.clone())
                .reduce(|one, other| &one & &other)
                .unwrap_or_default(),
            allows_by_default: is_enabled && all().all(|policy| policy.allows_by_default),
        }
    }

    /// Admits what this node and one other admit, so that a single file can neither stop
    /// replication nor grant access to it.
    pub(super) fn inter_node(&self, registered: &Registered) -> Self {
        let enabled = || {
            registered
                .iter()
                .filter(|(policy, others)| policy.is_enabled && (*others > 0 || !self.is_enabled))
        };
        let any = Self {
            is_enabled: true,
            super_users: enabled()
                .flat_map(|(policy, _)| policy.super_users.iter().cloned())
                .collect(),
            allows_by_default: enabled().any(|(policy, _)| policy.allows_by_default),
        };
        let has_few_others = enabled().map(|(_, others)| others).sum::<usize>() < 2;
        let is_open_elsewhere =
            registered.iter().any(|(policy, others)| !policy.is_enabled && *others > 0);
        let follows_others = !(has_few_others && is_open_elsewhere);
        if !self.is_enabled && follows_others {
            return any;
        }
        if has_few_others {
            return self.clone();
        }
        Self {
            super_users: &self.super_users & &any.super_users,
            allows_by_default: self.allows_by_default && any.allows_by_default,
            ..any
        }
    }
}
