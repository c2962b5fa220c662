//! Deletes the folders of topics that are gone or no longer tiered. Such a folder stays garbage, so
//! old metadata does no harm.

use super::REQUESTS_MAX;
use crate::broker::context::{Context, Operations};
use klamm_config::remote::RemoteTopicId;
use klamm_log::remote::{RemoteOp, RemoteOutcome, layout};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::Ticket;
use klamm_protocol::{guard, probe};

/// Some stores keep listing an empty folder. A second deletion removes what an upload in flight has
/// added.
const DELETIONS_MAX: u8 = 2;

#[derive(Clone, Debug, Default)]
pub(super) struct Purger {
    /// `None` for the listing.
    requests: Operations<Option<RemoteTopicId>>,
    queue: SortedSet<RemoteTopicId>,
    /// How often each folder of the last listing has been deleted.
    deletions: SortedMap<RemoteTopicId, u8>,
}

impl Purger {
    pub(super) fn start_round(&mut self, cx: &mut Context, image: &Image) {
        if let Some(last) = image.last_remote_id()
            && self.requests.len() == 0
        {
            self.requests
                .insert(cx.remote(RemoteOp::List { dir: layout::topics_dir(last.owner()) }), None);
        }
    }

    /// The next round deletes every listed folder once more, since a write that has timed out can
    /// take effect much later.
    pub(super) fn distrust_deletions(&mut self) {
        self.deletions.values_mut().for_each(|count| *count = (*count).min(DELETIONS_MAX - 1));
    }

    pub(super) fn awaits(&self, ticket: Ticket) -> bool {
        self.requests.contains(ticket)
    }

    /// The round ends unless `may_delete`.
    pub(super) fn on_remote(
        &mut self,
        cx: &mut Context,
        image: &Image,
        ticket: Ticket,
        outcome: RemoteOutcome,
        may_delete: bool,
    ) {
        match (self.requests.take(ticket).flatten(), outcome) {
            (None, Ok(reply)) => self.find_garbage(image, &reply.into_names()),
            (Some(id), Ok(_)) => *self.deletions.entry(id).or_default() += 1,
            (_, Err(fault)) => cx.report_bucket_error(&format!(
                "cannot remove the objects of deleted topics: {fault}"
            )),
        }
        if !may_delete {
            self.queue.clear();
        }
        while self.requests.len() < REQUESTS_MAX
            && let Some(id) = self.queue.pop_first()
        {
            probe!("the objects of a deleted topic are removed");
            if !self.deletions.contains_key(&id) {
                cx.info(format!(
                    "tiered storage: deleting {id}, whose topic was deleted or is no longer tiered"
                ));
            }
            self.requests.insert(cx.remote(RemoteOp::DeleteAll { dir: id.to_string() }), Some(id));
        }
    }

    fn find_garbage(&mut self, image: &Image, names: &[String]) {
        let Some(dir) = image.last_remote_id().map(|last| layout::topics_dir(last.owner())) else {
            return;
        };
        let live: SortedSet<RemoteTopicId> = image.tiered_topics().map(|(_, id)| id).collect();
        let folders =
            names.iter().filter_map(|name| RemoteTopicId::parse(&format!("{dir}/{name}")));
        self.queue = folders
            .filter(|id| image.has_issued(*id) && guard!(DeletedTopicStays, !live.contains(id)))
            .collect();
        self.deletions.retain(|id, _| self.queue.contains(id));
        self.queue.retain(|id| self.deletions.get(id).is_none_or(|count| *count < DELETIONS_MAX));
    }
}
