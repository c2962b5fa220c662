//! The last step of a sequence: a share group consumes one of the logs that the other steps wrote.

use super::produce::leader;
use super::{Action, actions};
use crate::client::{Client, Outcome, To};
use crate::model::admin::configs::GROUP;
use crate::model::admin::{Operation, Resource};
use crate::model::share::{ACCEPT, CLOSE, OPEN, RELEASE, RENEW, SharePartition};
use klamm_protocol::ApiKey;
use klamm_protocol::id::{Offset, Uuid};
use klamm_protocol::wire::api::alter_share_group_offsets::*;
use klamm_protocol::wire::api::delete_groups::DeleteGroupsRequest;
use klamm_protocol::wire::api::describe_share_group_offsets::*;
use klamm_protocol::wire::api::share_acknowledge::*;
use klamm_protocol::wire::api::share_fetch::*;

pub(crate) const ACTIONS: &[Action] = actions![1 ShareFetch consume];
const REQUESTS: usize = 30;
const CONFIGS: [&str; 3] =
    ["share.isolation.level", "share.delivery.count.limit", "share.record.lock.duration.ms"];

async fn consume(client: &mut Client<'_>) -> Outcome {
    let model = client.model();
    let may_read = |topic: &str| {
        [Operation::Read, Operation::Describe]
            .iter()
            .all(|it| model.allows(*it, Resource::Topic, topic))
    };
    let readable = model.used_partitions().into_iter().filter(|((topic, _), _)| may_read(topic));
    // Long logs and those with transactions are preferred.
    let weighted = readable.flat_map(|(partition, it)| {
        std::iter::repeat_n(
            partition,
            it.log.entries_from(it.log.start()).len() + 5 * it.log.transactions().len(),
        )
    });
    let Some(partition) = client
        .draw
        .any(weighted)
        .filter(|_| model.cluster.feature("share.version") > 0 && !client.had_fault())
    else {
        return Ok(());
    };
    let log = client.log(&partition);
    let share = SharePartition {
        // The name is outside the model's prefix, so that no generated ACL affects it.
        group: format!("{}share", model.prefix.trim_end_matches("x-")),
        start: client
            .draw
            .pick(&[log.start(), Offset(client.draw.range(log.start().0..=log.end().0))]),
        partition,
        isolation_level: client.draw.pick(&[0, 1]),
        delivery_limit: client.draw.pick(&[2, 3, 5]),
        lock_ms: model.cluster.number("group.share.max.record.lock.duration.ms", 60_000) as i32,
        ..Default::default()
    };
    client.update(|model| model.share = Some(share.clone()));
    create_group(client, &share).await?;

    // A broker releases the records of a closed session in the background, so a member id is not
    // used again.
    let mut members = [0, 1];
    for next in 2..REQUESTS {
        let member = &mut members[client.draw.below(2)];
        if any_request(client, &format!("member-{member}")).await? == CLOSE {
            *member = next;
        }
    }
    close_sessions(client).await?;
    describe(client).await?;
    drain(client).await?;
    describe(client).await
}

async fn create_group(client: &mut Client<'_>, share: &SharePartition) -> Outcome {
    let isolation = if share.isolation_level == 1 { "read_committed" } else { "read_uncommitted" };
    for (key, value) in CONFIGS.into_iter().zip([
        isolation.to_owned(),
        share.delivery_limit.to_string(),
        share.lock_ms.to_string(),
    ]) {
        client.configure(GROUP, share.group.clone(), key, Some(value)).await?;
    }
    client.settle().await?;
    client.await_high_watermark(&share.partition).await?;
    let partitions = vec![AlterShareGroupOffsetsRequestPartition {
        partition_index: share.partition.1,
        start_offset: share.start,
    }];
    let topics = vec![AlterShareGroupOffsetsRequestTopic {
        topic_name: share.partition.0.clone(),
        partitions,
    }];
    let request = AlterShareGroupOffsetsRequest { group_id: share.group.clone(), topics };
    let since = client.now().at;
    loop {
        let response = client.unchecked(To::Group(share.group.clone()), 0, request.clone()).await?;
        let errors =
            response.responses.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code);
        let Some(error) = errors.chain([response.error_code]).find(|error| !error.is_none()) else {
            return describe(client).await;
        };
        client
            .back_off(since, &format!("AlterShareGroupOffsets fails with {}", error.name()))
            .await?;
    }
}

