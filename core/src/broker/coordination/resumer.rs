//! `DeadLetterResumer`: asks leaders to load the share partitions whose records wait for dead
//! letters. After a leader change, only a fetch would load them otherwise.

use crate::broker::context::{CONTROL_TIMEOUT, Calls, Context, broker_peer};
use crate::broker::io::Lane;
use klamm_coordinator::share::ShareKey;
use klamm_metadata::controller::Image;
use klamm_metadata::controller::features::OWN_APIS;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, CallId};
use klamm_protocol::wire::api::klamm::{ArchivingPartition, ResumeDeadLettersRequest};

/// Share partitions in one request.
const REQUEST_MAX: usize = 1000;

#[derive(Clone, Debug, Default)]
pub(crate) struct DeadLetterResumer {
    calls: Calls<()>,
}

impl DeadLetterResumer {
    /// Returns whether there were any. The coordinator repeats its keys, so nothing is retried here.
    pub(crate) fn send(&mut self, cx: &mut Context, image: &Image, keys: &[ShareKey]) -> bool {
        if keys.is_empty() {
            return false;
        }
        let mut by_leader = SortedMap::<BrokerId, Vec<ArchivingPartition>>::new();
        for ShareKey { id, group } in keys {
            let leader = image.partition(*id).and_then(|partition| partition.leader);
            let Some(leader) = leader.filter(|leader| serves_request(image, *leader)) else {
                continue;
            };
            by_leader.entry(leader).or_default().push(ArchivingPartition {
                group_id: group.to_string(),
                topic_id: id.topic,
                partition_index: id.index,
            });
        }
        for (leader, all) in by_leader {
            let Some(peer) = broker_peer(cx, image, leader, Lane::Control) else { continue };
            for partitions in all.chunks(REQUEST_MAX) {
                let request = ResumeDeadLettersRequest { partitions: partitions.to_vec() };
                self.calls.send(cx, peer.clone(), request, CONTROL_TIMEOUT, ());
            }
        }
        true
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(&mut self, call: CallId) {
        self.calls.take(call);
    }
}

fn serves_request(image: &Image, broker: BrokerId) -> bool {
    let levels = image.brokers().get(&broker).and_then(|it| it.features.get(OWN_APIS.0));
    levels.is_some_and(|(_, max)| *max >= 2)
}
