//! Applies the settings that the nodes have registered, and raises an alert while they differ.

use crate::broker::context::{Alert, Context};
use klamm_metadata::controller::image::{Resource, ResourceKind};
use klamm_metadata::controller::{Agreement, Change, Image};
use klamm_metadata::quorum::Voters;
use klamm_protocol::id::{BrokerId, Uuid};

/// What the settings in use were derived from, besides the dynamic configs.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterSettings {
    members: Vec<(BrokerId, Uuid)>,
    has_acls: bool,
}

impl ClusterSettings {
    /// Must precede everything else that acts on `changes`. New overrides are added to them as a
    /// change of this broker's configs.
    pub(super) fn refresh(
        &mut self,
        cx: &mut Context,
        image: &Image,
        voters: Option<&Voters>,
        changes: &mut Vec<Change>,
    ) {
        let members = || image.members(voters).map(|member| (member.id, member.incarnation));
        let is_broker_config = |change: &Change| matches!(change, Change::Configured { resource } if resource.kind == ResourceKind::Broker);
        if self.has_acls == image.has_acls()
            && members().eq(self.members.iter().copied())
            && !changes.iter().any(is_broker_config)
        {
            return;
        }
        (self.members, self.has_acls) = (members().collect(), image.has_acls());
        let agreement = Agreement::new(
            image,
            voters,
            cx.config(),
            cx.quorum_config().roles.broker,
            cx.status().incarnation(),
        );
        let (overrides, authorizer) = (agreement.overrides(), agreement.authorizer());
        // Before its own registration, a node replays differences that may have ended long ago.
        let differences =
            if agreement.is_registered() { agreement.differences() } else { Vec::new() };
        if overrides != cx.config().overrides {
            changes.push(Change::Configured { resource: Resource::broker(cx.me()) });
        }
        cx.apply_cluster_settings(overrides, authorizer);
        cx.set_alert(
            Alert::SettingsDiffer,
            (!differences.is_empty()).then(|| differences.join("; ")),
        );
    }
}
