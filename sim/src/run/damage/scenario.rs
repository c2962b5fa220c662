//! One cluster's scenario: the first write, the damage, and the comparison of all replicas.

use super::clients::{
    Case, Clients, HOUR_MS, INTACT, LAGGING, VICTIM, configure_topics, throttle_moves,
};
use super::cluster::{Cluster, NODES, TIMEOUT};
use super::targets::{Exists, Flip, Target, is_known, kind_of};
use crate::check::corruption::{names_log, reports_corruption};
use crate::plan::LOG_DIRS;
use crate::random::Random as _;
use crate::workload::script::{Outcome, requests, require};
use crate::world::disk::Disk;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::Log;
use klamm_log::partition::Partition;
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::rng::Rng;
use klamm_protocol::topic::name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use klamm_protocol::wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use std::time::Duration;

/// How long a step gets that undetected damage may block. It has to be complete only after the
/// scrubber has run.
const ATTEMPT: Duration = Duration::from_secs(3);
/// A fetch size in bytes.
const WHOLE_LOG: i32 = 32 << 10;
const COMPACTION_LAG: &str = "min.compaction.lag.ms";
/// The offsets below hold the two records that expire, one before the damage and one after it.
const FIRST_FRESH: Offset = Offset(2);

/// The state of the node when it is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Running,
    Stopped,
    /// It has lost power.
    Crashed,
    /// Only its process has died.
    Killed,
}

/// What uses the damaged replica first. That may find the damage, and so hide it from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FirstUser {
    Follower,
    Cleanup,
    Consumer,
    /// A follower that may have lost the ends of its logs, while the damaged leader is alone in the
    /// ISR.
    UncleanFollower,
}

pub(super) struct Scenario {
    pub(super) first: FirstUser,
    pub(super) cluster: Cluster,
    pub(super) clients: Clients,
    pub(super) cases: Vec<Case>,
    pub(super) state: State,
    /// A file that belongs to the node, or a file in each internal log.
    pub(super) shared: Option<Target>,
    pub(super) shared_flips: Vec<Flip>,
    pub(super) rng: Rng,
}

impl Scenario {
    pub(super) fn run(&mut self) -> Outcome {
        self.prepare()?;
        self.damage()?;
        if self.first == FirstUser::UncleanFollower {
            self.follow_sole_leader()?;
        } else {
            self.use_damaged_replicas()?;
        }
        self.scrub()?;
        self.verify()?;
        self.check_reports()
    }

    pub(super) fn flips(&self) -> impl Iterator<Item = &Flip> {
        self.cases.iter().filter_map(|case| case.flip.as_ref()).chain(&self.shared_flips)
    }

    /// Leaves logs with a deleted part, a compacted part, a dirty part and several leader epochs,
    /// most of which one follower lacks.
    fn prepare(&mut self) -> Outcome {
        self.await_serving(&NODES)?;
        self.create_topics_and_producers()?;
        for age_ms in [4 * HOUR_MS, 2 * HOUR_MS] {
            self.fill_segment(age_ms)?;
        }
        self.write_round()?;
        let leader = self.cases[0].preferred_leader;
        self.cluster.stop(leader)?;
        self.cluster.start(leader);
        self.await_serving(&NODES)?;
        self.require("a new leader epoch", &NODES, is_in_sync);
        self.elect_preferred_leaders()?;
        self.cases.iter_mut().for_each(|case| case.lagging_end = case.ledger.end());
        self.cluster.stop(LAGGING)?;
        // Compaction keeps the last five batches of a producer in the sealed segments, so fewer
        // rounds would leave no gap.
        (0..4).try_for_each(|_| self.write_round())?;
        self.delete_first_record()?;
        configure_topics(&mut self.cluster, COMPACTION_LAG, 0)?;
        self.require("the first cleanup", &[VICTIM, INTACT], |cluster, node, case| {
            is_cleaned_up(cluster, node, case, Offset(1))
        });
        configure_topics(&mut self.cluster, COMPACTION_LAG, 24 * HOUR_MS)?;
        (0..3).try_for_each(|_| self.write_round())?;
        // Checkpoint files are written once a second.
        self.cluster.sleep(Duration::from_secs(2));
        self.require("dirty segments and the planned role", &[VICTIM], |cluster, node, case| {
            cluster.leader(case.name) == Some(case.preferred_leader)
                && log(cluster, node, case)
                    .is_some_and(|log| log.cleaned() < log.segments().active().base)
        });
        Ok(())
    }

