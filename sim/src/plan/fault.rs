//! What goes wrong in a run, and when.

use super::{LOAD, MS, SECOND, pick};
use crate::random::Random as _;
use klamm_config::Durability;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::rng::Rng;
use rand::seq::SliceRandom as _;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A clock is off by so many millionths at most.
pub(crate) const DRIFT_MAX: i64 = 50_000;

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// The process dies after so many more effects; it starts again after `down`.
    Kill {
        /// Effects carried out before.
        after: u64,
        /// How long it stays down, in ns.
        down: u64,
    },
    /// The machine loses power after so many more effects.
    PowerLoss {
        /// Effects carried out before.
        after: u64,
        /// How long it stays down, in ns.
        down: u64,
    },
    /// A clean stop, and a start after `down`.
    Restart {
        /// How long it stays down, in ns.
        down: u64,
    },
    /// Nothing reaches the node for so long, in ns.
    Pause(u64),
    /// Nothing reaches one client for so long, in ns.
    PauseClient(u64),
    /// One client is cut from the node for so long, in ns.
    Cut(u64),
    /// So many connections are reset.
    Reset(u32),
    /// The disk is so many times as slow for so long, in ns.
    SlowDisk {
        /// How many times.
        factor: u32,
        /// For how long, in ns.
        lasts: u64,
    },
    /// The next sync fails; the machine is then started anew, since what the operating system holds
    /// can no longer be trusted.
    FailSync,
    /// The next write fails.
    FailWrite,
    /// The next reads fail.
    FailReads(u32),
    /// The disk has only so many bytes left, for so long, in ns.
    FillDisk {
        /// Bytes left.
        left: u64,
        /// For how long, in ns.
        lasts: u64,
        /// There are bytes enough, but no new file can be made: the inodes are used up.
        #[serde(default)]
        files: bool,
    },
    /// The second disk takes nothing more for so long, in ns, whatever is deleted there. The node
    /// goes on, since its metadata lies on the first.
    FillSecondDisk {
        /// For how long, in ns.
        lasts: u64,
    },
    /// Nothing can be done with the second disk for so long: what lies there is offline until the
    /// next start behind that.
    BreakDisk {
        /// For how long, in ns.
        lasts: u64,
    },
    /// The node's wall clock jumps by so many ms.
    ClockJump(i64),
    /// A bit of a synced batch flips on that node: `pick` says which.
    Rot {
        /// Always the same in a run: everything has a good copy on the other nodes.
        node: u32,
        /// Chance.
        pick: u64,
        /// The segment stays as it is, and so many reads of it get the bytes of another sector.
        #[serde(default)]
        misreads: u32,
    },
    /// When the node next passes one of some rare branches of the code, or acknowledges records, it
    /// dies, or another node does, after so many more effects.
    Ambush {
        /// Chooses the branches; without it, the acknowledgement is waited for.
        salt: Option<u64>,
        /// Effects carried out before.
        after: u64,
        /// How long it stays down, in ns.
        down: u64,
        /// It is the machine that loses power.
        power: bool,
    },
    /// What one node sends to another is held for so long, in ns; not what comes back.
    OneWay(u64),
    /// Each node reaches only its neighbours in a ring for so long, in ns.
    Ring(u64),
    /// What two nodes send each other takes up to so much longer, in ns.
    SlowLink {
        /// Up to so much longer.
        by: u64,
        /// For how long.
        lasts: u64,
    },
    /// One connection, between two nodes or of a client, stalls for so long, in ns: nothing is lost
    /// on it, and others pass it by.
    Stall(u64),
    /// What a node fetches of the metadata log comes to it only after so long, in ns; whatever else
    /// it is sent comes as ever.
    LateMetadata(u64),
    /// The followers of a node get no records from it, and are well otherwise: they leave its ISRs
    /// by lagging, and come back one after the other.
    Laggards {
        /// For how long, in ns.
        lasts: u64,
        /// For the last so many ns of that the node goes on by old metadata; within those they come
        /// back.
        late: u64,
    },
    /// The node lives, and whoever wants to connect to it is refused for so long, in ns.
    Refuse(u64),
    /// The node's clocks run faster, or slower, by so many millionths.
    Drift(i64),
    /// Several nodes die at once.
    KillMany {
        /// All of them.
        all: bool,
        /// With their machines.
        power: bool,
        /// How long they stay down, in ns: each for another part of it.
        down: u64,
    },
    /// A broker loses its disk, and starts on another one that is formatted anew: it is no voter,
    /// so that no vote is forgotten with it.
    Wipe {
        /// How long it stays down, in ns.
        down: u64,
    },
    /// A voter of the metadata quorum loses its disk, and starts on another one that is formatted
    /// anew: as an observer, since it has forgotten its votes.
    WipeVoter {
        /// How long it stays down, in ns.
        down: u64,
    },
    /// A broker loses its second disk for good, in the moment when a replica has moved there and
    /// the controller does not know yet.
    LoseSecondDisk {
        /// How long such a moment is waited for, in ns.
        within: u64,
        /// How long it stays down, in ns.
        down: u64,
    },
    /// A clean stop and a start of one node after the other.
    Rolling {
        /// How long each stays down, in ns.
        down: u64,
    },
    /// A broker stops and starts, and in the moment when a leader asks the controller to take it in
    /// again its machine loses power. The controller hears of the question only when the broker is
    /// there in its next life, and until then that one gets nothing back of what it has lost.
    RebootInProposal {
        /// How long the broker that stops stays down, in ns.
        away: u64,
        /// How long the machine stays down, in ns.
        down: u64,
        /// What was asked is lost, and asked again when the next life has fetched. Else it comes
        /// late.
        is_lost: bool,
    },
    /// The next node that starts finds files beside its logs spoilt, or gone.
    Spoil {
        /// Of which kind.
        what: Spoilt,
        /// Chance.
        pick: u64,
    },
    /// A bit flips in each of so many answers that a node fetches.
    Garble {
        /// How many.
        answers: u32,
        /// Only pieces of snapshots are struck.
        of_snapshots: bool,
    },
    /// The next node that starts has another address, and nobody listens at its former one.
    Relocate,
    /// The next message of one kind is delayed, and with it those behind it on its connection. All
    /// other traffic continues.
    DelayMessage {
        /// Its API key.
        api: i16,
        /// Whether it is a response or a request.
        is_response: bool,
        /// Whether a node or a client makes the request.
        between_nodes: bool,
        /// By how long, in ns.
        by: u64,
    },
    /// A node's disks have no space whenever it creates one kind of file. A full disk rarely fails
    /// exactly those, and usually stops the node.
    NoSpaceFor {
        /// The kind.
        files: FileKind,
        /// For how long, in ns.
        lasts: u64,
        /// How often the node is restarted meanwhile.
        restarts: u8,
    },
    /// One disk of a node stops responding, and then continues.
    StallDisk {
        /// For how long, in ns.
        lasts: u64,
        /// Writes and reads still work.
        only_syncs: bool,
        /// It is the second disk, if there is one.
        second: bool,
    },
    /// The disks of a running node are copied. Later it is killed, and starts on the copy.
    OldCopy {
        /// How much later at least, in ns.
        age: u64,
        /// The longest that a node stays down, in ns.
        down: u64,
        /// All nodes are killed, and that one starts first.
        all: bool,
    },
    /// A majority of the voters is killed, and formatted again with the same directory ids.
    EmptyVoters {
        /// The longest that a node stays down, in ns.
        down: u64,
        /// All nodes are killed, and those start first.
        all: bool,
    },
    /// The wall clock of one node, the same throughout a run, is set days or years ahead or back.
    /// The next such fault may correct it.
    WrongClock {
        /// Which node, modulo their number.
        node: u32,
        /// By how many ms.
        by: i64,
        /// The node also restarts, and so starts with the new time.
        restarts: bool,
    },
    /// A node restarts with a mistake in its configuration file, and later with the correct file.
    Misconfigure {
        /// What is wrong.
        mistake: super::mistakes::Mistake,
        /// For how long, in ns.
        lasts: u64,
    },
}

