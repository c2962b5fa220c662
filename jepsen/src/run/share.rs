//! The share workload: every client sends to a few keys, polls as a member of one share group, and
//! acknowledges each poll.

use anyhow::{Result, bail};
use klamm_checker::history::{Acknowledged, Action, Key, Mop, Offset, Op, Process, Stage, Value};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::rng::Rng;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use rand::RngExt as _;
use std::collections::BTreeSet;

pub(super) const GROUP: &str = "jepsen-share";
pub(super) const KEYS: u32 = 4;
/// Kafka's highest limit. A record whose deliveries are all lost in faults would look like a lost
/// one.
pub(super) const DELIVERIES_MAX: i16 = 25;
const CRASH_ONE_IN: u32 = 2000;
const GROUP_RESOURCE: i8 = 32;

/// The nodes' settings: short timeouts, and a small topic for the group's state that is pruned
/// often.
pub(super) fn properties(nodes: u32) -> Vec<String> {
    let group = [
        ("min.session.timeout.ms", 6000),
        ("session.timeout.ms", 6000),
        ("min.heartbeat.interval.ms", 1000),
        ("heartbeat.interval.ms", 1000),
        ("min.record.lock.duration.ms", 4000),
        ("record.lock.duration.ms", 4000),
        ("max.delivery.count.limit", DELIVERIES_MAX.unsigned_abs().into()),
    ];
    let topic = [
        ("num.partitions", 4),
        ("replication.factor", nodes.min(3)),
        ("min.isr", nodes.min(2)),
        ("prune.interval.ms", 10_000),
    ];
    let topic = topic
        .into_iter()
        .map(|(key, value)| format!("share.coordinator.state.topic.{key}={value}"));
    group
        .into_iter()
        .map(|(key, value): (_, u32)| format!("group.share.{key}={value}"))
        .chain(topic)
        .collect()
}

/// Sets the group's configs, before any fault.
pub(super) async fn configure(bootstrap: Vec<Address>, isolation: &str) -> Result<()> {
    let limit = DELIVERIES_MAX.to_string();
    let configs = [
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", isolation),
        ("share.delivery.count.limit", &limit),
    ];
    let configs = configs
        .map(|(name, value)| AlterableConfig {
            name: name.into(),
            config_operation: 0,
            value: Some(value.into()),
        })
        .into();
    let resources = vec![AlterConfigsResource {
        resource_type: GROUP_RESOURCE,
        resource_name: GROUP.to_owned(),
        configs,
    }];
    let response = Admin::new(bootstrap)
        .call(IncrementalAlterConfigsRequest { resources, validate_only: false }, 1)
        .await?;
    if let Some(it) = response.responses.iter().find(|it| !it.error_code.is_none()) {
        bail!(
            "cannot configure the share group: {}",
            it.error_message.as_deref().unwrap_or(it.error_code.name())
        );
    }
    // A broker has them at the latest when it has the topics, which are created afterwards.
    Ok(())
}

#[derive(Default)]
pub(super) struct ShareWorkload {
    last_value: i64,
    /// The processes whose last poll had records.
    holders: BTreeSet<Process>,
    /// Records that were sent or delivered, and those of them that the group may be done with.
    known: BTreeSet<(Key, Offset)>,
    complete: BTreeSet<(Key, Offset)>,
    is_last_phase: bool,
}

impl ShareWorkload {
    /// `None` in the last phase, when no record is left.
    pub(super) fn next(
        &mut self,
        process: Process,
        is_replaced: bool,
        rng: &mut Rng,
    ) -> Option<Action> {
        if self.holders.contains(&process) {
            Some(Acknowledged::action(&[]))
        } else if self.is_last_phase {
            (self.complete.len() < self.known.len()).then(Action::poll)
        } else if is_replaced || rng.random_ratio(1, CRASH_ONE_IN) {
            Some(Action::Crash)
        } else if rng.random() {
            self.last_value += 1;
            Some(Action::send(Key(rng.random_range(0..KEYS)), Value(self.last_value)))
        } else {
            Some(Action::poll())
        }
    }

    pub(super) fn completed(&mut self, op: &Op) {
        self.holders.remove(&op.process);
        for mop in op.action.mops().iter().filter(|_| op.stage == Stage::Ok) {
            match mop {
                Mop::Send { key, offset, .. } => {
                    self.known.extend(offset.map(|offset| (*key, offset)))
                }
                Mop::Poll(polled) => self
                    .holders
                    .extend(polled.iter().any(|polled| !polled.is_empty()).then_some(op.process)),
            }
        }
        for it in Acknowledged::of(op).into_iter().flatten() {
            self.known.insert((it.key, it.offset));
            self.complete.extend(it.may_complete().then_some((it.key, it.offset)));
        }
    }

    pub(super) fn begin_last_phase(&mut self) {
        self.is_last_phase = true;
    }
}
