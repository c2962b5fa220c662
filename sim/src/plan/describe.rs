//! Describes faults for reports and logs.

use super::SECOND;
use super::{Fault, Spoilt};
use klamm_protocol::ApiKey;

impl Fault {
    /// Its name and a description, for reports and logs.
    #[must_use]
    pub fn words(self) -> String {
        let mut text = format!("{}: {}", self.name(), self.effect());
        text.extend(self.lasts().map(|lasts| format!(" for {}", seconds(lasts))));
        text
    }

    /// What happens, without the duration that [`Self::lasts`] returns.
    fn effect(self) -> String {
        let failure = |power: bool| if power { "power loss" } else { "process crash" };
        let (text, down) = match self {
            Self::Kill { after, down } => {
                (format!("process crash after {after} more effects"), Some(down))
            }
            Self::PowerLoss { after, down } => {
                (format!("power loss after {after} more effects"), Some(down))
            }
            Self::Restart { down } => ("clean shutdown".into(), Some(down)),
            Self::Misconfigure { mistake, .. } => (mistake.describe().into(), None),
            Self::Pause(_) => ("the node is paused".into(), None),
            Self::PauseClient(_) => ("a client is paused".into(), None),
            Self::Cut(_) => ("network partition".into(), None),
            Self::Reset(count) => (format!("{count} connections are reset"), None),
            Self::SlowDisk { factor, .. } => (format!("the disk is {factor} times slower"), None),
            Self::StallDisk { only_syncs: true, .. } => ("the syncs of a disk hang".into(), None),
            Self::StallDisk { .. } => ("all I/O on a disk hangs".into(), None),
            Self::FailSync => ("the next fsync fails".into(), None),
            Self::FailWrite => ("the next write fails".into(), None),
            Self::FailReads(count) => (format!("the next {count} reads fail"), None),
            Self::FillDisk { files: true, .. } => ("the disk is out of inodes".into(), None),
            Self::FillDisk { left, .. } => (format!("the disk has {left} bytes free"), None),
            Self::FillSecondDisk { .. } => ("the second disk is full".into(), None),
            Self::NoSpaceFor { files, restarts, .. } => (
                format!("no space for files named *{}*, with {restarts} restarts", files.pattern()),
                None,
            ),
            Self::BreakDisk { .. } => ("all I/O on the second disk fails".into(), None),
            Self::ClockJump(by) => (format!("the wall clock jumps by {by} ms"), None),
            Self::WrongClock { by, restarts, .. } => (
                format!(
                    "the wall clock is moved by {} days{}",
                    by / 86_400_000,
                    if restarts { " during a restart" } else { "" }
                ),
                None,
            ),
            Self::Rot { node, misreads: 0, .. } => {
                (format!("a bit flips in a flushed batch on node {node}"), None)
            }
            Self::Rot { node, misreads, .. } => {
                (format!("{misreads} reads on node {node} return the wrong sector"), None)
            }
            Self::Ambush { salt, after, down, power } => {
                let trigger =
                    if salt.is_some() { "a rare code path" } else { "an acknowledgement" };
                (format!("{} {after} effects after {trigger}", failure(power)), Some(down))
            }
            Self::OneWay(_) => {
                ("traffic between two nodes is blocked in one direction".into(), None)
            }
            Self::Ring(_) => ("each node reaches only its two neighbours".into(), None),
            Self::SlowLink { by, .. } => {
                (format!("messages between two nodes are delayed by up to {}", seconds(by)), None)
            }
            Self::Stall(_) => ("one connection stalls".into(), None),
            Self::DelayMessage { api, is_response, between_nodes, by } => {
                let (api, kind) = (
                    ApiKey::from_number(api).map_or("unknown", ApiKey::name),
                    if is_response { "response to" } else { "request of" },
                );
                (
                    format!(
                        "the next {api} {kind} a {} is delayed by {}",
                        if between_nodes { "node" } else { "client" },
                        seconds(by)
                    ),
                    None,
                )
            }
            Self::LateMetadata(_) => ("metadata fetch responses are held back".into(), None),
            Self::Laggards { .. } => ("the node's followers receive no records".into(), None),
            Self::Refuse(_) => ("the node refuses connections".into(), None),
            Self::Drift(by) => (format!("the clocks drift by {by} ppm"), None),
            Self::KillMany { all, power, down } => (
                format!("{} on {} nodes", failure(power), if all { "all" } else { "two" }),
                Some(down),
            ),
            Self::Wipe { down } => {
                ("a broker's disk is replaced with an empty one".into(), Some(down))
            }
            Self::WipeVoter { down } => {
                ("a voter's disk is replaced with an empty one".into(), Some(down))
            }
            Self::OldCopy { down, .. } => {
                ("a node's disks are copied, and it later starts on that copy".into(), Some(down))
            }
            Self::EmptyVoters { down, .. } => {
                ("a majority of the voters is formatted again".into(), Some(down))
            }
            Self::LoseSecondDisk { down, .. } => {
                ("the second disk is lost just after a replica moved to it".into(), Some(down))
            }
            Self::Rolling { down } => ("clean shutdown of each node in turn".into(), Some(down)),
            Self::RebootInProposal { down, .. } => {
                ("power loss while a leader adds the broker to an ISR".into(), Some(down))
            }
            Self::Spoil { what, .. } => {
                (format!("{} are corrupt or missing at the next start", files(what)), None)
            }
            Self::Garble { answers, of_snapshots } => (
                format!(
                    "a bit flips in {answers} {} responses",
                    if of_snapshots { "FetchSnapshot" } else { "fetch" }
                ),
                None,
            ),
            Self::Relocate => ("the next node to start gets a new address".into(), None),
        };
        match down {
            Some(down) => format!("{text}, downtime {}", seconds(down)),
            None => text,
        }
    }
}

fn seconds(ns: u64) -> String {
    format!("{:.3} s", ns as f64 / SECOND as f64)
}

fn files(what: Spoilt) -> &'static str {
    match what {
        Spoilt::Index => "segment indexes",
        Spoilt::Producers => "producer snapshots",
        Spoilt::Epochs => "leader epoch checkpoints",
        Spoilt::Points => "recovery point checkpoints",
        Spoilt::Highs => "high watermark checkpoints",
        Spoilt::Metadata => "metadata snapshots",
    }
}