/// Files beside the segments of data partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileKind {
    /// Leader epoch checkpoints.
    Epochs,
    /// Producer snapshots.
    Producers,
    /// Transaction indexes.
    Transactions,
    /// The checkpoints of high watermarks, log start offsets and recovery points.
    Offsets,
}

impl FileKind {
    /// What the names of these files and of their temporary files contain.
    pub(crate) fn pattern(self) -> &'static str {
        match self {
            Self::Epochs => "leader-epoch-checkpoint",
            Self::Producers => ".snapshot",
            Self::Transactions => ".txnindex",
            Self::Offsets => "offset-checkpoint",
        }
    }
}

/// Files that a node must be able to do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Spoilt {
    /// The indexes of segments.
    Index,
    /// The snapshots of a log's producers.
    Producers,
    /// The leader epochs of a log.
    Epochs,
    /// The recovery points of a directory.
    Points,
    /// Its high watermarks.
    Highs,
    /// The snapshots of the metadata, but for that with which its log begins.
    Metadata,
}

impl Fault {
    /// Whether a `Rot` with this `pick` also corrupts batches that were synced in the last second.
    /// A power loss follows.
    pub(crate) fn hits_recent_batches(pick: u64) -> bool {
        pick >> 48 & 3 == 0
    }

    /// Its name in tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill { .. } => "kill",
            Self::PowerLoss { .. } => "power-loss",
            Self::Restart { .. } => "restart",
            Self::Pause(_) => "pause",
            Self::PauseClient(_) => "pause-client",
            Self::Cut(_) => "cut",
            Self::Reset(_) => "reset",
            Self::SlowDisk { .. } => "slow-disk",
            Self::StallDisk { .. } => "stall-disk",
            Self::FailSync => "fail-sync",
            Self::FailWrite => "fail-write",
            Self::FailReads(_) => "fail-reads",
            Self::FillDisk { .. } => "fill-disk",
            Self::FillSecondDisk { .. } => "fill-second-disk",
            Self::NoSpaceFor { .. } => "no-space-for",
            Self::BreakDisk { .. } => "break-disk",
            Self::ClockJump(_) => "clock-jump",
            Self::WrongClock { .. } => "wrong-clock",
            Self::Rot { misreads: 0, .. } => "rot",
            Self::Rot { .. } => "misdirected-read",
            Self::Ambush { .. } => "ambush",
            Self::OneWay(_) => "one-way",
            Self::Ring(_) => "ring",
            Self::SlowLink { .. } => "slow-link",
            Self::Stall(_) => "stall",
            Self::DelayMessage { .. } => "delay-message",
            Self::LateMetadata(_) => "late-metadata",
            Self::Laggards { .. } => "laggards",
            Self::Refuse(_) => "refuse",
            Self::Drift(_) => "drift",
            Self::KillMany { .. } => "kill-many",
            Self::Wipe { .. } => "wipe",
            Self::WipeVoter { .. } => "wipe-voter",
            Self::OldCopy { .. } => "old-copy",
            Self::EmptyVoters { .. } => "empty-voters",
            Self::LoseSecondDisk { .. } => "lose-second-disk",
            Self::Rolling { .. } => "rolling-restart",
            Self::RebootInProposal { .. } => "reboot-in-proposal",
            Self::Spoil { .. } => "spoil",
            Self::Misconfigure { .. } => "misconfigure",
            Self::Garble { .. } => "garble",
            Self::Relocate => "relocate",
        }
    }
}

