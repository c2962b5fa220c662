//! The dynamic configs that a broker uses are those of its metadata, whether a record or a snapshot changed them.

use super::{IMAGES_COMPARED_UP_TO, Oracle};
use crate::world::trace::Trace;
use klamm_core::broker::View;
use klamm_core::invariant::Verdict;
use std::hash::{Hash as _, Hasher as _};

impl Oracle {
    /// A node has applied metadata. Deriving its configs is expensive, so it waits for a change of an override or of the number of replicas.
    pub(super) fn see_configs(&mut self, node: u32, view: View<'_>) -> Verdict {
        let image = view.image();
        if image.counts().0.pow(2) > IMAGES_COMPARED_UP_TO || !view.is_serving() {
            return Ok(());
        }
        let mut hasher = Trace::default();
        image.configured().for_each(|resource| (resource, image.properties(resource)).hash(&mut hasher));
        (view.incarnation(), view.partitions().count()).hash(&mut hasher);
        if self.seen(node).configs.replace(hasher.finish()) == Some(hasher.finish()) {
            return Ok(());
        }
        view.outdated_config().map_or(Ok(()), |what| Err(format!("a config in use differs from the metadata [{what}]")))
    }
}
