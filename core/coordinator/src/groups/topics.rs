//! What the group coordinator needs to know of the metadata.

use klamm_config::Properties;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::{Resource, ResourceKind};
use klamm_protocol::id::Uuid;

/// What the coordinator must know of topics.
pub trait Topics {
    /// Id and number of partitions of the topic of that name.
    fn by_name(&self, name: &str) -> Option<(Uuid, i32)>;
    /// Name and number of partitions of the topic of that id.
    fn by_id(&self, id: Uuid) -> Option<(&str, i32)>;
    /// What is set for a group alone.
    fn set_for(&self, _group: &str) -> &Properties {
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

    fn set_for(&self, group: &str) -> &Properties {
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