impl Fault {
    /// How long it lasts by itself, in ns; `None` where it is a moment, however long what follows
    /// from it lasts.
    #[must_use]
    pub fn lasts(self) -> Option<u64> {
        match self {
            Self::Pause(lasts)
            | Self::PauseClient(lasts)
            | Self::Cut(lasts)
            | Self::OneWay(lasts)
            | Self::Ring(lasts)
            | Self::Stall(lasts)
            | Self::LateMetadata(lasts)
            | Self::Laggards { lasts, .. }
            | Self::Refuse(lasts)
            | Self::SlowDisk { lasts, .. }
            | Self::StallDisk { lasts, .. }
            | Self::FillDisk { lasts, .. }
            | Self::FillSecondDisk { lasts }
            | Self::NoSpaceFor { lasts, .. }
            | Self::BreakDisk { lasts }
            | Self::Misconfigure { lasts, .. }
            | Self::SlowLink { lasts, .. } => Some(lasts),
            Self::Kill { .. }
            | Self::PowerLoss { .. }
            | Self::Restart { .. }
            | Self::Reset(_)
            | Self::DelayMessage { .. }
            | Self::FailSync
            | Self::FailWrite
            | Self::FailReads(_)
            | Self::ClockJump(_)
            | Self::WrongClock { .. }
            | Self::Rot { .. }
            | Self::Ambush { .. }
            | Self::Drift(_)
            | Self::KillMany { .. }
            | Self::Wipe { .. }
            | Self::WipeVoter { .. }
            | Self::OldCopy { .. }
            | Self::EmptyVoters { .. }
            | Self::LoseSecondDisk { .. }
            | Self::Rolling { .. }
            | Self::RebootInProposal { .. }
            | Self::Spoil { .. }
            | Self::Garble { .. }
            | Self::Relocate => None,
        }
    }

