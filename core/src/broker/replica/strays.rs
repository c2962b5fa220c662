//! Recovered logs that belong to no replica of this broker. Source: Kafka's
//! `LogManager.isStrayReplica`.

use super::ReplicaManager;
use crate::broker::context::Context;
use klamm_log::log::FoundLog;
use klamm_log::store::StoreFault;
use klamm_metadata::controller::Image;
use klamm_protocol::id::{DirId, Uuid};
use klamm_protocol::probe;

impl ReplicaManager {
    /// Deletes the log if the metadata shows that its topic was deleted or its replica reassigned.
    /// The log of an unknown topic could be from another cluster. It stays in place, or is renamed
    /// if `may_rename`, as when a snapshot may hide the topic's deletion.
    ///
    /// The broker must have caught up with the metadata, so that no record that creates the topic
    /// is still to come.
    pub(super) fn dispose_of_stray(
        &mut self,
        cx: &mut Context,
        image: &Image,
        dir: DirId,
        found: FoundLog,
        may_rename: bool,
    ) {
        // A stray folder that the operator has moved away comes back as an empty, corrupt log,
        // until the store is asked to forget it.
        let is_corrupt =
            matches!(found.state, Err(StoreFault::Damaged { .. })) && found.topic != Uuid::ZERO;
        let description = format!(
            "the log {} (topic id {}) in {} belongs to no topic",
            found.name,
            found.topic,
            cx.dir(dir).path
        );
        if self.provisioning.was_deleted(found.topic) {
            self.delete_log_of_deleted_topic(cx, found);
        } else if image.was_repaired() {
            let cause = "not assigned to this broker, but a repair of the metadata log may have \
                         dropped its assignment";
            cx.warn(format!(
                "{}: {cause}; renaming its folder to end in -stray. Delete that folder if it is \
                 not needed",
                found.name
            ));
            self.storage.rename_stray(cx, found.name, found.log);
        } else if was_reassigned(cx, image, &found) {
            probe!("the log of a reassigned replica is found at the start");
            cx.info(format!("{}: deleting all segments: the replica was reassigned", found.name));
            self.storage.delete_log(cx, found.name, found.log);
        } else if (may_rename || is_corrupt) && image.topic_by_id(found.topic).is_none() {
            probe!("the log of a topic that was deleted below a snapshot is found at the start");
            cx.warn(format!(
                "{description}; renaming its folder to end in -stray. Delete that folder if it is \
                 not needed"
            ));
            self.storage.rename_stray(cx, found.name, found.log);
        } else {
            cx.warn(format!("{description}; leaving it in place"));
            self.storage.keep_stray(found.name, dir, found.log);
        }
    }

    pub(super) fn delete_log_of_deleted_topic(&mut self, cx: &mut Context, found: FoundLog) {
        probe!("the log of a deleted topic is found at the start");
        cx.info(format!("{}: deleting all segments: the topic was deleted", found.name));
        self.storage.delete_log(cx, found.name, found.log);
    }
}

/// Whether the log's partition exists, but has no replica on this broker.
fn was_reassigned(cx: &Context, image: &Image, found: &FoundLog) -> bool {
    let Some(topic) = image.topic_by_id(found.topic) else { return false };
    topic.partitions.iter().any(|(index, state)| {
        format!("{}-{index}", topic.name) == found.name && !state.replicas.contains(&cx.me())
    })
}