/// Returns the session epoch of the request.
async fn any_request(client: &mut Client<'_>, member: &str) -> Outcome<i32> {
    let Some(epoch) = client.share().sessions.get(member).copied() else {
        let epoch = client.draw.mostly(OPEN, &[1]);
        return fetch(client, (member, epoch), client.draw.pick(&[1, 3, 100]), Vec::new())
            .await
            .map(|()| epoch);
    };
    let epoch = client.draw.mostly(epoch, &[epoch + 1, CLOSE, CLOSE, CLOSE]);
    if epoch != CLOSE && client.draw.chance(60) {
        let batches =
            if client.draw.chance(30) { any_batches(client, member, false) } else { Vec::new() };
        fetch(client, (member, epoch), client.draw.pick(&[1, 3, 100]), batches).await?;
    } else {
        let renews = epoch != CLOSE
            && client.newest(ApiKey::ShareAcknowledge) >= 2
            && client.draw.chance(20);
        acknowledge(client, (member, epoch), any_batches(client, member, renews)).await?;
    }
    Ok(epoch)
}

/// Draws acknowledgements of the member's records, and sometimes of one that it does not hold.
fn any_batches(client: &Client<'_>, member: &str, renews: bool) -> Vec<AcknowledgementBatch> {
    let open = client.share().deliveries.iter().filter(|(_, it)| !it.is_complete);
    let (own, others): (Vec<_>, Vec<_>) =
        open.partition(|(_, it)| it.holder.as_deref() == Some(member));
    let foreign = client
        .draw
        .any(others.iter().filter(|(_, it)| it.holder.is_some()))
        .filter(|_| client.draw.chance(15));
    let share = client.draw.pick(&[50, 100]);
    let kinds = [ACCEPT, RELEASE, RELEASE, 3, if renews { RENEW } else { RELEASE }];
    let usual = client.draw.pick(&kinds);
    let chosen = own.iter().filter(|_| client.draw.chance(share)).chain(foreign);
    let mut acks: Vec<_> =
        chosen.map(|(offset, _)| (**offset, client.draw.mostly(usual, &kinds))).collect();
    acks.sort();
    batches_of(&acks)
}

fn batches_of(acks: &[(Offset, i8)]) -> Vec<AcknowledgementBatch> {
    let batch = |run: &[(Offset, i8)]| {
        let is_uniform = run.iter().all(|(_, kind)| *kind == run[0].1);
        let acknowledge_types = run
            .iter()
            .map(|(_, kind)| *kind)
            .take(if is_uniform { 1 } else { run.len() })
            .collect();
        AcknowledgementBatch {
            first_offset: run[0].0,
            last_offset: run[run.len() - 1].0,
            acknowledge_types,
        }
    };
    acks.chunk_by(|one, next| one.0.plus(1) == next.0).map(batch).collect()
}

/// Accepts records until the group has completed all that it can read.
async fn drain(client: &mut Client<'_>) -> Outcome {
    let member = "last";
    let log = client.log(&client.share().partition);
    let mut since = client.now().at;
    let end = log.readable_end(client.share().isolation_level);
    while let Some(offset) = client.share().pending(&log).into_iter().find(|offset| *offset < end) {
        if client.had_fault() || client.share().has_failed {
            break;
        }
        let epoch = client.share().sessions.get(member).copied().unwrap_or(OPEN);
        fetch(client, (member, epoch), 500, Vec::new()).await?;
        let held = client.share().deliveries.iter().filter(|(_, it)| it.holder.is_some());
        let batches = batches_of(&Vec::from_iter(held.map(|(offset, _)| (*offset, ACCEPT))));
        if batches.is_empty() {
            client
                .back_off(since, &format!("the share group does not deliver offset {offset}"))
                .await?;
        } else {
            acknowledge(client, (member, epoch + 1), batches).await?;
            since = client.now().at;
        }
    }
    close_sessions(client).await
}

