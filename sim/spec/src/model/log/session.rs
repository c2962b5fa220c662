//! Fetch sessions (KIP-227).

use crate::reads;
use klamm_protocol::id::{BrokerId, PartitionIndex, Uuid};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, PartitionData};
use std::collections::BTreeMap;

/// The open sessions by broker and id.
pub(crate) type Sessions = BTreeMap<(BrokerId, i32), Session>;

/// The owned form of [`reads::Key`].
pub(super) type Key = (String, Uuid, PartitionIndex);

#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    /// The epoch of the next request, or 0 for a fetch without a session.
    pub epoch: i32,
    /// Whether topics are told apart by their ids instead of their names.
    pub uses_topic_ids: bool,
    /// On the idle cluster, in the order in which they get their share of the response.
    pub partitions: Vec<Cached>,
    /// The most partitions that it has had.
    pub peak: usize,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Cached {
    /// As in the last request that listed it.
    pub key: Key,
    /// The name that the topic had when the partition was added.
    pub topic: Option<String>,
    pub wanted: FetchPartition,
    /// The last result. A response that omits the partition repeats it, without the records.
    pub last: Option<PartitionData>,
    /// The consecutive responses that had no records for it, although some were readable.
    pub skipped: usize,
}

impl Session {
    /// Where the session has a partition of the topic with this name and id.
    #[inline]
    pub(crate) fn find(&self, name: Option<&str>, id: Uuid, at: PartitionIndex) -> Option<usize> {
        self.partitions.iter().position(|it| {
            it.key.2 == at
                && if self.uses_topic_ids { it.key.1 == id } else { it.topic.as_deref() == name }
        })
    }

    /// Applies a request's changes. `resolve` gives the name of a topic in it.
    pub(crate) fn update<'a>(
        &mut self,
        request: &'a FetchRequest,
        forgets_first: bool,
        resolve: impl Fn(&'a str, Uuid) -> Option<&'a str>,
    ) {
        let forget = |session: &mut Self| {
            for (name, id, index) in reads::forgotten(request) {
                if let Some(at) = session.find(resolve(name, id), id, index) {
                    session.partitions.remove(at);
                }
            }
        };
        if forgets_first {
            forget(self);
        }
        for ((name, id, index), wanted) in reads::requested(request) {
            let topic = resolve(name, id);
            let cached = match self.find(topic, id, index) {
                Some(at) => &mut self.partitions[at],
                None => {
                    let topic = topic.map(str::to_owned);
                    self.partitions.push_mut(Cached { topic, ..Cached::default() })
                }
            };
            (cached.key, cached.wanted) = ((name.to_owned(), id, index), wanted.clone());
        }
        if !forgets_first && request.session_epoch > 0 {
            forget(self);
        }
        self.epoch = request.session_epoch + 1;
        self.peak = self.peak.max(self.partitions.len());
    }
}
