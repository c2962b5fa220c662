//! The leader of the metadata quorum resigns exactly when no majority has fetched for 1.5 ×
//! `controller.quorum.fetch.timeout.ms` (KAFKA-15489), unless it shuts down, cannot write its log,
//! is removed from the voters or learns of a newer epoch.

use super::{Since, Step};
use klamm_core::broker::View;
use klamm_log::partition::{METADATA_TOPIC, Partition};
use klamm_metadata::invariant::Verdict;
use klamm_metadata::quorum::{Replica, Voters};
use klamm_protocol::Request;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LeaderEpoch};
use klamm_protocol::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Resignation {
    /// The epoch that the node led after the previous step.
    epoch: Option<LeaderEpoch>,
    /// When each voter last fetched in that epoch, or else since when it could have.
    last_contact: SortedMap<BrokerId, Since>,
    /// When it last began to save its election state. The timeout of a winner may run from then.
    elected: Instant,
}

impl Resignation {
    pub(super) fn on_election_change(&mut self, now: Instant) {
        self.elected = now;
    }

    pub(super) fn check(&mut self, step: Step<'_>) -> Verdict {
        let view = step.view;
        let led = std::mem::replace(&mut self.epoch, step.view.quorum_led());
        let Some(voters) = led.or(self.epoch).and_then(|_| view.quorum_voters()) else {
            return Ok(());
        };
        let metadata = view.partition(View::METADATA);
        if led != self.epoch {
            let has_resigned = self.epoch.is_none()
                && metadata.and_then(Partition::follower).map(|it| it.epoch) == led;
            let had_majority = self.has_majority(step, voters, |since| since.earliest);
            self.last_contact.clear();
            if has_resigned
                && had_majority
                && voters.get(view.id()).is_some()
                && !view.is_on_its_way_down()
                && !view.is_metadata_stalled()
            {
                return Err("resigned, although a majority of the voters was fetching".to_owned());
            }
        }
        let Some(epoch) = self.epoch else { return Ok(()) };
        self.last_contact.retain(|id, _| voters.get(*id).is_some());
        let earliest = if led == self.epoch { step.now } else { self.elected };
        for voter in voters.iter() {
            self.last_contact.entry(voter.id).or_insert(Since { earliest, latest: step.now });
        }
        for (_, request) in &step.events.requests {
            let sender =
                fetcher(request).filter(|(replica, of)| *of == epoch && voters.contains(*replica));
            let Some(last_contact) = sender.and_then(|((id, _), _)| self.last_contact.get_mut(&id))
            else {
                continue;
            };
            last_contact.latest = step.now;
            // The request for a snapshot that is gone need not count.
            if matches!(request, Request::Fetch(_)) {
                last_contact.earliest = step.now;
            }
        }
        if self.has_majority(step, voters, |since| since.latest) {
            return Ok(());
        }
        Err(format!(
            "still leads the quorum, although no majority of the voters is fetching [epoch \
             {epoch}]"
        ))
    }

    fn has_majority(&self, step: Step<'_>, voters: &Voters, time: fn(&Since) -> Instant) -> bool {
        let is_recent = |since| step.now.since(time(since)) < step.bounds.quorum_fetch * 3 / 2;
        voters
            .iter()
            .filter(|voter| {
                voter.id == step.view.id() || self.last_contact.get(&voter.id).is_none_or(is_recent)
            })
            .count()
            > voters.len() / 2
    }
}

/// Who fetches the metadata log or a snapshot of it, and in which epoch.
fn fetcher(request: &Request) -> Option<(Replica, LeaderEpoch)> {
    if let Request::FetchSnapshot(fetch) = request {
        let partition = fetch
            .topics
            .first()
            .filter(|topic| topic.name == METADATA_TOPIC)?
            .partitions
            .first()?;
        return Some((
            (fetch.replica_id, partition.replica_directory_id),
            partition.current_leader_epoch,
        ));
    }
    let Request::Fetch(fetch) = request else { return None };
    let partition = fetch
        .topics
        .first()
        .filter(|topic| topic.topic_id == View::METADATA.topic)?
        .partitions
        .first()?;
    Some((
        (fetch.replica_state.replica_id, partition.replica_directory_id),
        partition.current_leader_epoch,
    ))
}
