//! The faults that the simulator can inject.

use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The maximum clock drift, in parts per million.
pub(crate) const DRIFT_MAX: i64 = 50_000;

/// A fault that the simulator can inject. Durations are in nanoseconds unless stated otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// The node's process crashes and is restarted.
    Kill {
        /// The number of effects or disk operations that the node executes before the crash.
        after: u64,
        /// The downtime, in ns.
        down: u64,
    },
    /// The node's machine loses power and is restarted.
    PowerLoss {
        /// The number of effects or disk operations that the node executes before the power loss.
        after: u64,
        /// The downtime, in ns.
        down: u64,
    },
    /// The node shuts down cleanly and is restarted.
    Restart {
        /// The downtime, in ns.
        down: u64,
    },
    /// The node receives no input for this many ns.
    Pause(u64),
    /// One client receives no input for this many ns.
    PauseClient(u64),
    /// One client is partitioned from the node for this many ns.
    Cut(u64),
    /// This many connections are reset.
    Reset(u32),
    /// The disk is slow.
    SlowDisk {
        /// The factor by which its latency grows.
        factor: u32,
        /// The duration, in ns.
        lasts: u64,
    },
    /// The next fsync fails. The machine is then rebooted, because its page cache can no longer be
    /// trusted.
    FailSync,
    /// The next write fails.
    FailWrite,
    /// This many of the next reads fail.
    FailReads(u32),
    /// The disk is full or nearly full.
    FillDisk {
        /// The free space, in bytes.
        left: u64,
        /// The duration, in ns.
        lasts: u64,
        /// The disk runs out of inodes instead: it has space, but no file can be created.
        #[serde(default)]
        files: bool,
    },
    /// The second disk is full, even if files are deleted. The node keeps running, because its
    /// metadata log is on the first disk.
    FillSecondDisk {
        /// The duration, in ns.
        lasts: u64,
    },
    /// All I/O on the second disk fails. Its replicas are offline until the first restart after the
    /// fault has ended.
    BreakDisk {
        /// The duration, in ns.
        lasts: u64,
    },
    /// The node's wall clock jumps by this many ms.
    ClockJump(i64),
    /// A bit flips in a flushed batch.
    Rot {
        /// The node. An intact copy of the batch remains on another one.
        node: u32,
        /// A random number that selects the bit.
        pick: u64,
        /// If not 0, the segment stays intact, and this many reads of it return another sector.
        #[serde(default)]
        misreads: u32,
    },
    /// The node or another one crashes soon after the node takes one of a set of rare code paths,
    /// or acknowledges records.
    Ambush {
        /// Selects the code paths. If `None`, the trigger is an acknowledgement.
        salt: Option<u64>,
        /// The number of effects executed between the trigger and the crash.
        after: u64,
        /// The downtime, in ns.
        down: u64,
        /// Whether the machine loses power.
        power: bool,
    },
    /// Traffic from one node to another is held back for this many ns, in one direction only.
    OneWay(u64),
    /// Each node reaches only its neighbours in a ring for this many ns.
    Ring(u64),
    /// Messages between two nodes are delayed.
    SlowLink {
        /// The maximum additional delay, in ns.
        by: u64,
        /// The duration, in ns.
        lasts: u64,
    },
    /// One connection of a node or a client stalls for this many ns. It loses no data, and other
    /// connections are unaffected.
    Stall(u64),
    /// The node's metadata fetch responses are held back for this many ns. Other traffic is
    /// unaffected.
    LateMetadata(u64),
    /// The node's followers receive no records from it, but are otherwise healthy. They fall out of
    /// its ISRs and rejoin one by one.
    Laggards {
        /// The duration, in ns.
        lasts: u64,
        /// For this many ns at the end, the node has stale metadata. The followers rejoin during
        /// that time.
        late: u64,
    },
    /// The node keeps running but refuses connections for this many ns.
    Refuse(u64),
    /// The node's clocks run fast or slow by this many parts per million.
    Drift(i64),
    /// Several nodes crash at once.
    KillMany {
        /// Whether all nodes crash, instead of two.
        all: bool,
        /// Whether their machines lose power.
        power: bool,
        /// The longest downtime, in ns. Each node is down for a different fraction of it.
        down: u64,
    },
    /// A broker loses its disk and restarts on a newly formatted one. It is not a voter, so no vote
    /// is lost.
    Wipe {
        /// The downtime, in ns.
        down: u64,
    },
    /// A voter of the metadata quorum loses its disk and restarts on a newly formatted one. It
    /// becomes an observer, because it has lost its votes.
    WipeVoter {
        /// The downtime, in ns.
        down: u64,
    },
    /// A broker permanently loses its second disk after a replica has moved there, but before the
    /// controller has learned of the move.
    LoseSecondDisk {
        /// How long to wait for such a move, in ns.
        within: u64,
        /// The downtime, in ns.
        down: u64,
    },
    /// A rolling restart: each node in turn shuts down cleanly and is restarted.
    Rolling {
        /// The downtime of each node, in ns.
        down: u64,
    },
    /// A broker restarts, and loses power just as a leader proposes to add it back to the ISR. The
    /// controller receives the proposal only after the broker's next incarnation is up. Until then,
    /// that incarnation cannot fetch the records that it lost.
    RebootInProposal {
        /// The downtime of the first restart, in ns.
        away: u64,
        /// The downtime after the power loss, in ns.
        down: u64,
        /// Whether the proposal is lost, and retried after the next incarnation has fetched.
        /// Otherwise it is delayed.
        is_lost: bool,
    },
    /// The next node to start finds auxiliary files of its logs corrupt or missing.
    Spoil {
        /// The kind of file.
        what: CorruptFile,
        /// A random number that selects the damage.
        pick: u64,
    },
    /// A bit flips in fetch responses that a node receives.
    Garble {
        /// The number of responses.
        answers: u32,
        /// Whether only snapshots are corrupted: of the metadata, or of producer state.
        of_snapshots: bool,
    },
    /// The next node to start gets a new address. Nothing listens on the old one.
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
        /// The delay, in ns.
        by: u64,
    },
    /// A node's disks have no space whenever it creates one kind of file. A full disk rarely fails
    /// exactly those, and usually stops the node.
    NoSpaceFor {
        /// The kind.
        files: FileKind,
        /// The duration, in ns.
        lasts: u64,
        /// How often the node is restarted meanwhile.
        restarts: u8,
    },
    /// One disk of a node stops responding, and then continues.
    StallDisk {
        /// The duration, in ns.
        lasts: u64,
        /// Writes and reads still work.
        only_syncs: bool,
        /// It is the second disk, if there is one.
        second: bool,
    },
    /// The disks of a running node are copied. Later it is killed, and starts on the copy.
    OldCopy {
        /// The minimum age of the copy, in ns.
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
        /// The node, modulo the number of nodes.
        node: u32,
        /// The step, in ms.
        by: i64,
        /// The node also restarts, and so starts with the new time.
        restarts: bool,
    },
    /// A node restarts with a mistake in its configuration file, and later with the correct file.
    Misconfigure {
        /// What is wrong.
        mistake: super::mistakes::Mistake,
        /// The duration, in ns.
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

/// Files whose loss or corruption a node must tolerate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CorruptFile {
    /// Segment indexes.
    Index,
    /// Producer snapshots.
    Producers,
    /// Leader epoch checkpoints.
    Epochs,
    /// Recovery point checkpoints.
    #[serde(rename = "points")]
    RecoveryPoints,
    /// High watermark checkpoints.
    #[serde(rename = "highs")]
    HighWatermarks,
    /// Metadata snapshots, except the one at the log start offset.
    Metadata,
}

impl Fault {
    /// Whether a `Rot` with this `pick` also corrupts batches that were synced in the last second.
    /// A power loss follows.
    pub(crate) fn hits_recent_batches(pick: u64) -> bool {
        pick >> 48 & 3 == 0
    }

    /// The fault's name in reports.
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
    /// The fault's duration in ns, or `None` if it is instantaneous, however long its consequences
    /// last.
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

    /// The affected node in a cluster of `nodes`, or `None` if it is chosen at random.
    pub(crate) fn target(self, nodes: u32) -> Option<u32> {
        if let Self::WrongClock { node, .. } = self {
            return Some(node % nodes + 1);
        }
        if let Self::Rot { node, .. } = self { Some(node) } else { None }
    }

    /// When the node has stale metadata, in ns after the injection.
    pub(crate) fn stale_metadata(self) -> Option<Range<u64>> {
        if let Self::Laggards { lasts, late } = self {
            return Some(lasts.saturating_sub(late)..lasts);
        }
        if let Self::LateMetadata(lasts) = self { Some(0..lasts) } else { None }
    }

    /// Whether the fault permanently destroys replicas.
    pub(crate) fn destroys_disk(self) -> bool {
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
