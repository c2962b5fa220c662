//! Takes the brokers' reports about their log directories and unreachable leaders, and applies them
//! to the ISRs. The decisions are in `klamm_metadata::controller::Demotions`.

use super::QuorumController;
use crate::broker::context::Context;
use crate::broker::health_reports;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaManager;
use klamm_metadata::controller::{Demoted, HealthReport, Plan};
use klamm_protocol::request::Token;
use klamm_protocol::wire::api::alter_partition::AlterPartitionRequest;
use klamm_protocol::wire::api::klamm::{ReportHealthRequest, ReportHealthResponse};
use klamm_protocol::{guard, probe};

impl QuorumController {
    /// The response does not wait for the commit. The broker's next report gets the new leaders.
    pub(crate) fn handle_health_report(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        body: &ReportHealthRequest,
    ) -> ReportHealthResponse {
        let mut response = ReportHealthResponse::default();
        if body.wants_leaders {
            response.leaders = health_reports::encode_leaders(metadata.image(), body.broker_id);
        }
        // The records would be committed only after the stall, which the other disks may share.
        if self.sessions.is_some() && !cx.is_metadata_stalled() {
            self.demote(cx, metadata, replicas, health_reports::decode(body));
        }
        response
    }

    fn demote(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        report: HealthReport,
    ) {
        let broker = report.broker;
        let worst = report.dirs.iter().max_by_key(|(_, dir)| dir.condition).copied();
        let unreachable: Vec<_> = metadata
            .planned()
            .brokers()
            .keys()
            .copied()
            .filter(|id| report.unreachable.contains(id))
            .collect();
        // A broker that cannot follow the metadata log would not see the request for a handover.
        let can_hand_over = !report.wants_leaders;
        let report = HealthReport { unreachable: unreachable.clone(), ..report };
        let Plan { records, response: Demoted { replicas: removed, leaders } } =
            self.demotions.report(cx.now(), &cx.planner(metadata.planned()), report);
        let is_deferred = can_hand_over && self.defers_demotion(cx, metadata, replicas, &records);
        if let Some((id, dir)) = worst
            && !records.is_empty()
            && !is_deferred
        {
            probe!("the replicas in an impaired log directory are demoted");
            let condition = dir.condition.name();
            cx.warn(format!(
                "log directory {id} of broker {broker} is {condition}: removing it from {removed} \
                 ISRs, moving {leaders} leaderships"
            ));
            metadata.propose(cx, replicas, records);
        }
        for id in guard!(UnreachableLeaderStays, unreachable) {
            let Plan { records, response: Demoted { replicas: removed, leaders } } =
                self.demotions.demote_unreachable(&cx.planner(metadata.planned()), id);
            if !records.is_empty() {
                probe!("a broker that its followers cannot reach is demoted");
                cx.warn(format!(
                    "other brokers cannot reach broker {id}: removing it from {removed} ISRs, \
                     moving {leaders} leaderships"
                ));
                metadata.propose(cx, replicas, records);
            }
        }
    }

    pub(crate) fn handle_alter_partition(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
        token: Token,
        body: &AlterPartitionRequest,
    ) {
        self.demotions.expire(cx.now());
        let plan = cx.planner(metadata.planned()).alter_partition(body, &self.demotions);
        self.propose(cx, metadata, replicas, token, plan);
    }
}
