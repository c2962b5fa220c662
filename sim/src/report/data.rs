//! The data of a report, reduced to fit a page, with a list of what was omitted. Times are in ns
//! since the start of the run.

use super::downsample;
use super::finding::{Finding, Witness, track_of_key};
use super::messages::{End, Message, Messages};
use super::operations::{Operation, Operations};
use super::recording::{Band, Point, Recording, ReplicaRole, State, Track};
use super::story::{Line, story};
use klamm_checker::history::{History, Key, Mop, Stage};
use klamm_core::broker::io::Level;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::BrokerId;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of points per replica, for the affected partition and for the others.
const POINTS_MAX: (usize, usize) = (3_000, 400);
/// The maximum number of client operations.
const OPERATIONS_MAX: usize = 20_000;
/// The maximum number of messages.
const MESSAGES_MAX: usize = 25_000;
/// The maximum number of log lines.
const NOTES_MAX: usize = 10_000;
/// The maximum number of violations. The report explains the first one.
const VIOLATIONS_MAX: usize = 100;
/// Full detail is kept for this many ns before the violation.
const NEAR: u64 = 2_000_000_000;

/// The facts about a run that are not in the recording.
#[derive(Clone, Debug, Default)]
pub struct RunInfo {
    /// The seed.
    pub seed: u64,
    /// The simulation tier.
    pub tier: &'static str,
    /// The number of nodes.
    pub nodes: u32,
    /// The command that replays the run.
    pub replay: String,
    /// The commit that was built.
    pub commit: String,
    /// The plan, as text.
    pub plan: String,
    /// The violations. The report explains the first one.
    pub violations: Vec<String>,
    /// The evidence for the first violation, if it is in the history.
    pub witness: Option<Witness>,
    /// The trace hash, and how many events it holds.
    pub trace: (u64, u64),
    /// The simulated duration, in ns.
    pub virtual_ns: u64,
    /// By fault: how often it was planned, and how often it took effect.
    pub faults: BTreeMap<&'static str, (u64, u64)>,
    /// The clients' history, used if none was recorded.
    pub history: History,
    /// The nodes' log lines, used if none were recorded.
    pub notes: Vec<(u64, u32, Level, String)>,
    /// An additional time around which messages are kept.
    pub look_at: Option<u64>,
}

