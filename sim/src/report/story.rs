//! A minimal history that explains a violation: the changes to the affected partition, the node
//! failures meanwhile, and the operations that reveal it.

use super::downsample;
use super::finding::{self, Finding, Witness};
use super::messages::{End, Message};
use super::recording::{Band, Point, Recording, ReplicaRole, State, Track};
use klamm_checker::history::{Mop, Record, Stage};
use klamm_metadata::controller::image::Partition as Decided;
use klamm_protocol::collections::{SharedSort as _, SortedSet};
use klamm_protocol::id::BrokerId;
use std::collections::BTreeSet;
use std::fmt::Write as _;

/// The maximum number of lines before the violation, excluding pinned ones.
const BEFORE_MAX: usize = 40;
/// The number of acknowledgements shown if there is no witness.
const ACKNOWLEDGED_SHOWN: usize = 4;

/// The number of recent votes and leader announcements of the metadata quorum that are shown,
/// however old.
const ELECTIONS_SHOWN: usize = 4;

/// The number of lines kept after the acknowledgement of a lost record.
const AFTER_LOSS: usize = 8;

/// One line of the history.
#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) at: u64,
    pub(super) node: Option<u32>,
    /// The category.
    pub(super) kind: &'static str,
    pub(super) text: String,
    /// Whether it is kept regardless of `BEFORE_MAX`.
    is_pinned: bool,
}

impl Line {
    fn new(at: u64, node: Option<u32>, kind: &'static str, text: impl Into<String>) -> Self {
        Self { at, node, kind, text: text.into(), is_pinned: false }
    }

    fn pinned(self) -> Self {
        Self { is_pinned: true, ..self }
    }
}

/// All lines, in chronological order.
pub(super) fn story(
    recording: &Recording,
    finding: &Finding,
    witness: Option<&Witness>,
) -> Vec<Line> {
    let track = finding.partition.map(|number| &recording.tracks[number]);
    let mut lines = Vec::new();
    if let Some(track) = track {
        lines.extend(decisions(track));
        for (node, points) in &track.replicas {
            lines.extend(replica_transitions(*node, points));
        }
        let name = track.name.split(' ').next().unwrap_or_default();
        let notes = recording.notes.iter().filter(|(.., text)| finding::names(text, name));
        lines.extend(notes.map(|(at, node, _, text)| Line::new(*at, Some(*node), "note", text)));
    }
    let nodes: BTreeSet<u32> =
        track.map(|track| track.replicas.keys().copied().collect()).unwrap_or_default();
    let concerns = |node: u32| nodes.is_empty() || nodes.contains(&node);
    let state_changes = recording.state_changes.iter().filter(|turn| concerns(turn.node));
    lines.extend(state_changes.map(|turn| {
        Line::new(
            turn.at,
            Some(turn.node),
            "node",
            if turn.state == State::Up { "is up" } else { &turn.why },
        )
    }));
    // A pause is already reported by its fault.
    let bands = recording.bands.iter().filter(|band| concerns(band.node) && band.name != "paused");
    lines
        .extend(bands.map(|band| Line::new(band.from, Some(band.node), "fault", fault_text(band))));
    lines.extend(witness.into_iter().flat_map(witness_lines));
    // No metadata changes while the quorum has no leader.
    if finding.what.starts_with("liveness") {
        lines.extend(elections(recording));
    }
    let is_shown = witness.is_some_and(|witness| !witness.ops.is_empty());
    if let Some(number) = finding.partition.filter(|_| !is_shown) {
        lines.extend(acknowledged(recording, number, finding.at));
    }
    lines.retain(|line| line.at <= finding.at);
    lines.shared_sort_by_key(|line| line.at);
    pin_after_loss(&mut lines);
    let others = lines.iter().filter(|line| !line.is_pinned).count();
    let mut to_skip = others.saturating_sub(BEFORE_MAX);
    lines.retain(|line| {
        let skips = to_skip > 0 && !line.is_pinned;
        to_skip -= usize::from(skips);
        !skips
    });
    lines.extend(track.into_iter().flat_map(|track| replica_states(track, finding.at)));
    lines.push(Line::new(finding.at, finding.node, "found", finding.what.clone()).pinned());
    lines
}

/// Pins the lines after the acknowledgement of a lost record, which show how it was lost.
fn pin_after_loss(lines: &mut [Line]) {
    let Some(lost) = lines.iter().rposition(|line| line.kind == "loss" && line.is_pinned) else {
        return;
    };
    let matters = |line: &&mut Line| !line.is_pinned && line.kind != "fault" && line.kind != "note";
    for line in lines[lost..].iter_mut().filter(matters).take(AFTER_LOSS) {
        line.is_pinned = true;
    }
}

fn fault_text(band: &Band) -> String {
    match band.other {
        Some(other) => format!(
            "{} with node {other} for {:.3} s: {}",
            band.name,
            (band.until - band.from) as f64 / 1e9,
            band.text
        ),
        None => band.text.clone(),
    }
}

