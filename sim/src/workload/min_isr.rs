//! An operator that changes `min.insync.replicas` while clients produce. Raising it withholds
//! acknowledgements. Lowering it releases waiting requests and clears the ELR (KIP-966).
//!
//! All minimums are raised while a node has stale metadata. They are lowered when followers begin
//! to lag, to leave room for that.

use super::SharedState;
use crate::plan::TopicKnobs;
use crate::plan::{Fault, Plan};
use crate::random::Random as _;
use crate::workload::connection::Connection;
use crate::workload::task::Task;
use klamm_config::Durability;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::{Request, Response};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The resource type of a topic in config requests.
const TOPIC: i8 = 2;

/// Changes `min.insync.replicas`.
pub struct MinIsrOperator {
    /// The topics, each with its range of allowed values.
    topics: Vec<(String, RangeInclusive<i16>)>,
    every: Duration,
    shared: SharedState,
    rng: Rng,
    next: Instant,
    /// When to set all topics at once, and how far below the replication factor. The next change is
    /// last.
    scheduled_changes: Vec<(Instant, i16)>,
}

impl MinIsrOperator {
    /// Changes one topic at intervals of about `every`.
    #[must_use]
    pub(crate) fn of_plan(plan: &Plan, every: Duration, shared: SharedState) -> Self {
        // If a node may lose acknowledged records, they must also be on another one.
        let least = |knobs: &TopicKnobs| {
            if plan.loses_a_copy() && !(knobs.unclean && plan.durability == Durability::Fsync) {
                2
            } else {
                1
            }
        };
        let topics = plan.topics.iter().enumerate().map(|(at, knobs)| {
            (format!("t{at}"), least(knobs)..=knobs.replication.max(least(knobs)))
        });
        let topics = topics.collect();
        let next = Instant::default().after(every);
        let mut rng = rng::stream(plan.seed, "minimum in sync");
        let mut rise = |(at, fault): &(u64, Fault)| {
            let late = fault.stale_metadata().filter(|late| !late.is_empty())?;
            // Before the first lagging follower rejoins.
            let after = if matches!(fault, Fault::Laggards { .. }) {
                late.start
            } else {
                rng.random_range(late)
            };
            Some((Instant(at + after), 0))
        };
        let fall = |(at, fault): &(u64, Fault)| {
            matches!(fault, Fault::Laggards { .. }).then_some((Instant(*at), 1))
        };
        let mut scheduled_changes: Vec<(Instant, i16)> = plan
            .faults
            .iter()
            .filter_map(&mut rise)
            .chain(plan.faults.iter().filter_map(fall))
            .collect();
        scheduled_changes.shared_sort_by(|one, other| other.cmp(one));
        Self { topics, every, shared, rng, next, scheduled_changes }
    }
}

impl Task for MinIsrOperator {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(
            self.scheduled_changes.last().map_or(self.next, |(at, _)| self.next.min(*at)),
        )
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        let scheduled = self.scheduled_changes.pop_if(|(at, _)| *at <= now.at);
        if scheduled.is_none() {
            self.next = now.at.after(self.every.mul_f64(self.rng.random_range(0.2..1.8)));
        }
        if !self.shared.borrow().topics_created {
            return;
        }
        let set = |topic: &String, value: i16| {
            let configs = vec![AlterableConfig {
                name: "min.insync.replicas".to_owned(),
                config_operation: 0,
                value: Some(value.to_string()),
            }];
            AlterConfigsResource { resource_type: TOPIC, resource_name: topic.clone(), configs }
        };
        let resources = if let Some((_, less)) = scheduled {
            self.topics
                .iter()
                .map(|(topic, range)| set(topic, (range.end() - less).max(*range.start())))
                .collect()
        } else {
            let (topic, range) = &self.topics[self.rng.random_range(0..self.topics.len())];
            vec![set(topic, self.rng.random_range(range.clone()))]
        };
        connection.send_request(
            now,
            1,
            Request::IncrementalAlterConfigs(IncrementalAlterConfigsRequest {
                resources,
                ..Default::default()
            }),
        );
    }

    fn on_response(&mut self, _: Now, _: &mut Connection, response: &Response) {
        let Response::IncrementalAlterConfigs(response) = response else { return };
        let refused = response.responses.iter().find(|result| {
            matches!(
                result.error_code,
                ErrorCode::INVALID_CONFIG
                    | ErrorCode::INVALID_REQUEST
                    | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            )
        });
        if let Some(result) = refused {
            self.shared.borrow_mut().violations.push(format!(
                "setting min.insync.replicas failed with {} [{}]",
                result.error_code,
                result.error_message.as_deref().unwrap_or_default()
            ));
        }
    }
}