/// Time, node (−1: none), kind, text.
type StoryLine = (u64, i64, &'static str, String);
/// Time, role, leader epoch, leader, log start, log end, durable end, high watermark.
type PointLine = (u64, u8, i32, i32, i64, i64, i64, i64);
/// Time, leader (−1: none), leader epoch, ISR, ELR, replicas.
type DecidedLine = (u64, i32, i32, Vec<i32>, Vec<i32>, Vec<i32>);
/// Time, leader, ISR, proposed ISR.
type InSyncLine = (u64, u32, Vec<i32>, Option<Vec<i32>>);
/// Lane, process, start, end (−1: never), name, stage, partitions (key, first offset, last offset,
/// count), text.
type OperationLine =
    (usize, u32, u64, i64, String, &'static str, Vec<(u32, i64, i64, usize)>, String);
/// Send time, receive time (−1: never), sender and receiver (negative: a client), API index,
/// whether it is a response, partitions with descriptions, text.
type MessageLine = (u64, i64, i64, i64, usize, u8, Vec<(u16, String)>, String);

/// A report.
#[derive(Debug, Serialize)]
pub struct Report {
    pub(super) seed: u64,
    pub(super) tier: &'static str,
    pub(super) replay: String,
    pub(super) commit: String,
    pub(super) plan: String,
    pub(super) trace: String,
    pub(super) events: u64,
    pub(super) virtual_ns: u64,
    pub(super) faults: BTreeMap<&'static str, (u64, u64)>,
    pub(super) violations: Vec<String>,
    pub(super) found: Option<ViolationData>,
    pub(super) story: Vec<StoryLine>,
    pub(super) nodes: Vec<u32>,
    /// Time, node, state, reason.
    pub(super) state_changes: Vec<(u64, u32, &'static str, String)>,
    pub(super) bands: Vec<Band>,
    /// Time, node, level, text.
    pub(super) notes: Vec<(u64, u32, &'static str, String)>,
    pub(super) partitions: Vec<PartitionData>,
    /// The partition index of each key in the history.
    pub(super) keys: BTreeMap<u32, usize>,
    /// Names of the clients' lanes.
    pub(super) lanes: Vec<String>,
    pub(super) operations: Vec<OperationLine>,
    pub(super) apis: Vec<&'static str>,
    pub(super) messages: Vec<MessageLine>,
    /// Descriptions of what was omitted.
    pub(super) omitted: Vec<String>,
}

/// The first violation.
#[derive(Debug, Serialize)]
pub(super) struct ViolationData {
    pub(super) at: u64,
    pub(super) what: String,
    pub(super) partition: Option<usize>,
    pub(super) node: Option<u32>,
    /// The offsets that show it.
    pub(super) offsets: Vec<i64>,
}

/// A partition.
#[derive(Debug, Serialize)]
pub(super) struct PartitionData {
    pub(super) name: String,
    pub(super) replicas: BTreeMap<u32, Vec<PointLine>>,
    pub(super) decided: Vec<DecidedLine>,
    pub(super) in_sync: Vec<InSyncLine>,
}

impl Report {
    pub(super) fn of(recording: Recording, info: RunInfo) -> Self {
        let mut omitted = Vec::new();
        let found = Finding::of(&recording, &info);
        let histories = if recording.histories.is_empty() {
            vec![info.history.clone()]
        } else {
            recording.histories.clone()
        };
        let operations = Operations::of(&histories, &recording.members);
        let story = found
            .as_ref()
            .map(|found| story(&recording, found, info.witness.as_ref()))
            .unwrap_or_default();
        let focus = found.as_ref().map_or(info.virtual_ns, |found| found.at);
        let affected = found.as_ref().and_then(|found| found.partition);
        let partitions = all_partition_data(&recording, affected, focus, &mut omitted);
        let keys = partitions_of_keys(&recording, &histories);
        let operation_lines = operation_lines(&operations.all, focus, &mut omitted);
        let moments: Vec<u64> = [Some(focus), info.look_at].into_iter().flatten().collect();
        let (apis, messages) = message_lines(&recording.messages, &moments, &mut omitted);
        let notes = log_lines(&recording, &info, &mut omitted);
        let mut violations = info.violations;
        note_omitted(
            &mut omitted,
            violations.len().saturating_sub(VIOLATIONS_MAX),
            "later violations",
        );
        violations.truncate(VIOLATIONS_MAX);
        Self {
            seed: info.seed,
            tier: info.tier,
            replay: info.replay,
            commit: info.commit,
            plan: info.plan,
            trace: format!("{:016x}", info.trace.0),
            events: info.trace.1,
            virtual_ns: info.virtual_ns.max(recording.now),
            faults: info.faults,
            found: found.map(|found| ViolationData::new(found, info.witness.as_ref())),
            violations,
            story: story.into_iter().map(story_line).collect(),
            nodes: (1..=info.nodes).collect(),
            state_changes: recording
                .state_changes
                .into_iter()
                .map(|turn| (turn.at, turn.node, state_name(turn.state), turn.why))
                .collect(),
            bands: recording.bands,
            notes,
            partitions,
            keys,
            lanes: operations.lanes,
            operations: operation_lines,
            apis,
            messages,
            omitted,
        }
    }
}

impl ViolationData {
    fn new(finding: Finding, witness: Option<&Witness>) -> Self {
        let Finding { at, what, partition, node } = finding;
        let offsets = witness.iter().flat_map(|witness| &witness.offsets).map(|offset| offset.0);
        Self { at, what, partition, node, offsets: offsets.collect() }
    }
}

fn story_line(Line { at, node, kind, text, .. }: Line) -> StoryLine {
    (at, node.map_or(-1, i64::from), kind, text)
}

/// The `affected` partition keeps more points, and all keep more of those just before `focus`.
fn all_partition_data(
    recording: &Recording,
    affected: Option<usize>,
    focus: u64,
    omitted: &mut Vec<String>,
) -> Vec<PartitionData> {
    let mut all = Vec::new();
    let mut omitted_points = 0;
    for (number, track) in recording.tracks.iter().enumerate() {
        let max = if Some(number) == affected { POINTS_MAX.0 } else { POINTS_MAX.1 };
        let (data, count) = partition_data(track, max, (focus.saturating_sub(NEAR), focus));
        all.push(data);
        omitted_points += count;
    }
    note_omitted(omitted, omitted_points, "intermediate points of the offset curves");
    note_omitted(omitted, recording.omitted_topics.len(), "topics over the report's limit");
    all
}

/// The partition index of each key that was sent to.
fn partitions_of_keys(recording: &Recording, histories: &[History]) -> BTreeMap<u32, usize> {
    let mops = histories.iter().flat_map(History::ops).flat_map(|op| op.action.mops());
    let keys: BTreeSet<Key> = mops
        .filter_map(|mop| if let Mop::Send { key, .. } = mop { Some(*key) } else { None })
        .collect();
    keys.into_iter().filter_map(|key| Some((key.0, track_of_key(recording, key)?))).collect()
}

fn log_lines(
    recording: &Recording,
    info: &RunInfo,
    omitted: &mut Vec<String>,
) -> Vec<(u64, u32, &'static str, String)> {
    let notes = if recording.notes.is_empty() { &info.notes } else { &recording.notes };
    let without = notes.len().saturating_sub(NOTES_MAX);
    note_omitted(omitted, without, "oldest log lines");
    let kept = notes[without..].iter();
    kept.map(|(at, node, level, text)| (*at, *node, level_name(*level), text.clone())).collect()
}

fn note_omitted(omitted: &mut Vec<String>, count: usize, what: &str) {
    if count > 0 {
        omitted.push(format!("{count} {what}"));
    }
}

pub(super) fn state_name(state: State) -> &'static str {
    match state {
        State::Down => "down",
        State::Recovering => "recovering",
        State::Up => "up",
        State::Closing => "closing",
    }
}

fn level_name(level: Level) -> &'static str {
    match level {
        Level::Info => "info",
        Level::Warn => "warn",
        Level::Error => "error",
    }
}

fn partition_data(track: &Track, max: usize, near: (u64, u64)) -> (PartitionData, usize) {
    let numbers =
        |ids: &mut dyn Iterator<Item = &BrokerId>| ids.map(|id| id.0).collect::<Vec<i32>>();
    let mut without = 0;
    let replicas = track.replicas.iter().map(|(node, points)| {
        let kept = downsample::downsampled(points, max, near);
        without += points.len() - kept.len();
        (*node, kept.iter().map(point_line).collect())
    });
    let replicas = replicas.collect();
    let decided = track.decided.iter().map(|(at, decided)| {
        let leader = decided.leader.map_or(-1, |leader| leader.0);
        let [isr, elr, all] =
            [&decided.isr, &decided.elr, &decided.replicas].map(|ids| numbers(&mut ids.iter()));
        (*at, leader, decided.leader_epoch.0, isr, elr, all)
    });
    let in_sync = track.in_sync.iter().map(|known| {
        let proposed = known.proposed.as_ref().map(|proposed| numbers(&mut proposed.iter()));
        (known.at, known.node, numbers(&mut known.confirmed.iter()), proposed)
    });
    (
        PartitionData {
            name: track.name.clone(),
            replicas,
            decided: decided.collect(),
            in_sync: in_sync.collect(),
        },
        without,
    )
}

fn point_line(point: &Point) -> PointLine {
    let role = match point.role {
        ReplicaRole::Absent => 0,
        ReplicaRole::Closed => 1,
        ReplicaRole::Follower => 2,
        ReplicaRole::Leader => 3,
    };
    (point.at, role, point.epoch, point.leader, point.start, point.end, point.durable, point.high)
}

fn operation_lines(
    operations: &[Operation],
    focus: u64,
    omitted: &mut Vec<String>,
) -> Vec<OperationLine> {
    let mut kept: Vec<&Operation> =
        operations.iter().filter(|operation| !operation.is_empty()).collect();
    if kept.len() > OPERATIONS_MAX {
        kept.shared_sort_by_key(|operation| {
            (operation.stage == Some(Stage::Ok), operation.from.abs_diff(focus))
        });
        kept.truncate(OPERATIONS_MAX);
        kept.shared_sort_by_key(|operation| operation.from);
    }
    let line = |operation: &&Operation| -> OperationLine {
        let touched = operation
            .touched
            .iter()
            .map(|touched| (touched.key, touched.first, touched.last, touched.count))
            .collect();
        let until = operation.until.map_or(-1, |until| until as i64);
        let stage = operation.stage.map_or("open", Stage::name);
        (
            operation.lane,
            operation.process,
            operation.from,
            until,
            operation.what.clone(),
            stage,
            touched,
            operation.text.clone(),
        )
    };
    let what = "client operations: empty polls and those furthest from the violation";
    note_omitted(omitted, operations.len() - kept.len(), what);
    kept.iter().map(line).collect()
}

/// Selects the messages to show. Rare ones are kept for the whole run. Common ones are kept by
/// their distance from `moments`, preferring those between nodes.
fn message_lines(
    messages: &Messages,
    moments: &[u64],
    omitted: &mut Vec<String>,
) -> (Vec<&'static str>, Vec<MessageLine>) {
    let mut kept: Vec<&Message> = messages.kept.iter().collect();
    if kept.len() > MESSAGES_MAX {
        let distance = |message: &Message| {
            moments
                .iter()
                .map(|moment| message.sent.abs_diff(*moment))
                .min()
                .unwrap_or(message.sent)
        };
        let is_common = |message: &Message| {
            ["Fetch", "Produce", "BrokerHeartbeat", "Metadata", "Heartbeat"].contains(&message.api)
        };
        let is_of_client = |message: &Message| {
            matches!((message.from, message.to), (End::Client(_), _) | (_, End::Client(_)))
        };
        kept.shared_sort_by_key(|message| {
            let is_rare = !is_common(message) && !is_of_client(message);
            (
                if is_rare { 0 } else { distance(message) << u32::from(is_of_client(message)) },
                message.sent,
            )
        });
        kept.truncate(MESSAGES_MAX);
        kept.shared_sort_by_key(|message| message.sent);
    }
    let names: BTreeSet<&'static str> = kept.iter().map(|message| message.api).collect();
    let names: Vec<&'static str> = names.into_iter().collect();
    let end = |end: End| match end {
        End::Node(node) => i64::from(node),
        End::Client(client) => -i64::from(client),
    };
    let line = |message: &&Message| -> MessageLine {
        let api = names.iter().position(|name| *name == message.api).expect("all names are listed");
        let received = message.received.map_or(-1, |received| received as i64);
        let (from, to) = (end(message.from), end(message.to));
        (
            message.sent,
            received,
            from,
            to,
            api,
            u8::from(message.is_response),
            message.parts.clone(),
            message.text.clone(),
        )
    };
    let lines = kept.iter().map(line).collect();
    note_omitted(
        omitted,
        messages.kept.len() - kept.len() + messages.dropped as usize,
        "messages: the most frequent types furthest from the violation; use `--look-at SECONDS` \
         to keep those around another time",
    );
    (names, lines)
}
