//! Rejects edited plans that cannot run, so that they are not mistaken for failing runs.

use super::CLUSTER;
use super::nodes::properties;
use crate::plan::{Fault, Plan};
use crate::plan::{LOG_DIRS, NODES_MAX, PARTITIONS};
use klamm_config::BrokerConfig;
use klamm_protocol::ApiKey;
use klamm_protocol::id::BrokerId;
use std::fmt::Display;
use std::ops::RangeInclusive;

const DAY_NS: u64 = 86_400_000_000_000;

fn within<T: PartialOrd + Display>(
    field: &str,
    value: T,
    range: RangeInclusive<T>,
) -> Result<(), String> {
    if range.contains(&value) {
        Ok(())
    } else {
        Err(format!("{field} is {value}, expected {} to {}", range.start(), range.end()))
    }
}

impl Plan {
    /// Checks that the plan describes a cluster and a workload that can run.
    ///
    /// # Errors
    /// The first field that is out of range.
    pub fn validate(&self) -> Result<(), String> {
        within("`nodes`", self.nodes, 1..=NODES_MAX)?;
        within("`controllers`", self.controllers, 0..=self.nodes - 1)
            .map_err(|why| format!("{why}, fewer than `nodes`"))?;
        let brokers =
            i16::try_from(self.nodes - self.controllers).expect("the number of nodes is limited");
        within("`replication`", self.replication, 1..=brokers)?;
        within("`min_isr`", self.min_isr, 1..=NODES_MAX)?;
        within("`disks`", self.disks as usize, 1..=LOG_DIRS.len())?;
        within("`keys`", self.keys, 1..=100)?;
        within(
            "the number of `topics`",
            self.topics.len(),
            self.keys.div_ceil(PARTITIONS) as usize..=100,
        )?;
        for topic in &self.topics {
            within("`topics.replication`", topic.replication, 1..=brokers)?;
        }
        self.validate_producers()?;
        for topic in &self.topics {
            within("`topics.min_isr`", topic.min_isr, 1..=i16::MAX)?;
        }
        within("`readers`", self.readers, 0..=10)?;
        within("`delay[1]`", self.delay.1, 0..=DAY_NS)?;
        within("`delay[0]`", self.delay.0, 0..=self.delay.1)?;
        within("`load`", self.load, 0..=DAY_NS)?;
        within("`relay`", self.relay, 0..=100)?;
        within("`recall`", self.recall, 0..=100)?;
        within("`open_files`", self.open_files, 1..=1 << 20)?;
        within("`index_run`", self.index_run, 1..=1 << 20)?;
        within("`session_ms`", self.session_ms, 4..=3_600_000)?;
        within("`lag_ms`", self.lag_ms, 1..=3_600_000)?;
        if let Some(quorum) = self.quorum {
            within("`quorum.first`", quorum.first, 1..=NODES_MAX)?;
        }
        if let Some(tiering) = self.tiering {
            within("`tiering.faults`", tiering.faults, 0..=100)?;
            within("`tiering.latency`", tiering.latency, 0..=DAY_NS)?;
        }
        if self.transactions.is_none()
            && (self.share_group.is_some() || self.streams_group.is_some())
        {
            return Err("`share_group` and `streams_group` need `transactions`".to_owned());
        }
        if let Some(knobs) = self.transactions {
            within("`transactions.duplicates`", knobs.duplicates, 0..=100)?;
            within(
                "`transactions.think` in ns",
                knobs.think.as_nanos(),
                1_000_000..=DAY_NS.into(),
            )?;
        }
        if let Some(knobs) = self.security {
            within("`security.think` in ns", knobs.think.as_nanos(), 1_000_000..=DAY_NS.into())?;
        }
        within("`kafka.nodes`", self.kafka.map_or(1, |knobs| knobs.nodes), 1..=7)?;
        within("`disk_stall_ms`", self.disk_stall_ms, 1..=3_600_000)?;
        self.validate_faults()?;
        let fixed = properties(self, self.nodes)
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        BrokerConfig::new(BrokerId(1), CLUSTER, Vec::new(), Vec::new(), fixed)
            .map(drop)
            .map_err(|why| format!("it sets an invalid property: {why}"))
    }

    fn validate_producers(&self) -> Result<(), String> {
        within("the number of `producers`", self.producers.len(), 1..=100)?;
        for producer in &self.producers {
            within("`producers.processes`", producer.processes, 1..=1_000)?;
        }
        for producer in &self.producers {
            within("`producers.acks`", producer.acks, -1..=1)?;
        }
        if self.producers.iter().any(|producer| producer.idempotent && producer.acks != -1) {
            return Err("`producers.acks` must be -1 if `producers.idempotent` is true".to_owned());
        }
        for producer in &self.producers {
            let timeout = producer.request_timeout.as_nanos();
            within("`producers.request_timeout` in ns", timeout, 1_000_000..=DAY_NS.into())?;
        }
        Ok(())
    }

    fn validate_faults(&self) -> Result<(), String> {
        for (at, fault) in &self.faults {
            within("the time of a fault", *at, 0..=DAY_NS)?;
            within("the duration of a fault", fault.lasts().unwrap_or(0), 0..=DAY_NS)?;
            if let Fault::DelayMessage { api, .. } = fault {
                ApiKey::from_number(*api)
                    .ok_or_else(|| format!("`delay-message.api` is {api}, expected an API key"))?;
            }
            if let Fault::Rot { node, .. } = fault {
                within("`rot.node`", *node, 1..=self.nodes)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_generated_plan_is_valid_and_an_impossible_one_names_its_field() {
        for seed in 0..300 {
            assert_eq!(
                Plan::general(seed).on([0, 0, 100][seed as usize % 3]).validate(),
                Ok(()),
                "seed {seed}"
            );
        }
        let plan = Plan::plain(0, 3);
        assert_eq!(
            Plan { nodes: 0, ..plan.clone() }.validate().unwrap_err(),
            "`nodes` is 0, expected 1 to 1000"
        );
        assert_eq!(
            Plan { replication: 4, ..plan }.validate().unwrap_err(),
            "`replication` is 4, expected 1 to 3"
        );
    }
}
