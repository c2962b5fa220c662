//! The effective values of the settings that control data deletion and access. A node applies the
//! most protective value among its config file and all registered nodes (docs/internals/adr/0029).

use super::features::MIN_ISR;
use super::image::{Image, Resource};
use super::node_settings::{Features, NodeSettings, setting_features};
use crate::quorum::Voters;
use crate::security::{ALLOW_EVERYONE, AUTHORIZER, Authorizer, Policy, SUPER_USERS};
use klamm_config::protective::{SETTINGS, Setting};
use klamm_config::{BrokerConfig, Properties};
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::{guard, mutant};
use std::collections::BTreeMap;

/// The maximum number of nodes that a message lists for one value.
const NODES_SHOWN: usize = 10;

/// A registered node whose settings are taken into account.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    /// Its node id.
    pub id: BrokerId,
    /// The incarnation id of its process.
    pub incarnation: Uuid,
    is_broker: bool,
    features: &'a Features,
}

impl Image {
    /// A broker is a member until it is unregistered, even while it is down. A controller cannot be
    /// unregistered, so it is a member while it is a voter.
    pub fn members<'a>(&'a self, voters: Option<&'a Voters>) -> impl Iterator<Item = Member<'a>> {
        let member = |id: &BrokerId, incarnation, is_broker, features| Member {
            id: *id,
            incarnation,
            is_broker,
            features,
        };
        let brokers = self
            .brokers()
            .iter()
            .map(move |(id, it)| member(id, it.incarnation, true, &it.features));
        let is_voter = move |id: BrokerId| {
            voters.is_none_or(|voters| voters.is_empty() || voters.get(id).is_some())
        };
        let controllers = self.controllers().iter().filter(move |(id, _)| is_voter(**id));
        brokers
            .chain(controllers.map(move |(id, it)| member(id, it.incarnation, false, &it.features)))
    }
}

/// Nodes with the same role and settings.
#[derive(Debug)]
struct Group<'a> {
    /// Empty for the file of a process that has not registered yet.
    nodes: Vec<BrokerId>,
    is_broker: bool,
    settings: NodeSettings,
    /// The dynamic configs of each of these nodes.
    dynamic: &'a Properties,
}

/// The settings of all nodes, as one of them sees them.
#[derive(Debug)]
pub struct Agreement<'a> {
    image: &'a Image,
    config: &'a BrokerConfig,
    is_broker: bool,
    groups: Vec<Group<'a>>,
    is_registered: bool,
}

impl<'a> Agreement<'a> {
    /// The agreement that would result once a node with `config` has registered.
    #[must_use]
    pub fn before_start(image: &'a Image, config: &'a BrokerConfig, is_broker: bool) -> Self {
        let mut names = NodeSettings::of_file(&config.fixed).features();
        let kept = image.kept_settings(config.id, is_broker, names.iter().map(String::as_str));
        names.extend(kept);
        let settings = NodeSettings::decode(names.iter().map(String::as_str)).unwrap_or_default();
        let mut groups =
            registered_groups(image, image.members(None).filter(|member| member.id != config.id));
        groups.push(Group {
            nodes: vec![config.id],
            is_broker,
            settings,
            dynamic: image.properties(&Resource::broker(config.id)),
        });
        Self { image, config, is_broker, groups, is_registered: false }
    }

    /// Until the process `incarnation` has registered, both its file and its previous registration
    /// count.
    pub fn new(
        image: &'a Image,
        voters: Option<&'a Voters>,
        config: &'a BrokerConfig,
        is_broker: bool,
        incarnation: Uuid,
    ) -> Self {
        let is_this_process =
            |member: &Member<'_>| member.id == config.id && member.incarnation == incarnation;
        let is_registered = image
            .members(voters)
            .filter(is_this_process)
            .any(|member| setting_features(member.features).next().is_some());
        let mut groups = registered_groups(image, image.members(voters));
        if !is_registered {
            let dynamic = image.properties(&Resource::broker(config.id));
            groups.push(Group {
                nodes: Vec::new(),
                is_broker,
                settings: NodeSettings::of_file(&config.fixed),
                dynamic,
            });
        }
        Self { image, config, is_broker, groups, is_registered }
    }

    /// Whether the metadata has the settings of this process.
    pub fn is_registered(&self) -> bool {
        self.is_registered
    }

    /// The value of [`BrokerConfig::overrides`].
    pub fn overrides(&self) -> Option<Properties> {
        let dynamic = self.image.properties(&Resource::broker(self.config.id));
        let mut overrides = dynamic.clone();
        for setting in
            SETTINGS.iter().filter(|setting| self.is_broker || setting.is_used_by_controller)
        {
            let own = self
                .dynamic_value(setting, dynamic)
                .or_else(|| setting.value_in(&self.config.fixed));
            let own = own.unwrap_or_else(|| setting.default_value());
            if let Some(applied) = self.applied(setting).filter(|applied| *applied != own) {
                overrides.insert(setting.name.to_owned(), applied);
            }
        }
        guard!(OwnRetentionApplies, overrides != *dynamic).then_some(overrides)
    }

    /// The largest `min.insync.replicas` in the nodes' files. A broker that does not set it counts
    /// as `unset`.
    pub(super) fn min_isr_of_files(&self, unset: usize) -> usize {
        let set = |group: &Group<'_>| group.settings.values.get(MIN_ISR)?.parse().ok();
        self.groups
            .iter()
            .filter_map(|group| set(group).or(group.is_broker.then_some(unset)))
            .max()
            .unwrap_or(unset)
    }