    /// The node that it strikes in a cluster of `nodes`, unless that is left to chance.
    pub(crate) fn target(self, nodes: u32) -> Option<u32> {
        if let Self::WrongClock { node, .. } = self {
            return Some(node % nodes + 1);
        }
        if let Self::Rot { node, .. } = self { Some(node) } else { None }
    }

    /// When its node goes on by old metadata, in ns after it has struck.
    pub(crate) fn old_metadata(self) -> Option<Range<u64>> {
        if let Self::Laggards { lasts, late } = self {
            return Some(lasts.saturating_sub(late)..lasts);
        }
        if let Self::LateMetadata(lasts) = self { Some(0..lasts) } else { None }
    }

    /// Whether copies go with it for good.
    pub(crate) fn takes_a_disk(self) -> bool {
        matches!(
            self,
            Self::Wipe { .. }
                | Self::WipeVoter { .. }
                | Self::LoseSecondDisk { .. }
                | Self::OldCopy { .. }
                | Self::EmptyVoters { .. }
        )
    }
}

/// A random subset of the faults that the fault bounds allow: with a single replica in page-cache
/// mode no power may be lost.
pub(super) fn faults(durability: Durability, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let mut kinds: Vec<u32> =
        (0..13).filter(|kind| durability == Durability::Fsync || ![1, 8].contains(kind)).collect();
    kinds.shuffle(rng);
    kinds.truncate(rng.random_range(2..=6));
    let mut all = Vec::new();
    for kind in kinds {
        for _ in 0..rng.random_range(1..=4) {
            all.push((rng.random_range(2 * SECOND..LOAD - 2 * SECOND), fault(kind, rng)));
        }
    }
    all.shared_sort();
    all
}

/// In two of three runs with a second disk that one breaks. What was acknowledged must be durable
/// then.
pub(super) fn with_broken_disks(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if durability == Durability::PageCache || rng.random_ratio(1, 3) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=4) {
        faults.push((
            rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
            Fault::BreakDisk { lasts: rng.random_range(50 * MS..6 * SECOND) },
        ));
    }
    faults.shared_sort();
    faults
}

