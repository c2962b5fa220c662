//! The active controller changes an ISR only as its leader asks, or together with a member's
//! registration, the assignment or an election. It demotes only a member that reports an impaired
//! directory or is reported as unreachable, and never below `min.insync.replicas`.

use super::Step;
use klamm_core::broker::legacy::HEALTH_TOPIC;
use klamm_metadata::controller::image::Resource;
use klamm_metadata::controller::{DirCondition, Record};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::Request;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::BrokerId;
use klamm_protocol::id::PartitionId;

const MIN_ISR: &str = "min.insync.replicas";

#[derive(Debug, Default)]
pub(super) struct IsrRecords {
    /// The ISRs that this controller has written, committed or not.
    written: SortedMap<PartitionId, Vec<BrokerId>>,
    /// The same for the `min.insync.replicas` of topics.
    minimums: SortedMap<String, Option<String>>,
}

impl IsrRecords {
    pub(super) fn check(&mut self, step: Step<'_>) -> Verdict {
        for record in &step.events.records {
            if let Record::Config(config) = record
                && config.name == MIN_ISR
            {
                self.minimums.insert(config.resource_name.clone(), config.value.clone());
            }
            let Record::PartitionChange(change) = record else { continue };
            let (id, Some(after)) =
                (PartitionId { topic: change.topic_id, index: change.partition_id }, &change.isr)
            else {
                continue;
            };
            let before = self
                .written
                .insert(id, after.clone())
                .or_else(|| Some(step.view.image().partition(id)?.isr.clone()));
            let Some(before) = before.filter(|_| !is_requested(step, id, after, false)) else {
                continue;
            };
            // The controller may leave demoted replicas out of an expansion.
            if before.iter().all(|member| after.contains(member))
                && is_requested(step, id, after, true)
            {
                continue;
            }
            let is_elected_from_outside =
                after.contains(&change.leader) && !before.contains(&change.leader);
            let may_leave = |member| {
                is_elected_from_outside
                    || step.events.records.iter().any(|record| deactivates(record, member))
                    || changes_assignment(step, id)
                    || (is_reported(step, member) && after.len() >= self.minimum(step, id))
            };
            let added =
                after.iter().find(|member| !before.contains(member) && **member != change.leader);
            if let Some(member) = added.or_else(|| {
                before.iter().find(|member| !after.contains(member) && !may_leave(**member))
            }) {
                let topic = step
                    .view
                    .image()
                    .topic_by_id(id.topic)
                    .map_or("a new topic", |topic| &topic.name);
                let verb = if added.is_some() { "added" } else { "removed" };
                return Err(format!(
                    "{verb} an ISR member without a request or a cause [broker {member}, \
                     {topic}-{}]",
                    id.index
                ));
            }
        }
        Ok(())
    }

    fn minimum(&self, step: Step<'_>, id: PartitionId) -> usize {
        let image = step.view.image();
        let Some((topic, state)) = image.topic_by_id(id.topic).zip(image.partition(id)) else {
            return 1;
        };
        let committed = || image.properties(&Resource::topic(&topic.name)).get(MIN_ISR).cloned();
        let own = self.minimums.get(&*topic.name).cloned().unwrap_or_else(committed);
        let configured =
            own.as_deref().or(step.view.static_setting(MIN_ISR)).and_then(|text| text.parse().ok());
        // A reassignment may just have removed replicas.
        state
            .min_isr(configured.unwrap_or(1))
            .min(state.replicas.len() - state.removing.len().max(state.adding.len()))
    }
}

fn is_reported(step: Step<'_>, broker: BrokerId) -> bool {
    let is_impaired = |code: i32| code > DirCondition::Probation as i32;
    let is_own = broker == step.view.id()
        && step.view.dir_health().iter().any(|(_, condition, _)| is_impaired(*condition as i32));
    let reports = |request: &Request| {
        if let Request::ReportHealth(report) = request {
            return report.unreachable_brokers.contains(&broker)
                || (report.broker_id == broker
                    && report.dirs.iter().any(|dir| is_impaired(dir.condition.into())));
        }
        let Request::Vote(vote) = request else { return false };
        let topics = vote.topics.iter().filter(|topic| topic.topic_name == HEALTH_TOPIC);
        let mut entries = topics.flat_map(|topic| topic.partitions.iter().skip(1));
        entries.any(|entry| match entry.partition_index.0 {
            -1 => entry.last_offset.0 == i64::from(broker.0),
            code => entry.replica_id == broker && is_impaired(code),
        })
    };
    is_own
        || step.view.unreachable_brokers().contains(&broker)
        || step.events.requests.iter().any(|(_, request)| reports(request))
}

fn is_requested(step: Step<'_>, id: PartitionId, isr: &[BrokerId], may_omit: bool) -> bool {
    // An expansion that completes a reassignment also removes the former replicas.
    let matches = |requested: Vec<BrokerId>| {
        isr.iter().all(|it| requested.contains(it))
            && (requested.len() == isr.len() || may_omit || changes_assignment(step, id))
    };
    let requests =
        step.events.requests.iter().filter_map(|(_, it)| {
            if let Request::AlterPartition(it) = it { Some(it) } else { None }
        });
    let partitions = requests
        .flat_map(|it| &it.topics)
        .filter(|topic| topic.topic_id == id.topic)
        .flat_map(|topic| &topic.partitions);
    let remote = partitions
        .filter(|it| it.partition_index == id.index)
        .map(|it| it.new_isr_with_epochs.iter().map(|it| it.broker_id).collect());
    let local = step.view.partition(id).and_then(|partition| partition.leader()?.isr()?.proposed());
    remote.chain(local.map(|members| members.iter().copied().collect())).any(matches)
}

fn changes_assignment(step: Step<'_>, id: PartitionId) -> bool {
    step.events.records.iter().any(|record| {
        let Record::PartitionChange(it) = record else { return false };
        (it.topic_id, it.partition_id) == (id.topic, id.index)
            && (it.replicas.is_some() || it.directories.is_some())
    })
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other records do not take a broker out of service"
)]
fn deactivates(record: &Record, broker: BrokerId) -> bool {
    match record {
        Record::RegisterBroker(it) => it.broker_id == broker,
        Record::UnregisterBroker(it) => it.broker_id == broker,
        Record::BrokerRegistrationChange(it) => it.broker_id == broker && it.fenced >= 0,
        _ => false,
    }
}