    /// The authorizer that results from the settings of all nodes.
    pub fn authorizer(&self) -> Authorizer {
        mutant!(OwnAuthorizerApplies, return Authorizer::new(&self.config.fixed));
        let policy = |group: &Group<'_>| {
            let others = group.nodes.iter().filter(|id| **id != self.config.id).count();
            (Policy::new(&group.settings.values), others)
        };
        let registered: Vec<(Policy, usize)> = self.groups.iter().map(policy).collect();
        Authorizer::in_cluster(Policy::new(&self.config.fixed), &registered, self.image.has_acls())
    }

    /// One message for each setting that differs between nodes, or that was removed from a node's
    /// file.
    #[must_use]
    pub fn differences(&self) -> Vec<String> {
        let mut found = Vec::new();
        for setting in &SETTINGS {
            let outcome = format!("`{}` applies", self.applied(setting).unwrap_or_default());
            found.extend(
                self.difference(setting.name, &outcome, |group| self.value(setting, group)),
            );
        }
        // With ELR there is always a dynamic default, but the files still determine the value for
        // new topics.
        if self.image.properties(&Resource::all_brokers()).contains_key(MIN_ISR) {
            let in_file = |group: &Group<'_>| {
                group
                    .settings
                    .values
                    .get(MIN_ISR)
                    .cloned()
                    .or(group.is_broker.then(|| "not set".to_owned()))
            };
            found.extend(self.difference(
                MIN_ISR,
                "the cluster's dynamic default applies, or the largest if that is 1,",
                in_file,
            ));
        }
        let policy = |group: &Group<'_>| Policy::new(&group.settings.values);
        let enabled = |group: &Group<'_>| Some(policy(group)).filter(Policy::is_enabled);
        let is_set = |group: &Group<'_>| {
            Some(if policy(group).is_enabled() { "set" } else { "not set" }.to_owned())
        };
        found.extend(self.difference(AUTHORIZER, "all nodes authorize requests", is_set));
        found.extend(self.difference(ALLOW_EVERYONE, "`false` applies", |group| {
            Some(enabled(group)?.allows_by_default().to_string())
        }));
        found.extend(self.difference(SUPER_USERS, "only the common ones apply", |group| {
            Some(enabled(group)?.describe_super_users())
        }));
        for group in &self.groups {
            for key in group.settings.kept.iter().filter(|key| !self.is_overridden(key, group)) {
                let node = describe(&group.nodes);
                found.push(format!(
                    "{node} no longer sets {key}, so its previous value applies until its file \
                     sets the key again"
                ));
            }
        }
        found
    }

    fn difference(
        &self,
        key: &str,
        outcome: &str,
        value: impl Fn(&Group<'_>) -> Option<String>,
    ) -> Option<String> {
        let mut by_value: BTreeMap<String, Vec<BrokerId>> = BTreeMap::new();
        for group in &self.groups {
            if let Some(value) = value(group) {
                by_value.entry(value).or_default().extend(&group.nodes);
            }
        }
        let values: Vec<String> = by_value
            .iter()
            .map(|(value, nodes)| format!("`{value}` on {}", describe(nodes)))
            .collect();
        (values.len() > 1).then(|| {
            format!("{key} is {}, so {outcome} until the nodes agree", values.join(" but "))
        })
    }

    fn applied(&self, setting: &Setting) -> Option<String> {
        let values = self.groups.iter().filter_map(|group| self.value(setting, group));
        values.reduce(|one, other| setting.most_protective(one, other))
    }

    /// The value that these nodes would apply on their own. `None` if they have neither a value nor
    /// a default.
    fn value(&self, setting: &Setting, group: &Group<'_>) -> Option<String> {
        let has_default = group.is_broker || setting.has_default_on_controller();
        let own = setting
            .value_in(&group.settings.values)
            .or_else(|| has_default.then(|| setting.default_value()));
        setting
            .value_in(group.dynamic)
            .or_else(|| own.map(|own| self.dynamic_value(setting, group.dynamic).unwrap_or(own)))
    }

    fn dynamic_value(&self, setting: &Setting, dynamic: &Properties) -> Option<String> {
        setting
            .value_in(dynamic)
            .or_else(|| setting.value_in(self.image.properties(&Resource::all_brokers())))
    }

    fn is_overridden(&self, key: &str, group: &Group<'_>) -> bool {
        SETTINGS.iter().any(|setting| {
            setting.name == key && self.dynamic_value(setting, group.dynamic).is_some()
        })
    }
}

fn registered_groups<'a>(
    image: &'a Image,
    members: impl Iterator<Item = Member<'a>>,
) -> Vec<Group<'a>> {
    let mut alike: BTreeMap<(bool, Vec<&str>, &Properties), Vec<BrokerId>> = BTreeMap::new();
    for member in members {
        let names = setting_features(member.features).collect();
        let dynamic = image.properties(&Resource::broker(member.id));
        alike.entry((member.is_broker, names, dynamic)).or_default().push(member.id);
    }
    let mut groups = Vec::new();
    for ((is_broker, names, dynamic), nodes) in alike {
        groups.extend(NodeSettings::decode(names).map(|settings| Group {
            nodes,
            is_broker,
            settings,
            dynamic,
        }));
    }
    groups
}

fn describe(nodes: &[BrokerId]) -> String {
    let sorted: std::collections::BTreeSet<&BrokerId> = nodes.iter().collect();
    let shown: Vec<String> =
        sorted.iter().take(NODES_SHOWN).map(|id| format!("node {id}")).collect();
    match sorted.len() {
        ..=NODES_SHOWN => shown.join(", "),
        count => format!("{} and {} more", shown.join(", "), count - NODES_SHOWN),
    }
}
