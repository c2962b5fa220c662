//! `klamm group describe`: a group's members, offsets and lag, whichever protocol it has.

use super::lag::{self, Progress};
use super::share::{self, ShareGroup};
use crate::brokers::Connected;
use crate::cli::ask::{briefly, reach, refusal};
use crate::cli::offsets::Offsets;
use crate::cli::output::{Output, Table, outln, printable};
use anyhow::{Context as _, Result};
use klamm_client::admin::reset;
use klamm_client::lag::owners;
use klamm_net::client::admin::Admin;
use klamm_protocol::ApiKey;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::consumer_group_describe::ConsumerGroupDescribeRequest;
use klamm_protocol::wire::api::describe_groups::DescribeGroupsRequest;
use klamm_protocol::wire::api::streams_group_describe::StreamsGroupDescribeRequest;
use klamm_sys::poll_until;
use serde_json::json;
use std::collections::BTreeMap;

/// A group's committed offsets.
pub(super) async fn committed(admin: &mut Admin, at: &Address, group: &str) -> Result<Offsets> {
    reset::committed(&mut Connected(admin), at, group).await
}

/// A group's committed offsets, once its coordinator is available.
pub(super) async fn find_committed(admin: &mut Admin, group: &str) -> Result<Offsets> {
    let read = async |admin: &mut Admin| {
        let at = admin.coordinator(group).await?;
        committed(admin, &at, group).await
    };
    poll_until!(reach(), read(admin).await, |it| it.is_ok())
}

/// A group, whichever protocol it has.
struct Described {
    state: String,
    members: usize,
    assignor: String,
    owners: BTreeMap<TopicPartition, String>,
}

/// The coordinator's answer: the group, or an error code and its message.
type Outcome = Result<Described, (ErrorCode, Option<String>)>;

async fn ask_coordinator(admin: &mut Admin, at: &Address, name: &str) -> Result<Outcome> {
    admin.negotiate(at, ApiKey::DescribeGroups, 6).await?;
    // An older broker has no such groups, and a newer one says which are none.
    if admin.negotiate(at, ApiKey::ConsumerGroupDescribe, 1).await.is_ok() {
        let request = ConsumerGroupDescribeRequest {
            group_ids: vec![name.to_owned()],
            include_authorized_operations: false,
        };
        let response = admin.call_at(at, request, 1).await?;
        if let Some(group) =
            response.groups.into_iter().find(|group| !is_other_type(group.error_code))
        {
            if !group.error_code.is_none() {
                return Ok(Err((group.error_code, group.error_message)));
            }
            let owners = owners::consumer(&group, |member| {
                format!("{} {}", member.member_id, member.client_host)
            });
            return Ok(Ok(Described {
                state: group.group_state,
                members: group.members.len(),
                assignor: group.assignor_name,
                owners,
            }));
        }
    }
    let request = DescribeGroupsRequest {
        groups: vec![name.to_owned()],
        include_authorized_operations: false,
    };
    let response = admin.call_at(at, request, 6).await?;
    let group = response
        .groups
        .into_iter()
        .next()
        .with_context(|| format!("the broker's response does not include `{name}`"))?;
    if group.error_code == ErrorCode::GROUP_ID_NOT_FOUND
        && let Some(outcome) = ask_for_streams_group(admin, at, name).await?
    {
        return Ok(outcome);
    }
    if !group.error_code.is_none() {
        return Ok(Err((group.error_code, group.error_message)));
    }
    let owners =
        owners::classic(&group, |member| format!("{} {}", member.member_id, member.client_host));
    Ok(Ok(Described {
        state: group.group_state,
        members: group.members.len(),
        assignor: group.protocol_data,
        owners,
    }))
}

/// `None` if there is no streams group of this name.
async fn ask_for_streams_group(
    admin: &mut Admin,
    at: &Address,
    name: &str,
) -> Result<Option<Outcome>> {
    if admin.negotiate(at, ApiKey::StreamsGroupDescribe, 0).await.is_err() {
        return Ok(None);
    }
    let request =
        StreamsGroupDescribeRequest { group_ids: vec![name.to_owned()], ..Default::default() };
    let response = admin.call_at(at, request, 0).await?;
    let Some(group) = response.groups.into_iter().find(|group| !is_other_type(group.error_code))
    else {
        return Ok(None);
    };
    if !group.error_code.is_none() {
        return Ok(Some(Err((group.error_code, group.error_message))));
    }
    let mut owners =
        owners::streams(&group, |member| format!("{} {}", member.member_id, member.client_host));
    let inputs: SortedSet<String> = owners.keys().map(|part| part.topic.to_string()).collect();
    let topics = admin.metadata(Some(&Vec::from_iter(inputs))).await?.topics;
    let counts: BTreeMap<_, _> = topics
        .iter()
        .filter_map(|topic| Some((topic.name.as_deref()?, topic.partitions.len())))
        .collect();
    owners.retain(|part, _| {
        counts
            .get(&*part.topic)
            .is_some_and(|count| usize::try_from(part.partition.0).is_ok_and(|it| it < *count))
    });
    Ok(Some(Ok(Described {
        state: group.group_state,
        members: group.members.len(),
        assignor: "sticky".to_owned(),
        owners,
    })))
}

fn is_other_type(code: ErrorCode) -> bool {
    [ErrorCode::GROUP_ID_NOT_FOUND, ErrorCode::UNSUPPORTED_VERSION].contains(&code)
}

