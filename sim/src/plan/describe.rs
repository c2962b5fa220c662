//! Describes faults for reports and logs.

use super::SECOND;
use super::{CorruptFile, Fault};
use klamm_protocol::ApiKey;

impl Fault {
    /// Its name and a description, for reports and logs.
    #[must_use]
    pub fn describe(self) -> String {
        let mut text = format!("{}: {}", self.name(), self.effect());
        text.extend(self.downtime().map(|down| format!(", downtime {}", seconds(down))));
        text.extend(self.lasts().map(|lasts| format!(" for {}", seconds(lasts))));
        text
    }

    /// What happens, without the downtime and the duration.
    fn effect(self) -> String {
        let failure = |power: bool| if power { "power loss" } else { "process crash" };
        match self {
            Self::Kill { after, .. } => {
                format!("process crash after {after} more effects")
            }
            Self::PowerLoss { after, .. } => {
                format!("power loss after {after} more effects")
            }
            Self::Restart { .. } => "clean shutdown".into(),
            Self::Misconfigure { mistake, .. } => mistake.describe().into(),
            Self::Pause(_) => "the node is paused".into(),
            Self::PauseClient(_) => "a client is paused".into(),
            Self::Cut(_) => "network partition".into(),
            Self::Reset(count) => format!("{count} connections are reset"),
            Self::SlowDisk { factor, .. } => format!("the disk is {factor} times slower"),
            Self::StallDisk { only_syncs: true, .. } => "the syncs of a disk hang".into(),
            Self::StallDisk { .. } => "all I/O on a disk hangs".into(),
            Self::FailSync => "the next fsync fails".into(),
            Self::FailWrite => "the next write fails".into(),
            Self::FailReads(count) => format!("the next {count} reads fail"),
            Self::FillDisk { files: true, .. } => "the disk is out of inodes".into(),
            Self::FillDisk { left, .. } => format!("the disk has {left} bytes free"),
            Self::FillSecondDisk { .. } => "the second disk is full".into(),
            Self::NoSpaceFor { files, restarts, .. } => {
                format!("no space for files named *{}*, with {restarts} restarts", files.pattern())
            }
            Self::BreakDisk { .. } => "all I/O on the second disk fails".into(),
            Self::ClockJump(by) => format!("the wall clock jumps by {by} ms"),
            Self::WrongClock { by, restarts, .. } => {
                let when = if restarts { " during a restart" } else { "" };
                format!("the wall clock is moved by {} days{when}", by / 86_400_000)
            }
            Self::Rot { node, misreads: 0, .. } => {
                format!("a bit flips in a flushed batch on node {node}")
            }
            Self::Rot { node, misreads, .. } => {
                format!("{misreads} reads on node {node} return the wrong sector")
            }
            Self::Ambush { salt, after, power, .. } => {
                let trigger =
                    if salt.is_some() { "a rare code path" } else { "an acknowledgement" };
                format!("{} {after} effects after {trigger}", failure(power))
            }
            Self::OneWay(_) => "traffic between two nodes is blocked in one direction".into(),
            Self::Ring(_) => "each node reaches only its two neighbours".into(),
            Self::SlowLink { by, .. } => {
                format!("messages between two nodes are delayed by up to {}", seconds(by))
            }
            Self::Stall(_) => "one connection stalls".into(),
            Self::DelayMessage { api, is_response, between_nodes, by } => {
                delayed_message(api, is_response, between_nodes, by)
            }
            Self::LateMetadata(_) => "metadata fetch responses are held back".into(),
            Self::Laggards { .. } => "the node's followers receive no records".into(),
            Self::Refuse(_) => "the node refuses connections".into(),
            Self::Drift(by) => format!("the clocks drift by {by} ppm"),
            Self::KillMany { all, power, .. } => {
                format!("{} on {} nodes", failure(power), if all { "all" } else { "two" })
            }
            Self::Wipe { .. } => "a broker's disk is replaced with an empty one".into(),
            Self::WipeVoter { .. } => "a voter's disk is replaced with an empty one".into(),
            Self::OldCopy { .. } => {
                "a node's disks are copied, and it later starts on that copy".into()
            }
            Self::EmptyVoters { .. } => "a majority of the voters is formatted again".into(),
            Self::LoseSecondDisk { .. } => {
                "the second disk is lost just after a replica moved to it".into()
            }
            Self::Rolling { .. } => "clean shutdown of each node in turn".into(),
            Self::RebootInProposal { .. } => {
                "power loss while a leader adds the broker to an ISR".into()
            }
            Self::Spoil { what, .. } => {
                format!("{} are corrupt or missing at the next start", files(what))
            }
            Self::Garble { answers, of_snapshots } => {
                let api = if of_snapshots { "FetchSnapshot" } else { "fetch" };
                format!("a bit flips in {answers} {api} responses")
            }
            Self::Relocate => "the next node to start gets a new address".into(),
        }
    }

    /// How long the affected nodes stay down, in ns.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most faults stop no node")]
    fn downtime(self) -> Option<u64> {
        match self {
            Self::Kill { down, .. }
            | Self::PowerLoss { down, .. }
            | Self::Restart { down }
            | Self::Ambush { down, .. }
            | Self::KillMany { down, .. }
            | Self::Wipe { down }
            | Self::WipeVoter { down }
            | Self::OldCopy { down, .. }
            | Self::EmptyVoters { down, .. }
            | Self::LoseSecondDisk { down, .. }
            | Self::Rolling { down }
            | Self::RebootInProposal { down, .. } => Some(down),
            _ => None,
        }
    }
}

fn delayed_message(api: i16, is_response: bool, between_nodes: bool, by: u64) -> String {
    let api = ApiKey::from_number(api).map_or("unknown", ApiKey::name);
    let kind = if is_response { "response to" } else { "request of" };
    let caller = if between_nodes { "node" } else { "client" };
    format!("the next {api} {kind} a {caller} is delayed by {}", seconds(by))
}

fn seconds(ns: u64) -> String {
    format!("{:.3} s", ns as f64 / SECOND as f64)
}

fn files(what: CorruptFile) -> &'static str {
    match what {
        CorruptFile::Index => "segment indexes",
        CorruptFile::Producers => "producer snapshots",
        CorruptFile::Epochs => "leader epoch checkpoints",
        CorruptFile::RecoveryPoints => "recovery point checkpoints",
        CorruptFile::HighWatermarks => "high watermark checkpoints",
        CorruptFile::Metadata => "metadata snapshots",
    }
}