    fn damage(&mut self) -> Outcome {
        self.record_leaders();
        if let Some(target) = self.shared.clone() {
            self.create_file_of_kind(&target)?;
        }
        match self.state {
            State::Running => {}
            State::Stopped => self.cluster.stop(VICTIM)?,
            State::Crashed | State::Killed => {
                self.cluster.mesh.crash(VICTIM, self.state == State::Crashed)
            }
        }
        self.check_kinds()?;
        let (node, rng) = (self.cluster.mesh.node(VICTIM), &mut self.rng);
        for case in &mut self.cases {
            let Some(target) = &case.target else { continue };
            let folder = format!("{}-{}/", case.name.0, case.name.1);
            let first_fresh = format!("{folder}{:020}", FIRST_FRESH.0);
            let is_unclean = self.first == FirstUser::UncleanFollower;
            let end =
                format!("{folder}{:020}", if is_unclean { case.lagging_end.0 } else { i64::MAX });
            let is_wanted = |path: &str| {
                path.starts_with(&folder)
                    && *path > *first_fresh
                    && (target.kind != ".log" || *path < *end)
            };
            let flip = target.flip(node, is_wanted, rng);
            case.flip = Some(flip.ok_or(format!("{folder} has no {} file", target.kind))?);
        }
        if let Some(target) = &self.shared {
            let prefixes: &[&str] = if target.is_per_log() {
                &[METADATA_FOLDER, OFFSETS_TOPIC, TRANSACTIONS_TOPIC]
            } else {
                &[""]
            };
            self.shared_flips = prefixes
                .iter()
                .filter_map(|prefix| target.flip(node, |path| path.starts_with(prefix), rng))
                .collect();
            require("there is such a file", !self.shared_flips.is_empty(), true)?;
        }
        if self.state != State::Running {
            self.start_victim();
        }
        Ok(())
    }

    /// Creates the circumstances in which a kind of file exists. For a short-lived file, it kills
    /// the node at that moment.
    fn create_file_of_kind(&mut self, target: &Target) -> Outcome {
        match target.exists {
            Exists::InEveryLog
            | Exists::InCompactedLogs
            | Exists::InTransactionalLogs
            | Exists::Always => {}
            Exists::AfterShutdown => self.state = State::Stopped,
            Exists::AfterCrash => self.state = State::Crashed,
            Exists::AfterKill => self.state = State::Killed,
            Exists::DuringMove => self.start_slow_moves()?,
            Exists::DuringCatchUp => {
                // Without its broker epoch, the node must assume that its logs have lost their
                // tails.
                self.cluster.mesh.crash(VICTIM, false);
                self.cluster.mesh.node(VICTIM).disk().remove_externally("broker-epoch");
                self.cluster.start(VICTIM);
                self.kill_when_present(target.kind);
            }
            Exists::DuringReReplication => {
                self.cluster.stop(VICTIM)?;
                for disk in self.cluster.mesh.node(VICTIM).disks() {
                    tear_newest_segment(disk, "plain-0");
                }
                self.cluster.start(VICTIM);
                self.kill_when_present(target.kind);
            }
            Exists::DuringScrub => {
                self.cluster.stop(VICTIM)?;
                self.cluster.scrub_rate = 1;
                self.cluster.start(VICTIM);
                self.cluster.scrub_rate = 0;
                self.kill_when_present(target.kind);
            }
            Exists::DuringJournalReplay => {
                self.cluster.mesh.crash(VICTIM, false);
                self.tear_journal_and_remove_segments();
                self.cluster.start(VICTIM);
                self.kill_when_present(target.kind);
            }
            Exists::DuringCompaction => {
                configure_topics(&mut self.cluster, COMPACTION_LAG, 0)?;
                self.kill_when_present(target.kind);
            }
            Exists::DuringMetadataRecovery => {
                self.cluster.mesh.crash(VICTIM, false);
                let disk = self.cluster.mesh.node(VICTIM).disk();
                assert!(tear_newest_segment(disk, METADATA_FOLDER), "there is metadata");
                self.cluster.start(VICTIM);
                self.kill_when_present(target.kind);
            }
        }
        Ok(())
    }

