//! Expands the incremental fetches of followers: each also repeats the positions that its session
//! holds (KIP-227).

use super::Step;
use klamm_core::broker::View;
use klamm_protocol::Request;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::ConnId;
use klamm_protocol::id::PartitionId;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, ReplicaState};
use klamm_spec::reads;

type Positions = SortedMap<PartitionId, FetchPartition>;

#[derive(Debug, Default)]
pub(super) struct FetchSessions {
    /// Fetches that wait until the broker has joined its cluster.
    held: Vec<(ConnId, FetchRequest)>,
    /// Full fetches, until their response gives the session id.
    opening: SortedMap<ConnId, Positions>,
    sessions: SortedMap<i32, Positions>,
}

impl FetchSessions {
    /// Visits every position that the fetches of this step report.
    pub(super) fn expand(
        &mut self,
        step: Step<'_>,
        mut visit: impl FnMut(&ReplicaState, PartitionId, &FetchPartition),
    ) {
        let events = step.events;
        self.held.retain(|(conn, _)| !events.closed.contains(conn));
        let held = std::mem::take(&mut self.held);
        let arrived = events.requests.iter().filter_map(|(conn, it)| {
            if let Request::Fetch(fetch) = it { Some((conn, fetch)) } else { None }
        });
        for (conn, fetch) in held.iter().map(|(conn, fetch)| (conn, fetch)).chain(arrived) {
            let error = events
                .fetch_responses
                .iter()
                .find(|(of, ..)| of == conn)
                .map(|(_, error, _)| *error);
            if error.is_some_and(|error| !error.is_none())
                || fetch.topics.iter().any(|topic| topic.topic_id == View::METADATA.topic)
            {
                continue;
            }
            if error.is_none() && !step.view.is_serving() {
                self.held.push((*conn, fetch.clone()));
            } else {
                for (id, position) in self.update(*conn, fetch) {
                    visit(&fetch.replica_state, *id, position);
                }
            }
        }
        for (conn, _, session) in &events.fetch_responses {
            if let Some(positions) = self.opening.remove(conn)
                && *session != 0
            {
                self.sessions.insert(*session, positions);
            }
        }
        for conn in &events.closed {
            self.opening.remove(conn);
        }
    }

    fn update(&mut self, conn: ConnId, fetch: &FetchRequest) -> &Positions {
        let positions = if fetch.session_epoch > 0 {
            self.sessions.entry(fetch.session_id).or_default()
        } else {
            self.sessions.remove(&fetch.session_id);
            self.opening.entry(conn).or_default()
        };
        for (_, topic, index) in reads::forgotten(fetch) {
            positions.remove(&PartitionId { topic, index });
        }
        for ((_, topic, index), position) in reads::requested(fetch) {
            positions.insert(PartitionId { topic, index }, position.clone());
        }
        positions
    }
}