/// Of three disks that fill up one has room for bytes, and none for files.
pub(super) fn with_used_up_inodes(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    for (_, fault) in &mut faults {
        if let Fault::FillDisk { files, .. } = fault {
            *files = rng.random_ratio(1, 3);
        }
    }
    faults
}

/// In a fifth of the runs with `log.durability=fsync`, one kind of file cannot be created for a
/// while.
pub(super) fn with_missing_space(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if durability == Durability::Fsync && rng.random_ratio(1, 5) {
        let files = *pick(
            rng,
            &[FileKind::Epochs, FileKind::Producers, FileKind::Transactions, FileKind::Offsets],
        );
        for _ in 0..rng.random_range(1..=2) {
            let (lasts, restarts) =
                (rng.random_range(2 * SECOND..12 * SECOND), rng.random_range(0..=2));
            faults.push((
                rng.random_range(2 * SECOND..LOAD - lasts),
                Fault::NoSpaceFor { files, lasts, restarts },
            ));
        }
        faults.shared_sort();
    }
    faults
}

/// In half of the runs with a second disk that one fills up.
pub(super) fn with_full_second_disks(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if rng.random_bool(0.5) {
        for _ in 0..rng.random_range(1..=4) {
            // Long enough for topics to be made meanwhile.
            let lasts = rng.random_range(SECOND..10 * SECOND);
            faults.push((
                rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
                Fault::FillSecondDisk { lasts },
            ));
        }
        faults.shared_sort();
    }
    faults
}

/// In half of the clusters the disk of one of `nodes` rots, and in half of those a second one in
/// the same logs. Not in page-cache mode, where a power loss could take the intact copy.
pub(super) fn with_rot(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    nodes: &[u32],
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    let node = *pick(rng, nodes);
    if durability == Durability::PageCache || rng.random_ratio(1, 2) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=4) {
        faults.push((
            rng.random_range(8 * SECOND..LOAD - 2 * SECOND),
            Fault::Rot { node, pick: rng.random(), misreads: 0 },
        ));
    }
    for _ in 0..*pick(rng, &[0, 1, 4]) {
        faults.push((
            rng.random_range(4 * SECOND..LOAD - 2 * SECOND),
            Fault::Rot { node, pick: rng.random(), misreads: rng.random_range(1..=3) },
        ));
    }
    // All nodes crash before the scrubber finds the flipped bit, so that recovery meets it first.
    let flip = |(at, fault): &(u64, Fault)| {
        if let Fault::Rot { pick, misreads: 0, .. } = fault { Some((*at, *pick)) } else { None }
    };
    let flips: Vec<(u64, u64)> = faults.iter().filter_map(flip).collect();
    for (at, pick) in &flips {
        let crashes = rng.random_ratio(1, 3).then(|| rng.random());
        let crashes = if Fault::hits_recent_batches(*pick) { Some(true) } else { crashes };
        faults.extend(
            crashes.map(|power| (at + 2, Fault::KillMany { all: true, power, down: SECOND })),
        );
    }
    let second = *pick(rng, nodes);
    if second != node && rng.random_ratio(3, 4) {
        faults.extend(
            flips.iter().map(|(at, _)| {
                (at + 1, Fault::Rot { node: second, pick: rng.random(), misreads: 0 })
            }),
        );
    }
    faults
}

/// What strikes only where there are several nodes. With page-cache durability the machines keep
/// their power: see the fault bounds.
pub(super) fn of_clusters(durability: Durability, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let mut kinds: Vec<u32> = (0..7).collect();
    kinds.shuffle(rng);
    kinds.truncate(rng.random_range(1..=3));
    let mut all = Vec::new();
    for kind in kinds {
        for _ in 0..rng.random_range(1..=3) {
            all.push((
                rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
                of_cluster(kind, durability, rng),
            ));
        }
    }
    all
}