async fn fetch(
    client: &mut Client<'_>,
    (member, epoch): (&str, i32),
    max_records: i32,
    batches: Vec<AcknowledgementBatch>,
) -> Outcome {
    let (share, topic_id) = (client.share(), client.share_topic_id());
    let partitions = vec![FetchPartition {
        partition_index: share.partition.1,
        acknowledgement_batches: batches,
    }];
    let request = ShareFetchRequest {
        group_id: Some(share.group.clone()),
        member_id: Some(member.to_owned()),
        share_session_epoch: epoch,
        max_wait_ms: 20,
        min_bytes: 1,
        max_records,
        batch_size: max_records,
        share_acquire_mode: client.draw.pick(&[0, 1]),
        topics: vec![FetchTopic { topic_id, partitions }],
        ..Default::default()
    };
    client.send(leader(&share.partition), request).await.map(drop)
}

async fn acknowledge(
    client: &mut Client<'_>,
    (member, epoch): (&str, i32),
    batches: Vec<AcknowledgementBatch>,
) -> Outcome {
    let (share, topic_id) = (client.share(), client.share_topic_id());
    let is_renew_ack = batches.iter().any(|it| it.acknowledge_types.contains(&RENEW));
    let is_empty = batches.is_empty();
    let partitions = vec![AcknowledgePartition {
        partition_index: share.partition.1,
        acknowledgement_batches: batches,
    }];
    let topics = Vec::from_iter((!is_empty).then_some(AcknowledgeTopic { topic_id, partitions }));
    let group_id = Some(share.group.clone());
    let member_id = Some(member.to_owned());
    let request = ShareAcknowledgeRequest {
        group_id,
        member_id,
        share_session_epoch: epoch,
        is_renew_ack,
        topics,
    };
    let version = if is_renew_ack {
        client.newest(ApiKey::ShareAcknowledge)
    } else {
        client.version(ApiKey::ShareAcknowledge)
    };
    client.call(leader(&share.partition), version, request).await.map(drop)
}

async fn close_sessions(client: &mut Client<'_>) -> Outcome {
    for member in client.share().sessions.clone().into_keys() {
        acknowledge(client, (&member, CLOSE), Vec::new()).await?;
    }
    Ok(())
}

async fn describe(client: &mut Client<'_>) -> Outcome {
    let group_id = client.share().group.clone();
    let version = client.newest(ApiKey::DescribeShareGroupOffsets);
    let to = To::Group(group_id.clone());
    let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id, topics: None }];
    let request = DescribeShareGroupOffsetsRequest { groups, ..Default::default() };
    client
        .eventually("the share partition is storing its state", to, version, request)
        .await
        .map(drop)
}

pub(super) async fn clean_up(client: &mut Client<'_>) -> Outcome {
    let Some(group) = client.model().share.as_ref().map(|share| share.group.clone()) else {
        return Ok(());
    };
    let request = DeleteGroupsRequest { groups_names: vec![group.clone()] };
    client.unchecked(To::Group(group.clone()), 2, request).await?;
    for key in CONFIGS {
        client.configure(GROUP, group.clone(), key, None).await?;
    }
    Ok(())
}

impl Client<'_> {
    fn share(&self) -> &SharePartition {
        self.model().share.as_ref().expect("the step has set it")
    }

    fn share_topic_id(&self) -> Uuid {
        self.topic_id(&self.share().partition.0)
    }
}