    /// Starts to move each replica of the victim to its other log directory, at one byte per
    /// second.
    fn start_slow_moves(&mut self) -> Outcome {
        throttle_moves(&mut self.cluster, 1)?;
        self.cluster.sleep(ATTEMPT / 10);
        let to_other_dir = |case: &Case| AlterReplicaLogDir {
            path: LOG_DIRS[1 - usize::from(
                self.cluster.replica(VICTIM, case.name).expect("it is in sync").dir.0,
            )]
            .to_owned(),
            topics: vec![AlterReplicaLogDirTopic {
                name: case.name.0.to_owned(),
                partitions: vec![PartitionIndex(case.name.1)],
            }],
        };
        let dirs = self.cases.iter().map(to_other_dir).collect();
        self.cluster.call(VICTIM, AlterReplicaLogDirsRequest { dirs })?;
        self.cluster.sleep(ATTEMPT / 10);
        Ok(())
    }

    fn tear_journal_and_remove_segments(&self) {
        for disk in self.cluster.mesh.node(VICTIM).disks() {
            for (path, _) in disk.files() {
                match kind_of(&path) {
                    "journal" => disk.edit(&path, |bytes| bytes.extend([0xff; 32])),
                    ".log" if path.starts_with("plain-0/") => disk.remove_externally(&path),
                    _ => {}
                }
            }
        }
    }

    fn kill_when_present(&mut self, kind: &str) {
        let has_kind =
            |disk: &Disk| disk.has_file(|path| path.ends_with(kind) && kind_of(path) == kind);
        self.cluster
            .step_until(TIMEOUT, |cluster| cluster.mesh.node(VICTIM).disks().iter().any(has_kind));
        self.cluster.mesh.crash(VICTIM, false);
        self.state = State::Killed;
    }

    /// A node may refuse a directory in which one of the node's own files is corrupt. Its operator
    /// then restores that file.
    fn start_victim(&mut self) {
        self.cluster.start(VICTIM);
        self.cluster.step_until(2 * ATTEMPT, |it| {
            it.mesh.node(VICTIM).is_down() || it.view(VICTIM).is_some_and(|it| it.is_serving())
        });
        let has_refused =
            self.cluster.view(VICTIM).is_none_or(|view| !view.offline_directories().is_empty());
        if has_refused && self.shared.as_ref().is_some_and(|target| !target.is_per_log()) {
            self.cluster.mesh.crash(VICTIM, false);
            self.shared_flips.iter().for_each(|flip| flip.undo(self.cluster.mesh.node(VICTIM)));
            self.cluster.start(VICTIM);
        }
    }

    /// The scrubber is off: on a large disk it takes days to get to the damage.
    fn use_damaged_replicas(&mut self) -> Outcome {
        self.attempt(&[VICTIM], is_in_sync);
        // This fails if the node has to fetch its metadata log again, since there is no quorum
        // then.
        let has_quorum = self.elect_preferred_leaders().is_ok();
        if self.cases.iter().all(|case| case.preferred_leader == VICTIM) {
            self.require_damaged_leaders()?;
        }
        if self.first == FirstUser::Consumer {
            self.consume(VICTIM, "after the damage");
        } else if self.first == FirstUser::Cleanup && has_quorum {
            self.clean_up()?;
        }
        self.cluster.start(LAGGING);
        self.await_serving(&[LAGGING])?;
        self.attempt(&NODES, is_in_sync);
        self.consume(LAGGING, "after the catch-up");
        self.clean_up()?;
        self.consume(VICTIM, "after retention and compaction");
        // The damaged followers take over.
        self.cluster.stop(INTACT)?;
        self.cluster.sleep(ATTEMPT / 3);
        self.record_leaders();
        self.require_damaged_leaders()?;
        self.cluster.start(INTACT);
        self.await_serving(&[INTACT])?;
        self.attempt(&[INTACT], is_in_sync);
        Ok(())
    }

    /// The follower would re-replicate its compacted logs, but has the only intact copy of their
    /// oldest records that is online.
    fn follow_sole_leader(&mut self) -> Outcome {
        self.cluster.stop(INTACT)?;
        for disk in self.cluster.mesh.node(LAGGING).disks() {
            for path in ["broker-epoch", klamm_store::CLEAN_FILE] {
                disk.remove_externally(path);
            }
        }
        self.cluster.start(LAGGING);
        self.await_serving(&[LAGGING])?;
        self.wait(TIMEOUT / 2, &[LAGGING], is_in_sync);
        let phase = "after following the sole leader";
        let consumers = self.consume_all(LAGGING, WHOLE_LOG, phase);
        for (case, mut consumer) in self.cases.iter_mut().zip(consumers) {
            consumer
                .skip_to(&case.ledger, case.lagging_end)
                .unwrap_or_else(|what| case.fail(LAGGING, format!("{phase}: {what}")));
        }
        self.cluster.start(INTACT);
        self.await_serving(&[INTACT])?;
        self.attempt(&[INTACT], is_in_sync);
        self.clean_up()
    }