/// The candidates and winners in the metadata quorum. Each is listed once, although it sends a
/// request to every voter.
fn elections(recording: &Recording) -> Vec<Line> {
    let mut listed = SortedSet::new();
    let asked = recording
        .messages
        .kept
        .iter()
        .filter(|message| !message.is_response && !message.text.starts_with("pre-vote"));
    let line = |message: &Message| {
        let text = match message.api {
            "Vote" => format!("asks the other controllers to {}", message.text),
            "BeginQuorumEpoch" => {
                format!("announces to the other controllers that {}", message.text)
            }
            _ => return None,
        };
        listed
            .insert(text.clone())
            .then(|| Line::new(message.sent, Some(number_of(message.from)), "quorum", text))
    };
    let mut lines: Vec<Line> = asked.filter_map(line).collect();
    lines.iter_mut().rev().take(ELECTIONS_SHOWN).for_each(|line| line.is_pinned = true);
    lines
}

/// The controller's updates of the partition, as differences.
fn decisions(track: &Track) -> Vec<Line> {
    let before =
        std::iter::once(None).chain(track.decided.iter().map(|(_, decided)| Some(decided)));
    let with_last = track.decided.iter().zip(before);
    with_last
        .map(|((at, decided), before)| Line::new(*at, None, "decided", change(before, decided)))
        .collect()
}

fn ids<'a>(all: impl IntoIterator<Item = &'a BrokerId>) -> String {
    let all: Vec<String> = all.into_iter().map(ToString::to_string).collect();
    if all.is_empty() { "empty".to_owned() } else { all.join(",") }
}

fn change(before: Option<&Decided>, now: &Decided) -> String {
    let mut text = format!("controller update (partition epoch {}):", now.partition_epoch);
    let differs =
        |of: fn(&Decided) -> &Vec<BrokerId>| before.is_none_or(|before| of(before) != of(now));
    if before
        .is_none_or(|before| (before.leader, before.leader_epoch) != (now.leader, now.leader_epoch))
    {
        let leader = now.leader.map_or("no leader".to_owned(), |leader| format!("leader {leader}"));
        let _ = write!(
            text,
            " {leader} in epoch {}{};",
            now.leader_epoch,
            if now.is_recovering { ", unclean election" } else { "" }
        );
    }
    if differs(|decided| &decided.isr) {
        let _ = write!(text, " ISR {};", ids(&now.isr));
    }
    if before.map_or(!now.elr.is_empty(), |before| before.elr != now.elr) {
        let _ = write!(text, " ELR {};", ids(&now.elr));
    }
    if differs(|decided| &decided.replicas) {
        let _ = write!(text, " replicas {};", ids(&now.replicas));
    }
    if before.is_some_and(|before| before.directories != now.directories) {
        text.push_str(" log directories changed;");
    }
    text.trim_end_matches([';', ':']).to_owned()
}

/// The points at which a replica changes its role, its node stops, or its log end offset or high
/// watermark decreases.
fn replica_transitions(node: u32, points: &[Point]) -> Vec<Line> {
    let mut lines = Vec::new();
    // The last state in which its log was open.
    let mut last: Option<Point> = None;
    for pair in points.windows(2) {
        let [before, now] = [pair[0], pair[1]];
        if is_open(&before) {
            last = Some(before);
        }
        if downsample::is_transition(&before, &now) {
            lines.extend(
                describe_transition(last.as_ref(), &before, &now)
                    .map(|(kind, text)| Line::new(now.at, Some(node), kind, text)),
            );
        }
    }
    lines
}

fn is_open(point: &Point) -> bool {
    matches!(point.role, ReplicaRole::Follower | ReplicaRole::Leader)
}

fn bounds(point: &Point) -> String {
    format!("log {}..{}, high watermark {}", point.start, point.end, point.high)
}

fn describe_role(point: &Point) -> String {
    match point.role {
        ReplicaRole::Absent | ReplicaRole::Closed => "log not open".to_owned(),
        ReplicaRole::Leader => format!("leader in epoch {}", point.epoch),
        ReplicaRole::Follower if point.leader < 0 => format!("no leader in epoch {}", point.epoch),
        ReplicaRole::Follower => {
            format!("follower of node {} in epoch {}", point.leader, point.epoch)
        }
    }
}

/// Describes a transition, if it is worth showing. `last` is the last state in which the replica's
/// log was open.
fn describe_transition(
    last: Option<&Point>,
    before: &Point,
    now: &Point,
) -> Option<(&'static str, String)> {
    let is_same = (before.role, before.epoch, before.leader) == (now.role, now.epoch, now.leader);
    match now.role {
        ReplicaRole::Absent if is_open(before) => Some((
            "replica",
            format!("replica stopped; last state: {}, {}", describe_role(before), bounds(before)),
        )),
        ReplicaRole::Absent | ReplicaRole::Closed => None,
        ReplicaRole::Follower | ReplicaRole::Leader => {
            let text = match last.filter(|last| now.end < last.end) {
                Some(last) => format!("log end offset fell to {} from {}", now.end, last.end),
                None if now.high < before.high && is_same => {
                    format!("high watermark fell from {} to {}", before.high, now.high)
                }
                None if is_same => return None,
                None => {
                    return Some(("replica", format!("{}: {}", describe_role(now), bounds(now))));
                }
            };
            Some(("loss", format!("{text}: {}, {}", describe_role(now), bounds(now))))
        }
    }
}