/// Retries briefly while the coordinator moves or loads.
async fn read(admin: &mut Admin, name: &str) -> Result<(Address, Outcome, Offsets)> {
    let mut at;
    let quick = poll_until!(
        reach(),
        {
            at = admin.coordinator(name).await?;
            briefly(read_at(admin, &at, name)).await
        },
        |it| it.is_ok()
    );
    // A coordinator that is only slow gets the full timeout.
    let (outcome, offsets) = match quick {
        Ok(found) => found,
        Err(_) => {
            at = admin.coordinator(name).await?;
            read_at(admin, &at, name).await?
        }
    };
    Ok((at, outcome, offsets))
}

async fn read_at(admin: &mut Admin, at: &Address, name: &str) -> Result<(Outcome, Offsets)> {
    match ask_coordinator(admin, at, name).await? {
        Err((code, message)) if code.is_retriable() => {
            Err(refusal(&format!("`{name}`"), code, message.as_deref()))
        }
        Err(error) => Ok((Err(error), Offsets::new())),
        Ok(group) => Ok((Ok(group), committed(admin, at, name).await?)),
    }
}

/// The number of members. `None` if there is no such group.
pub(super) async fn members(admin: &mut Admin, name: &str) -> Result<Option<usize>> {
    Ok(match read(admin, name).await?.1 {
        // That is how Kafka 3.9 describes a group that does not exist.
        Ok(group) => (group.state != "Dead").then_some(group.members),
        Err((ErrorCode::GROUP_ID_NOT_FOUND, _)) => None,
        // Committing offsets needs other permissions.
        Err(_) => Some(0),
    })
}

/// Completes what the coordinator has answered, if it is a share group.
async fn with_progress(
    admin: &mut Admin,
    name: &str,
    (at, outcome, committed): (&Address, Outcome, Offsets),
) -> Result<(Described, Progress)> {
    let is_missing = matches!(outcome, Err((ErrorCode::GROUP_ID_NOT_FOUND, _)));
    if is_missing
        && let Some(ShareGroup { state, members, assignor, owners, starts, lags, .. }) =
            share::find(admin, at, name).await?
    {
        let progress = Progress { committed: starts, owners: owners.clone(), reported: lags };
        return Ok((Described { state, members, assignor, owners }, progress));
    }
    let group = outcome
        .map_err(|(code, message)| refusal(&format!("`{name}`"), code, message.as_deref()))?;
    let progress = Progress { committed, owners: group.owners.clone(), reported: BTreeMap::new() };
    Ok((group, progress))
}

/// The progress of a group whose coordinator is known.
pub(super) async fn progress(admin: &mut Admin, at: &Address, name: &str) -> Result<Progress> {
    let outcome = ask_coordinator(admin, at, name).await?;
    let offsets = if outcome.is_ok() { committed(admin, at, name).await? } else { Offsets::new() };
    Ok(with_progress(admin, name, (at, outcome, offsets)).await?.1)
}

pub(super) async fn describe(admin: &mut Admin, name: &str, output: Output) -> Result<()> {
    let (at, outcome, committed) = read(admin, name).await?;
    let may_be_share_group = outcome.is_err();
    let (group, progress) = with_progress(admin, name, (&at, outcome, committed)).await?;
    let counts =
        if may_be_share_group { share::counts(admin, name).await? } else { BTreeMap::new() };
    let bounds = lag::bounds(admin, std::iter::once(&progress)).await?;
    let (lags, (starts, ends)) = (progress.lags(&bounds), &bounds);
    let (mut rows, mut deleted) = (Vec::new(), Vec::new());
    for (part, lag) in &lags {
        let end = ends.get(part);
        let start = starts.get(part).copied().unwrap_or(Offset::ZERO);
        let at = progress.committed.get(part);
        deleted.extend(at.filter(|at| **at < start).map(|at| (part, start.since(*at), start)));
        rows.push([
            json!(&*part.topic),
            json!(part.partition.0),
            json!(at.map(|at| at.0)),
            json!(end.map(|end| end.0)),
            json!(lag),
            json!(group.owners.get(part)),
        ]);
    }
    let table = Table::new(["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "MEMBER"], rows);
    let Described { state, members, assignor, .. } = group;
    let is_known = lags.values().any(Option::is_some) || (lags.is_empty() && members == 0);
    let total = is_known.then(|| lags.values().flatten().sum::<i64>());
    if output.json {
        let mut object = json!({
            "group": name, "state": state, "members": members, "assignor": assignor, "coordinator": at.to_string(),
            "partitions": table.to_json(), "total_lag": total,
            "deleted_unread": deleted.iter().map(|(_, count, _)| count).sum::<i64>(),
        });
        if !counts.is_empty() {
            object["records"] = json!(counts);
        }
        outln!("{object}");
        return Ok(());
    }
    let assignor = if assignor.is_empty() { "-".to_owned() } else { printable(&assignor) };
    outln!(
        "{}: {state}, {members} member(s), assignor {assignor}, coordinator {at}",
        printable(name)
    );
    table.print();
    match total {
        None => outln!("total lag: unknown"),
        Some(total) if lags.values().any(Option::is_none) => {
            outln!("total lag: {total}, without the partitions whose end is unknown")
        }
        Some(total) => outln!("total lag: {total}"),
    }
    if !counts.is_empty() {
        let all: Vec<_> =
            counts.iter().map(|(outcome, count)| format!("{count} {outcome}")).collect();
        outln!("records since the brokers started: {}", printable(&all.join(", ")));
    }
    for (part, count, start) in deleted {
        outln!(
            "{part}: {count} records were deleted before the group consumed them; the log start \
             offset is {start}"
        );
    }
    Ok(())
}
