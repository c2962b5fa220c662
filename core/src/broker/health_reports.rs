//! Converts a broker's report of its health, and the leaders in the response, to and from
//! `ReportHealth` (docs/internals/adr/0020).

use klamm_metadata::controller::{DirCondition, DirReport, HealthReport, Image};
use klamm_protocol::id::{BrokerId, LeaderEpoch, PartitionId, Uuid};
use klamm_protocol::wire::api::klamm::{DirHealth, PartitionLeader, ReportHealthRequest};
use std::time::Duration;

/// The current leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CurrentLeader {
    pub(crate) leader: Option<BrokerId>,
    pub(crate) epoch: LeaderEpoch,
}

pub(super) fn encode(report: &HealthReport) -> ReportHealthRequest {
    let dir = |(directory_id, dir): &(Uuid, DirReport)| DirHealth {
        directory_id: *directory_id,
        condition: dir.condition as i8,
        wait_ms: dir.wait.as_millis().try_into().unwrap_or(i64::MAX),
    };
    ReportHealthRequest {
        broker_id: report.broker,
        incarnation_id: report.incarnation,
        dirs: report.dirs.iter().map(dir).collect(),
        unreachable_brokers: report.unreachable.clone(),
        wants_leaders: report.wants_leaders,
    }
}

/// Leaves out directories with an unknown condition or a negative wait.
pub(super) fn decode(request: &ReportHealthRequest) -> HealthReport {
    let dir = |dir: &DirHealth| {
        let condition = DirCondition::from_code(dir.condition)?;
        let wait = Duration::from_millis(dir.wait_ms.try_into().ok()?);
        Some((dir.directory_id, DirReport { condition, wait }))
    };
    let unreachable = request.unreachable_brokers.iter().copied();
    HealthReport {
        broker: request.broker_id,
        incarnation: request.incarnation_id,
        dirs: request.dirs.iter().filter_map(dir).collect(),
        unreachable: unreachable.filter(|id| *id != request.broker_id).collect(),
        wants_leaders: request.wants_leaders,
    }
}

/// The leaders of all partitions that are assigned to `broker`.
pub(super) fn encode_leaders(image: &Image, broker: BrokerId) -> Vec<PartitionLeader> {
    let leader = |id: PartitionId| {
        let state = image.partition(id)?;
        Some(PartitionLeader {
            topic_id: id.topic,
            partition_index: id.index,
            leader_id: state.leader.unwrap_or(BrokerId(-1)),
            leader_epoch: state.leader_epoch,
        })
    };
    image.assigned(broker).filter_map(leader).collect()
}

pub(super) fn decode_leader(it: &PartitionLeader) -> (PartitionId, CurrentLeader) {
    let leader = (it.leader_id.0 >= 0).then_some(it.leader_id);
    let id = PartitionId { topic: it.topic_id, index: it.partition_index };
    (id, CurrentLeader { leader, epoch: it.leader_epoch })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::fixture::{ME, PEER, dir_id};

    #[test]
    fn a_report_is_read_back_without_its_invalid_entries() {
        let slow = DirReport { condition: DirCondition::Slow, wait: Duration::from_millis(700) };
        let report = HealthReport {
            broker: ME,
            incarnation: Uuid([4; 16]),
            dirs: vec![(dir_id(0), slow)],
            unreachable: vec![PEER],
            wants_leaders: true,
        };
        let mut request = encode(&report);
        request.unreachable_brokers.push(ME);
        for (condition, wait_ms) in [(5, 0), (-1, 0), (4, -1)] {
            request.dirs.push(DirHealth { directory_id: dir_id(1), condition, wait_ms });
        }
        assert_eq!(decode(&request), report);
    }
}
