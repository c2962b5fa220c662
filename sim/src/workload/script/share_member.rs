//! A member of a share group that reads one partition, by default the first of its topic.

use super::{Outcome, Script, requests, require_ok};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, PartitionIndex, Uuid};
use klamm_protocol::wire::api::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use klamm_protocol::wire::api::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, ShareAcknowledgeRequest,
};
use klamm_protocol::wire::api::share_fetch::{
    AcknowledgementBatch, FetchPartition, FetchTopic, PartitionData, ShareFetchRequest,
};
use klamm_protocol::wire::api::share_group_heartbeat::ShareGroupHeartbeatRequest;
use klamm_protocol::wire::batch::Batch;

/// Kafka's `AcknowledgeType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ack {
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
}

/// An offset and its delivery count.
pub(crate) type Delivery = (i64, i16);

pub(crate) struct ShareMember {
    script: Script,
    group: &'static str,
    id: String,
    topic: &'static str,
    topic_id: Uuid,
    partition: PartitionIndex,
    member_epoch: i32,
    /// The node of its session, and the epoch of the next request.
    session: Option<(u32, i32)>,
}

impl ShareMember {
    pub(crate) fn new(
        script: Script,
        group: &'static str,
        id: String,
        (topic, topic_id): (&'static str, Uuid),
    ) -> Self {
        Self {
            script,
            group,
            id,
            topic,
            topic_id,
            partition: PartitionIndex(0),
            member_epoch: 0,
            session: None,
        }
    }

    pub(crate) fn of_partition(self, index: i32) -> Self {
        Self { partition: PartitionIndex(index), ..self }
    }

    /// Joins the group or stays in it. Returns whether the response assigns a partition.
    pub(crate) async fn heartbeat(&mut self, coordinator: u32) -> Outcome<bool> {
        let request = ShareGroupHeartbeatRequest {
            group_id: self.group.to_owned(),
            member_id: self.id.clone(),
            member_epoch: std::mem::take(&mut self.member_epoch),
            rack_id: None,
            subscribed_topic_names: Some(vec![self.topic.to_owned()]),
        };
        let response = self.script.call_ok(coordinator, request).await?;
        self.member_epoch = response.member_epoch;
        Ok(response.assignment.is_some_and(|it| !it.topic_partitions.is_empty()))
    }

    pub(crate) async fn leave(&mut self, coordinator: u32) -> Outcome {
        self.member_epoch = -1;
        self.heartbeat(coordinator).await.map(|_| self.member_epoch = 0)
    }

    pub(crate) fn has_session(&self, node: u32) -> bool {
        self.session.is_some_and(|(own, _)| own == node)
    }

    /// Acquires up to `records`. Unless `is_strict`, the last batch is acquired whole. The inner
    /// error is the broker's.
    pub(crate) async fn fetch(
        &mut self,
        node: u32,
        records: i32,
        is_strict: bool,
    ) -> Outcome<Outcome<Vec<Delivery>>> {
        let epoch =
            self.session.take().filter(|(own, _)| *own == node).map_or(0, |(_, epoch)| epoch);
        let request = ShareFetchRequest {
            group_id: Some(self.group.to_owned()),
            member_id: Some(self.id.clone()),
            share_session_epoch: epoch,
            max_wait_ms: 200,
            max_records: records,
            share_acquire_mode: is_strict.into(),
            topics: vec![FetchTopic {
                topic_id: self.topic_id,
                partitions: vec![FetchPartition {
                    partition_index: self.partition,
                    ..Default::default()
                }],
            }],
            ..Default::default()
        };
        let response = self.script.call(node, request).await?;
        self.session = response.error_code.is_none().then_some((node, epoch + 1));
        let mut partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
        let data = partitions.next().unwrap_or_default();
        Ok(require_ok("ShareFetch", response.error_code)
            .and(require_ok("ShareFetch", data.error_code))
            .map(|()| self.deliveries(&data)))
    }

    fn deliveries(&self, data: &PartitionData) -> Vec<Delivery> {
        let ranges = data.acquired_records.iter();
        let acquired: Vec<Delivery> = ranges
            .flat_map(|it| {
                (it.first_offset.0..=it.last_offset.0).map(|offset| (offset, it.delivery_count))
            })
            .collect();
        let (batches, _) =
            Batch::readable(&data.records.as_ref().and_then(|it| it.bytes()).unwrap_or_default());
        let sent = batches
            .first()
            .zip(batches.last())
            .map(|(first, last)| first.header().base_offset.0..last.header().next_offset().0);
        if let Some((offset, _)) = acquired
            .iter()
            .find(|(offset, _)| sent.as_ref().is_none_or(|sent| !sent.contains(offset)))
        {
            let what = format!(
                "share group {}: offset {offset} of {} was acquired, but not sent",
                self.group, self.topic
            );
            self.script.shared().borrow_mut().violations.push(what);
        }
        acquired
    }

    /// Sends acknowledgements, in the order of their offsets. Returns the error of the request, or
    /// else that of the partition.
    pub(crate) async fn acknowledge(
        &mut self,
        acks: &[(i64, Ack)],
        closes: bool,
    ) -> Outcome<ErrorCode> {
        let (node, epoch) = self.session.take().ok_or("there is no share session")?;
        let batch = |&(offset, ack): &(i64, Ack)| AcknowledgementBatch {
            first_offset: Offset(offset),
            last_offset: Offset(offset),
            acknowledge_types: vec![ack as i8],
        };
        let partition = AcknowledgePartition {
            partition_index: self.partition,
            acknowledgement_batches: acks.iter().map(batch).collect(),
        };
        let request = ShareAcknowledgeRequest {
            group_id: Some(self.group.to_owned()),
            member_id: Some(self.id.clone()),
            share_session_epoch: if closes { -1 } else { epoch },
            is_renew_ack: acks.iter().any(|(_, ack)| *ack == Ack::Renew),
            topics: vec![AcknowledgeTopic { topic_id: self.topic_id, partitions: vec![partition] }],
        };
        let response = self.script.call(node, request).await?;
        if !response.error_code.is_none() {
            return Ok(response.error_code);
        }
        self.session = (!closes).then_some((node, epoch + 1));
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        Ok(requests::first("ShareAcknowledge", partitions)?.error_code)
    }

    /// The start offset and the lag.
    pub(crate) async fn progress(&self, coordinator: u32) -> Outcome<(i64, i64)> {
        let groups = vec![DescribeShareGroupOffsetsRequestGroup {
            group_id: self.group.to_owned(),
            topics: None,
        }];
        let request = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
        let group = self.script.call(coordinator, request).await?.groups.pop().unwrap_or_default();
        require_ok("DescribeShareGroupOffsets", group.error_code)?;
        let mut partitions = group
            .topics
            .into_iter()
            .filter(|it| it.topic_id == self.topic_id)
            .flat_map(|it| it.partitions);
        let own = partitions
            .find(|it| it.partition_index == self.partition)
            .ok_or("DescribeShareGroupOffsets lacks the partition")?;
        require_ok("DescribeShareGroupOffsets", own.error_code)
            .map(|()| (own.start_offset.0, own.lag))
    }
}