/// In half of the clusters some connections stall, for longer than anybody waits for an answer. All
/// have moved on when everything is healed.
pub(super) fn with_stalls(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    if rng.random_bool(0.5) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=8) {
        let (at, lasts) = (
            rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
            rng.random_range(SECOND..16 * SECOND),
        );
        faults.push((at, Fault::Stall(lasts.min(LOAD + STALL_BEYOND_LOAD - at))));
    }
    faults
}

/// In a third of the clusters, disks stop responding for a while.
pub(super) fn with_stalled_disks(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if rng.random_ratio(1, 3) {
        for _ in 0..rng.random_range(1..=3) {
            let (at, lasts) = (
                rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
                rng.random_range(500 * MS..7 * SECOND),
            );
            faults.push((
                at,
                Fault::StallDisk {
                    lasts: lasts.min(LOAD - at),
                    only_syncs: rng.random(),
                    second: rng.random(),
                },
            ));
        }
    }
    faults
}

/// A stall ends so long after the load at the latest, in ns.
pub(crate) const STALL_BEYOND_LOAD: u64 = 2 * SECOND;

/// In half of the clusters nodes go on for a while by metadata that is no longer true.
pub(super) fn with_late_metadata(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if rng.random_bool(0.5) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=8) {
        let (at, lasts) = (
            rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
            rng.random_range(50 * MS..3 * SECOND),
        );
        faults.push((at, Fault::LateMetadata(lasts)));
    }
    faults
}

/// In half of the clusters in which a second is enough for that, followers lag.
pub(super) fn with_laggards(
    mut faults: Vec<(u64, Fault)>,
    lag_ms: u64,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if lag_ms > 1_000 || rng.random_bool(0.5) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=6) {
        let (at, late) = (
            rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
            rng.random_range(200 * MS..1_800 * MS),
        );
        faults.push((
            at,
            Fault::Laggards { lasts: late + rng.random_range(500 * MS..2_200 * MS), late },
        ));
    }
    faults
}

/// So many nodes find something as they start. Half of them have stopped for it; the others are
/// whoever comes back next, of whatever end.
fn at_starts(
    faults: &mut Vec<(u64, Fault)>,
    most: u32,
    rng: &mut Rng,
    mut fault: impl FnMut(&mut Rng) -> Fault,
) {
    for _ in 0..rng.random_range(1..=most) {
        let at = rng.random_range(2 * SECOND..LOAD - 4 * SECOND);
        faults.push((at, fault(rng)));
        if rng.random_bool(0.5) {
            faults.push((at + MS, Fault::Restart { down: rng.random_range(10 * MS..SECOND) }));
        }
    }
    faults.shared_sort();
}

/// In a quarter of the runs, files beside the logs are corrupted or removed.
pub(super) fn with_spoilt_files(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    use Spoilt as S;
    let kinds = [S::Producers, S::Index, S::Epochs, S::Points, S::Highs, S::Metadata];
    if rng.random_ratio(1, 4) {
        at_starts(&mut faults, 6, rng, |rng| Fault::Spoil {
            what: *pick(rng, &kinds),
            pick: rng.random(),
        });
    }
    faults
}

/// In a sixth of the clusters nodes come back at other addresses.
pub(super) fn with_relocations(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    if rng.random_ratio(1, 6) {
        at_starts(&mut faults, 4, rng, |_| Fault::Relocate);
    }
    faults
}

/// In a sixth of the clusters bits flip in what nodes fetch.
pub(super) fn with_garbles(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    if rng.random_ratio(1, 6) {
        for _ in 0..rng.random_range(1..=6) {
            let garble = Fault::Garble {
                answers: rng.random_range(1..=8),
                of_snapshots: rng.random_ratio(1, 3),
            };
            faults.push((rng.random_range(SECOND..LOAD - 2 * SECOND), garble));
        }
    }
    faults
}

