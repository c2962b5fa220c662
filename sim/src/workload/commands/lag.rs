//! The lag monitor, which is restarted now and then, and a group that keeps up and then stops.

use super::session::{Offsets, Session};
use crate::plan::Plan;
use crate::random::Random as _;
use crate::workload::key_of;
use crate::workload::script::{Outcome, Script, require};
use klamm_client::admin::reset;
use klamm_client::lag::notify::{Notifier, Rules};
use klamm_client::lag::{Cluster, Committed, PartitionReport, Poller, Settings, Status};
use klamm_protocol::id::Offset;
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::record::Records;
use klamm_protocol::{ApiKey, Response};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const GROUP: &str = "stopping";
const INTERVALS: usize = 3;
/// The monitor keeps the exact times of this many end offsets, also when it saves them.
const EXACT_ENDS: usize = 32;

/// What the cluster has told the monitor.
#[derive(Default)]
struct Observed {
    /// The end offsets over time. A lower one replaces the higher ones.
    ends: BTreeMap<TopicPartition, Vec<(Timestamp, Offset)>>,
    /// The last commit that was read from the log, by group.
    read: BTreeMap<(String, TopicPartition), Offset>,
    /// The groups whose last status was not OK.
    alarms: BTreeSet<String>,
}

pub(super) async fn run(session: &mut Session, _: &Plan, rng: &mut Rng) -> Outcome {
    // A node's clock may be wrong by any amount, which would expire its commits.
    let settings = Settings { intervals: INTERVALS, expire: Duration::MAX, ..Settings::default() };
    let rules = Rules { send_interval: Duration::ZERO, send_close: true, ..Rules::default() };
    let mut notifier = Notifier::new(Rules { send_once: true, ..rules }, 1);
    let (mut cluster, mut poller) = (Cluster::new(settings.clone()), Poller::default());
    let mut observed = Observed::default();
    // The monitor reads some partitions of the offsets topic. It only polls the other groups.
    let mut positions = vec![Offset::ZERO; rng.random_range(0..=2)];
    let last_commit = rng.random_range(0..10);
    for round in 0.. {
        session.script.sleep(Duration::from_secs(2)).await;
        if rng.random_ratio(1, 12) {
            let saved = cluster.saved_history();
            (cluster, poller) = (Cluster::new(settings.clone()), Poller::default());
            cluster.restore(saved.clone());
            require("lag monitor: the restored history", cluster.saved_history().lags, saved.lags)?;
        }
        session.begin(usize::MAX);
        let topics = poller.look_at_topics(session).await;
        topics.record(&mut cluster, session.script.wall());
        check_tails(session, &topics.look.ends)?;
        observed.add_ends(session);
        let mut ends = session.listed(-1);
        ends.retain(|part, _| key_of(part).is_some());
        if round <= last_commit
            && let Ok(at) = session.coordinator(GROUP).await
            && reset::commit(session, &at, GROUP, &ends).await.is_ok()
        {
            session.require_no_error(&[ApiKey::OffsetCommit])?;
        }
        for (index, position) in (0..).zip(&mut positions) {
            for it in read_commits(session, index, position).await.unwrap_or_default() {
                cluster.read_commit(session.script.wall(), &it.group, &it.part, it.offset, it.at);
                observed.read.insert((it.group, it.part), it.offset);
            }
        }
        let groups = poller.look_at_groups(session, |_| true).await;
        let now = session.script.wall();
        if groups.look.has_all_groups {
            check_all_listed(session)?;
        }
        groups.record(&mut cluster, now);
        cluster.record_lag(now);
        for group in groups.look.groups.keys().map(String::as_str).chain([GROUP]) {
            observed
                .check_group(session, &cluster, &mut notifier, group, &ends)
                .map_err(|why| format!("lag monitor: {why} [group {group}]"))?;
        }
    }
    Ok(())
}

/// The next commits in a partition of the offsets topic, except those in transactions.
async fn read_commits(session: &Session, index: i32, next: &mut Offset) -> Option<Vec<Committed>> {
    let partition = (OFFSETS_TOPIC, index);
    let (leader, _) = session.script.leader(session.bootstrap(), partition).await.ok()?;
    let request = Script::fetch_request(partition, *next);
    let (_, batches) = session.script.fetch(leader, request).await.ok()?;
    *next = batches.last()?.header().next_offset();
    let plain = batches.iter().filter(|batch| !batch.header().is_transactional());
    let records = plain.filter_map(|batch| Records::of(batch, usize::MAX).ok()).flatten();
    Some(records.flatten().filter_map(Committed::decode).collect())
}

/// The monitor forgets a group that complete lists lack, so each broker must have sent its part.
fn check_all_listed(session: &Session) -> Outcome {
    let Some((.., Response::Metadata(metadata))) = session.exchanges.first() else {
        return Err("lag monitor: it has all groups without knowing the brokers".to_owned());
    };
    let lists = session.exchanges.iter().filter(
        |(.., response)| matches!(response, Response::ListGroups(it) if it.error_code.is_none()),
    );
    require("lag monitor: the lists of all groups", lists.count(), metadata.brokers.len())
}

