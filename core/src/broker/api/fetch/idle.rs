//! Idle partitions of fetch sessions. A fetch examines only the others, so its cost does not grow
//! with the size of the session.
//!
//! A partition becomes idle when its sender has everything that a response could say about it. It
//! becomes active again when its replica changes in any way, when a request names it, and at the
//! session's periodic review, which records a follower's fetches and applies changed ACLs.

use super::lookup::{Logs, Lookup};
use super::session::{PartitionRequest, Reported};
use super::{Fetch, FetchHandler};
use crate::broker::config::period;
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::{METADATA, ReplicaManager};
use klamm_protocol::id::PartitionId;
use klamm_protocol::request::Token;
use klamm_protocol::{guard, probe};
use std::time::Duration;

const REVIEW_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// A follower that stops fetching an idle partition leaves its ISR later by at most this.
pub(super) fn review_interval(cx: &Context) -> Duration {
    (period(cx.config().replica_lag_max_ms) / 3).min(REVIEW_INTERVAL_MAX)
}

impl FetchHandler {
    /// Activates the partition in all sessions, and adds it to their delayed fetches.
    pub(crate) fn on_partition_changed(&mut self, id: PartitionId) {
        while let Some((session, token, request)) = self.sessions.activate_next(id) {
            // A session outlives its connection, whose id a driver may use again.
            if let Some(fetch) = guard!(IdlePartitionNotWoken, self.delayed.get_mut(token))
                && fetch.session.id() == Some(session)
            {
                probe!("an idle partition joins a delayed fetch");
                fetch.partitions.push(request);
                self.woken.insert(token);
            }
        }
    }

    /// After the response to `fetch`, marks the partitions of its session that have become idle.
    pub(super) fn find_idle(
        &mut self,
        cx: &Context,
        metadata: &MetadataManager,
        replicas: &mut ReplicaManager,
        token: Token,
        fetch: &Fetch,
    ) {
        // The preferred replica depends on the progress of the followers.
        if cx.config().is_rack_aware
            && fetch.sender.rack.as_ref().is_some_and(|rack| !rack.is_empty())
        {
            return;
        }
        self.sessions.deactivate(fetch.session, token, |request, reported, review_at| {
            let id = fetch
                .sender
                .resolve(metadata.image(), replicas, request)
                .filter(|id| *id != METADATA)?;
            let is_idle = Logs { cx, metadata, replicas }.has_nothing_new(
                &fetch.sender,
                id,
                request,
                reported,
            ) && fetch.sender.replica.is_none_or(|(follower, _)| {
                replicas.suspend_follower_tracking(id, follower, review_at)
            });
            is_idle.then_some(id)
        });
    }

    /// Asserts that a response could say nothing new about any idle partition that was touched, and
    /// that none is missing from a delayed fetch.
    pub(super) fn check_idle(&self, logs: &Logs<'_>) {
        let table = logs.replicas.table();
        for partition in table.touched().filter(|_| !table.has_unreported_changes()) {
            for (sender, request, reported) in self.sessions.idle(partition.id) {
                assert!(
                    logs.has_nothing_new(sender, partition.id, request, reported),
                    "{} is wrongly idle in a session",
                    partition.folder()
                );
            }
        }
        for (session, token, active) in self.sessions.active_counts() {
            let fetch = self.delayed.get(token).filter(|fetch| fetch.session.id() == Some(session));
            let examined = fetch.map_or(active, |fetch| fetch.partitions.len());
            assert_eq!(
                examined, active,
                "a delayed fetch ignores active partitions of its session"
            );
        }
    }
}

impl Logs<'_> {
    fn has_nothing_new(
        &self,
        sender: &super::Sender,
        id: PartitionId,
        request: &PartitionRequest,
        reported: Reported,
    ) -> bool {
        let (Lookup::Empty, Some(source)) = self.look_up(sender, Some(id), request) else {
            return false;
        };
        request.offset >= source.readable_end(sender)
            && reported == Reported { high: source.high, start: source.start, failed: false }
    }
}