    fn delete_first_record(&mut self) -> Outcome {
        for (topic, index) in self.cases.iter().map(|case| case.name) {
            let leader = self.cluster.leader((topic, index));
            let leader = leader.ok_or_else(|| format!("{topic}-{index} has no leader"))?;
            self.cluster.call(leader, requests::delete_records((topic, index), 1, 0))?;
        }
        Ok(())
    }

    fn clean_up(&mut self) -> Outcome {
        if self.shared.as_ref().is_some_and(|target| target.exists == Exists::DuringMove) {
            throttle_moves(&mut self.cluster, 1 << 30)?;
        }
        configure_topics(&mut self.cluster, "retention.ms", 1)?;
        configure_topics(&mut self.cluster, COMPACTION_LAG, 0)?;
        self.attempt(&[VICTIM], |cluster, node, case| {
            is_cleaned_up(cluster, node, case, FIRST_FRESH)
        });
        Ok(())
    }

    /// Restarts the damaged node with its scrubber. That also makes it read the files that were
    /// damaged while it ran.
    fn scrub(&mut self) -> Outcome {
        if self.state == State::Running && self.rng.random_bool(0.5) {
            self.cluster.mesh.crash(VICTIM, false);
        } else {
            self.cluster.stop(VICTIM)?;
        }
        self.cluster.scrub_rate = 1 << 20;
        self.start_victim();
        self.await_serving(&NODES)?;
        self.cluster.sleep(ATTEMPT / 2);
        self.require("a full ISR", &NODES, is_in_sync);
        self.record_leaders();
        self.elect_preferred_leaders()
    }

    fn verify(&mut self) -> Outcome {
        let written = self.write_round().and_then(|()| self.fill_segment(0));
        self.require("a leader change", &[VICTIM], |_, _, case| case.leaders.len() > 1);
        self.require("the catch-up", &NODES, is_in_sync);
        self.require("retention and compaction", &NODES, |cluster, node, case| {
            is_cleaned_up(cluster, node, case, FIRST_FRESH)
        });
        for node in NODES {
            let consumers = self.consume_all(node, WHOLE_LOG, "at the end");
            for (case, consumer) in self.cases.iter_mut().zip(consumers) {
                if consumer.position < case.ledger.end() {
                    case.fail(
                        node,
                        format!(
                            "at the end: LOST: nothing is served from offset {} on",
                            consumer.position
                        ),
                    );
                } else if let Some(offset) = consumer.first_superseded.filter(|_| written.is_ok()) {
                    case.fail(node, format!("at the end: compaction has left offset {offset}"));
                }
            }
        }
        written?;
        self.check_group_offsets()?;
        self.cluster.retry(TIMEOUT, |cluster| {
            NODES.into_iter().try_for_each(|node| {
                let in_sync = [OFFSETS_TOPIC, TRANSACTIONS_TOPIC]
                    .map(|topic| cluster.is_in_sync(node, (topic, 0)));
                require(&format!("node {node} has the internal topics"), in_sync, [true; 2])?;
                require(
                    &format!("node {node} has the metadata"),
                    cluster.view(node).is_some_and(|it| it.image() == cluster.image()),
                    true,
                )
            })
        })?;
        self.check_kinds()
    }

    /// A log may be reported as corrupt only if its records were damaged.
    fn check_reports(&self) -> Outcome {
        let mut damaged: Vec<&str> = self.flips().filter_map(Flip::damaged_log).collect();
        let exists = self.shared.as_ref().map(|target| target.exists);
        damaged.extend(
            matches!(exists, Some(Exists::DuringJournalReplay | Exists::DuringReReplication))
                .then_some("plain-0"),
        );
        damaged.extend((exists == Some(Exists::DuringMetadataRecovery)).then_some(METADATA_FOLDER));
        // After a power loss, the journal can have the only copy of any log's newest records.
        let is_damaged = |text: &str| {
            exists == Some(Exists::AfterCrash)
                || damaged.iter().any(|folder| names_log(text, folder))
        };
        let mut reports =
            self.cluster.mesh.notes().iter().filter(|(.., text)| reports_corruption(text));
        let wrong = reports.find(|(_, node, _, text)| *node != VICTIM || !is_damaged(text));
        wrong.map_or(Ok(()), |(_, node, _, text)| {
            Err(format!("a log with intact records is reported as corrupt [node {node}: {text}]"))
        })
    }

