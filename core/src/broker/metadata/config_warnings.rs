//! Warns about dynamic configs that are stored but have no effect.

use crate::broker::context::Context;
use klamm_config::known::{self, Class};
use klamm_config::{ineffective, remote};
use klamm_metadata::controller::image::{Resource, ResourceKind};
use klamm_metadata::controller::{Change, Image, is_cordon};
use klamm_protocol::collections::SortedSet;
use std::collections::BTreeSet;

/// The number of keys that one process warns about.
const WARNINGS_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct ConfigWarnings {
    logged: BTreeSet<String>,
}

impl ConfigWarnings {
    /// Logs each ineffective key of the changed resources once.
    pub(super) fn check(&mut self, cx: &mut Context, image: &Image, changes: &[Change]) {
        let mut checked = SortedSet::new();
        for change in changes {
            if let Change::Configured { resource } = change
                && checked.insert(resource)
            {
                self.check_resource(cx, image, resource);
            }
        }
    }

    fn check_resource(&mut self, cx: &mut Context, image: &Image, resource: &Resource) {
        for (name, value) in
            image.properties(resource).iter().filter(|(name, _)| !remote::is_hidden(name))
        {
            let reason = match known::class(name) {
                _ if resource.kind != ResourceKind::Broker => ineffective::reason(name, value),
                _ if is_cordon(name, value) && !resource.name.is_empty() => None,
                Some(Class::Used) => ineffective::reason(name, value),
                Some(Class::Ignored | Class::Refused) => Some("klamm does not use this key"),
                None => Some("unknown configuration key"),
            };
            let Some(reason) = reason else { continue };
            if self.logged.len() >= WARNINGS_MAX || !self.logged.insert(name.clone()) {
                continue;
            }
            let owner = match (resource.kind == ResourceKind::Broker, resource.name.as_str()) {
                (true, "") => "all brokers".to_owned(),
                (true, id) => format!("broker {id}"),
                (false, group) if resource.kind == ResourceKind::Group => format!("group {group}"),
                (false, topic) => format!("topic {topic}"),
            };
            cx.warn(format!(
                "`{}` is set for {owner} but has no effect: {reason}",
                name.escape_debug()
            ));
        }
    }
}