/// The state of all replicas at time `at`.
fn replica_states(track: &Track, at: u64) -> Vec<Line> {
    let of = |(node, points): (&u32, &Vec<Point>)| {
        let point = points[..points.partition_point(|point| point.at <= at)].last()?;
        let text = match point.role {
            ReplicaRole::Absent => "is down".to_owned(),
            ReplicaRole::Closed => describe_role(point),
            ReplicaRole::Follower | ReplicaRole::Leader => {
                format!(
                    "{}: {}, durable up to {}",
                    describe_role(point),
                    bounds(point),
                    point.durable
                )
            }
        };
        Some(Line::new(at, Some(*node), "state", text))
    };
    track.replicas.iter().filter_map(of).map(Line::pinned).collect()
}

/// The operations that reveal the violation.
fn witness_lines(witness: &Witness) -> Vec<Line> {
    let lines = witness.ops.iter().map(|op| {
        let stage = match op.stage {
            Stage::Invoke => "started",
            Stage::Ok => "succeeded",
            Stage::Fail => "failed",
            Stage::Info => "has an unknown outcome",
        };
        let mops: Vec<String> =
            op.action.mops().iter().map(|mop| describe_mop(mop, witness)).collect();
        let why = op.error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
        let text = format!(
            "operation {} of {}: {} {}{stage}{why}",
            op.index,
            op.process,
            op.action.name(),
            mops.concat()
        );
        Line::new(op.time, None, "client", text).pinned()
    });
    lines.collect()
}

/// Describes an operation. For a poll, lists only the affected records.
fn describe_mop(mop: &Mop, witness: &Witness) -> String {
    match mop {
        Mop::Send { key, offset, value } => {
            let at = offset.map(|offset| format!(" at offset {}", offset.0)).unwrap_or_default();
            format!("value {} of key {}{at} ", value.0, key.0)
        }
        Mop::Poll(None) => String::new(),
        Mop::Poll(Some(polled)) => {
            let mut text = String::new();
            for (key, records) in
                polled.iter().filter(|it| witness.key.is_none_or(|key| key == *it.0))
            {
                let is_match = |record: &&Record| {
                    witness.values.contains(&record.value)
                        || record.offset.is_some_and(|offset| witness.offsets.contains(&offset))
                };
                let [first, last] = [records.first(), records.last()]
                    .map(|record| record.map(describe_record).unwrap_or_default());
                let _ =
                    write!(text, "of key {}: {} records, {first} to {last}", key.0, records.len());
                for (at, record) in records.iter().filter(is_match).take(8).enumerate() {
                    text += if at == 0 { ", including " } else { ", " };
                    text += &describe_record(record);
                }
                text += "; ";
            }
            text
        }
    }
}

fn describe_record(record: &Record) -> String {
    let at = record.offset.map(|offset| format!(" at {}", offset.0)).unwrap_or_default();
    format!("value {}{at}", record.value.0)
}

/// The partition's last acknowledgements, and the last ones of records that no running replica has
/// any more.
fn acknowledged(recording: &Recording, number: usize, until: u64) -> Vec<Line> {
    let track = &recording.tracks[number];
    let end = track
        .replicas
        .values()
        .filter_map(|points| points[..points.partition_point(|point| point.at <= until)].last());
    let end = end.map(|point| point.end).max().unwrap_or(0);
    let (mut lost, mut held) = (Vec::new(), Vec::new());
    let responses = recording.messages.kept.iter().filter(|it| it.is_response && it.sent <= until);
    for message in responses.filter(|message| message.api == "Produce") {
        let part = message.parts.iter().find(|(part, _)| usize::from(*part) == number);
        let (Some((_, text)), End::Node(node)) = (part, message.from) else { continue };
        let offset = text.strip_prefix("at offset ").and_then(|offset| offset.parse::<i64>().ok());
        let Some(offset) = offset.filter(|offset| *offset >= 0) else { continue };
        let (lines, kind, fate) = if offset >= end {
            (&mut lost, "loss", ", which no running replica has any more")
        } else {
            (&mut held, "client", "")
        };
        let client = number_of(message.to);
        let text = format!("acknowledged a produce from client {client} at offset {offset}{fate}");
        lines.push(Line::new(message.sent, Some(node), kind, text).pinned());
    }
    [lost, held].map(|mut all| all.split_off(all.len().saturating_sub(ACKNOWLEDGED_SHOWN))).concat()
}

fn number_of(end: End) -> u32 {
    match end {
        End::Node(number) | End::Client(number) => number,
    }
}