    /// Small fetches start in the middle of segments, and so depend on the indexes.
    fn consume(&mut self, node: u32, phase: &str) {
        let max_bytes = if self.rng.random_bool(0.5) { 250 } else { WHOLE_LOG };
        self.consume_all(node, max_bytes, phase);
    }

    fn elect_preferred_leaders(&mut self) -> Outcome {
        let response = self.cluster.call(INTACT, requests::elect_preferred(None, 10_000))?;
        self.cluster.sleep(ATTEMPT / 10);
        require("ElectLeaders succeeds", response.error_code.is_none(), true)
    }

    /// A replica whose damage has been found does not lead, but much damage is not found so soon.
    fn require_damaged_leaders(&self) -> Outcome {
        let led =
            self.cases.iter().filter(|case| self.cluster.leader(case.name) == Some(VICTIM)).count();
        require(
            "the damaged node leads a third of the partitions",
            self.shared.is_some() || 3 * led >= self.cases.len(),
            true,
        )
    }

    fn record_leaders(&mut self) {
        self.cases.iter_mut().for_each(|case| case.leaders.extend(self.cluster.leader(case.name)));
    }

    fn await_serving(&mut self, nodes: &[u32]) -> Outcome {
        self.cluster.retry(TIMEOUT, |cluster| {
            let absent = nodes
                .iter()
                .find(|node| !cluster.view(**node).is_some_and(|view| view.is_serving()));
            absent.map_or(Ok(()), |node| Err(format!("node {node} does not start")))
        })
    }

    fn check_kinds(&self) -> Outcome {
        let unknown = NODES
            .into_iter()
            .flat_map(|node| paths(&self.cluster, node))
            .find(|path| !is_known(kind_of(path)));
        unknown.map_or(Ok(()), |path| {
            Err(format!(
                "{path} is a new kind of file; add it to KINDS in sim/src/run/damage/targets.rs"
            ))
        })
    }

    fn attempt(&mut self, nodes: &[u32], holds: Condition) {
        self.wait(ATTEMPT, nodes, holds);
    }

    fn require(&mut self, what: &str, nodes: &[u32], holds: Condition) {
        for (at, node) in self.wait(TIMEOUT, nodes, holds) {
            self.cases[at].fail(node, format!("STUCK: waiting for {what}"));
        }
    }

    /// Returns the cases and nodes for which the condition does not hold in time.
    fn wait(&mut self, limit: Duration, nodes: &[u32], holds: Condition) -> Vec<(usize, u32)> {
        let all = || (0..self.cases.len()).flat_map(|at| nodes.iter().map(move |node| (at, *node)));
        let is_pending = |cluster: &Cluster, (at, node): (usize, u32)| {
            self.cases[at].failures.is_empty() && !holds(cluster, node, &self.cases[at])
        };
        match self
            .cluster
            .retry(limit, |cluster| all().find(|it| is_pending(cluster, *it)).map_or(Ok(()), Err))
        {
            Ok(()) => Vec::new(),
            Err(_) => all().filter(|it| is_pending(&self.cluster, *it)).collect(),
        }
    }
}

/// A statement about the replica of a case on one node.
type Condition = fn(&Cluster, u32, &Case) -> bool;

fn is_in_sync(cluster: &Cluster, node: u32, case: &Case) -> bool {
    cluster.is_in_sync(node, case.name)
        && log(cluster, node, case).is_some_and(|log| log.end() >= case.ledger.end())
}

/// Whether retention has deleted the segments below `start`, and compaction has covered all sealed
/// segments.
fn is_cleaned_up(cluster: &Cluster, node: u32, case: &Case, start: Offset) -> bool {
    log(cluster, node, case).is_some_and(|log| {
        log.segments().all()[0].base >= start
            && (!case.topic.is_compacted || log.cleaned() >= log.segments().active().base)
    })
}

fn log<'a>(cluster: &'a Cluster, node: u32, case: &Case) -> Option<&'a Log> {
    cluster.replica(node, case.name).and_then(Partition::open_log)
}

/// Removes the last byte of a log. Returns whether the log has any on this disk.
fn tear_newest_segment(disk: &Disk, folder: &str) -> bool {
    let newest = disk
        .contents(folder)
        .into_iter()
        .rfind(|(path, bytes)| kind_of(path) == ".log" && !bytes.is_empty());
    let Some((path, _)) = newest else { return false };
    disk.edit(&path, |bytes| _ = bytes.pop());
    true
}

fn paths(cluster: &Cluster, node: u32) -> impl Iterator<Item = String> {
    cluster.mesh.node(node).disks().iter().flat_map(Disk::files).map(|(path, _)| path)
}
