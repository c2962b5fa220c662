//! The cluster metadata that the coordinators depend on.

use klamm_config::Properties;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::{Resource, ResourceKind};
use klamm_protocol::id::Uuid;

/// A coordinator's view of topics and group configs.
pub trait Topics {
    /// The id and partition count of the topic with this name.
    fn by_name(&self, name: &str) -> Option<(Uuid, i32)>;
    /// The name and partition count of the topic with this id.
    fn by_id(&self, id: Uuid) -> Option<(&str, i32)>;
    /// The configs that are set for this group.
    fn group_config(&self, _group: &str) -> &Properties {
        static NONE: Properties = Properties::new();
        &NONE
    }
    /// The names that a regular expression can match.
    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_>;
    /// A number that changes with the permissions that limit `names`.
    fn permissions_version(&self) -> u64 {
        0
    }
}

impl Topics for Image {
    fn by_name(&self, name: &str) -> Option<(Uuid, i32)> {
        self.topic(name).map(|topic| (topic.id, topic.partition_count()))
    }

    fn group_config(&self, group: &str) -> &Properties {
        self.properties(&Resource { kind: ResourceKind::Group, name: group.to_owned() })
    }

    fn by_id(&self, id: Uuid) -> Option<(&str, i32)> {
        self.topic_by_id(id).map(|topic| (&*topic.name, topic.partition_count()))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.topics().map(|topic| &*topic.name))
    }

    fn permissions_version(&self) -> u64 {
        self.security().acls().fingerprint()
    }
}