/// One or two disks are lost.
pub(super) fn with_wipes(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    beside_wipes(&mut faults);
    for _ in 0..rng.random_range(1..=2) {
        faults.push((
            rng.random_range(4 * SECOND..LOAD - 4 * SECOND),
            Fault::Wipe { down: rng.random_range(10 * MS..3 * SECOND) },
        ));
    }
    faults
}

/// Second disks are lost, each with what has just moved there.
pub(super) fn with_lost_second_disks(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    beside_wipes(&mut faults);
    for _ in 0..rng.random_range(1..=3) {
        let (within, down) =
            (rng.random_range(2 * SECOND..10 * SECOND), rng.random_range(10 * MS..3 * SECOND));
        faults.push((
            rng.random_range(4 * SECOND..LOAD - 4 * SECOND),
            Fault::LoseSecondDisk { within, down },
        ));
    }
    faults
}

/// The lost disk may have had the only intact copy of a corrupt batch.
pub(super) fn beside_wipes(faults: &mut Vec<(u64, Fault)>) {
    faults.retain(|(_, fault)| !matches!(fault, Fault::Rot { .. }));
}

/// In half of the runs in which a copy is lost, reads fail shortly before or after each loss, often
/// enough for replicas to be written off.
pub(super) fn with_read_errors_at_losses(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    let is_loss = |fault: Fault| {
        fault.takes_a_disk() || (durability == Durability::PageCache && fault.takes_power())
    };
    let losses: Vec<u64> =
        faults.iter().filter(|(_, fault)| is_loss(*fault)).map(|(at, _)| *at).collect();
    if rng.random_bool(0.5) {
        for at in losses.into_iter().flat_map(|at| [at; 3]) {
            faults.push((
                rng.random_range(at - SECOND..at + SECOND / 2),
                Fault::FailReads(*pick(rng, &[3, 6, 12])),
            ));
        }
    }
    faults
}

fn of_cluster(kind: u32, durability: Durability, rng: &mut Rng) -> Fault {
    let lasts = rng.random_range(50 * MS..4 * SECOND);
    let down = rng.random_range(10 * MS..3 * SECOND);
    match kind {
        0 => Fault::OneWay(lasts),
        1 => Fault::Ring(lasts),
        2 => Fault::SlowLink { by: *pick(rng, &[20 * MS, 200 * MS, SECOND]), lasts },
        3 => Fault::Refuse(lasts),
        4 => Fault::Drift(*pick(rng, &[-DRIFT_MAX, -1_000, 1_000, DRIFT_MAX])),
        5 => Fault::KillMany {
            all: rng.random_bool(0.5),
            power: durability == Durability::Fsync && rng.random_bool(0.5),
            down,
        },
        6 => Fault::Rolling { down: rng.random_range(10 * MS..SECOND) },
        _ => unreachable!("seven kinds"),
    }
}

fn fault(kind: u32, rng: &mut Rng) -> Fault {
    let after = rng.random_range(0..200);
    let down = rng.random_range(10 * MS..3 * SECOND);
    let lasts = rng.random_range(50 * MS..4 * SECOND);
    match kind {
        0 => Fault::Kill { after, down },
        1 => Fault::PowerLoss { after, down },
        2 => Fault::Restart { down },
        3 => Fault::Pause(lasts),
        4 => Fault::PauseClient(lasts),
        5 => Fault::Cut(lasts),
        6 => Fault::Reset(rng.random_range(1..=3)),
        7 => Fault::SlowDisk { factor: rng.random_range(3..60), lasts },
        8 => Fault::FailSync,
        9 => Fault::FailWrite,
        10 => Fault::FailReads(rng.random_range(1..=6)),
        11 => Fault::FillDisk { left: rng.random_range(0..20_000), lasts, files: false },
        12 => Fault::ClockJump(*pick(rng, &[-3_600_000, -5_000, -50, 50, 5_000, 3_000_000])),
        _ => unreachable!("thirteen kinds"),
    }
}