/// Lag counts up to `ends`, which must be after all records and before trailing markers and aborted
/// records, as far as the monitor has fetched them.
fn check_tails(session: &Session, ends: &Offsets) -> Outcome {
    require("lag monitor: an end that is unknown", ends.iter().find(|(_, end)| end.0 < 0), None)?;
    let log_ends = session.listed(-1);
    for (.., response) in &session.exchanges {
        let Response::Fetch(fetch) = response else { continue };
        let all = fetch.responses.iter().flat_map(|t| t.partitions.iter().map(move |it| (t, it)));
        for (topic, data) in all {
            let bytes = data.records.as_ref().and_then(|it| it.bytes()).unwrap_or_default();
            let Ok(batch) = Batch::first(&bytes) else { continue };
            let part = TopicPartition::new(&*topic.topic, data.partition_index.0);
            let (header, end) = (batch.header(), ends[&part]);
            let is_aborted = data.aborted_transactions.iter().flatten().any(|it| {
                it.producer_id == header.producer_id && it.first_offset <= header.base_offset
            });
            let is_wrong = if header.is_control() || (header.is_transactional() && is_aborted) {
                (header.base_offset..header.next_offset()).contains(&end.plus(-1))
            } else {
                (end..log_ends[&part]).contains(&header.base_offset)
            };
            if is_wrong {
                return Err(format!(
                    "lag monitor: a wrong end of records [{part} {end}: {header:?}]"
                ));
            }
        }
    }
    Ok(())
}

impl Observed {
    fn add_ends(&mut self, session: &Session) {
        if let Some((.., Response::Metadata(metadata))) = session.exchanges.first() {
            let names = Vec::from_iter(metadata.topics.iter().filter_map(|it| it.name.as_deref()));
            self.ends.retain(|part, _| names.contains(&&*part.topic));
        }
        for (part, end) in session.listed(-1) {
            let ends = self.ends.entry(part).or_default();
            ends.retain(|(_, earlier)| *earlier <= end);
            ends.push((session.script.wall(), end));
        }
    }

    /// `ends` has the partitions without transaction markers that this poll has reached.
    fn check_group(
        &mut self,
        session: &Session,
        cluster: &Cluster,
        notifier: &mut Notifier,
        group: &str,
        ends: &Offsets,
    ) -> Outcome {
        let (now, starts) = (session.script.wall(), session.listed(-2));
        let report = cluster.report(group, now);
        let partitions = report.as_ref().map_or(&[][..], |report| &report.partitions);
        for (part, polled) in session.fetched(group).unwrap_or_default() {
            let (Some(end), Some(start)) = (ends.get(&part), starts.get(&part)) else { continue };
            let read = self.read.get(&(group.to_owned(), part.clone())).copied();
            let is_current = |it: &&PartitionReport| {
                it.end().is_some_and(|last| last.offset == polled || Some(last.offset) == read)
            };
            let found = partitions.iter().find(|it| it.part == part);
            let current = found.filter(is_current).ok_or_else(|| {
                format!("a report lacks the committed offset [{part} at {polled}: {found:?}]")
            })?;
            self.check_partition(current, *start.min(end), *end, now)
                .map_err(|why| format!("{why} [{current:?}]"))?;
        }
        let Some(report) = &report else { return Ok(()) };
        let total = partitions.iter().map(|it| it.current_lag).sum();
        let recorded = cluster.curve(group).last().copied();
        require("the total lag", (report.total_lag, recorded), (total, Some((now, total))))?;
        let worst = partitions.iter().map(|it| it.status.min(Status::Err)).max();
        require("the group's status", Some(report.status), worst)?;
        let is_ok = report.status == Status::Ok;
        let has_changed =
            if is_ok { self.alarms.remove(group) } else { self.alarms.insert(group.to_owned()) };
        let closes = notifier.on_status(now, group, report.status).map(|it| it.is_close);
        require("whether a notification closes an incident", closes, has_changed.then_some(is_ok))
    }

    fn check_partition(
        &self,
        report: &PartitionReport,
        start: Offset,
        end: Offset,
        now: Timestamp,
    ) -> Outcome {
        let (first, last) = report.start().zip(report.end()).expect("it has a commit");
        let (position, ends) = (last.offset.max(start), &self.ends[&report.part]);
        let lag = end.since(position).max(0);
        require("the lag", report.current_lag.cast_signed(), lag)?;
        if lag == 0 {
            let status = if last.offset < start { Status::Warn } else { Status::Ok };
            return require("the status without lag", report.status, status);
        }
        let silence_ms = (now.0 - last.at.0) - (last.at.0 - first.at.0);
        if silence_ms > 1_000 && ends.iter().rev().take(INTERVALS).all(|it| it.1 > last.offset) {
            require("the status of a stopped consumer", report.status, Status::Stop)?;
        }
        let has_wrong_status = (report.status == Status::Stop && silence_ms <= 0)
            || (report.status == Status::Stall && first.offset != last.offset)
            || (report.status == Status::Rewind && report.commits.is_sorted_by_key(|it| it.offset));
        require("whether the commits contradict the status", has_wrong_status, false)?;
        // The next record was written between two polls.
        let after = ends.partition_point(|(_, end)| *end <= position);
        let written = ends[after.saturating_sub(1)].0.0..=ends[after].0.0;
        let estimate = report.time_lag.map(|it| now.0 - it.duration().as_millis() as i64);
        let is_plausible =
            ends.len() > EXACT_ENDS || estimate.is_some_and(|it| written.contains(&it));
        require("whether the lag in time is possible", is_plausible, true)
    }
}
