//! Startup: restores the newest snapshot, replays the log after it, and joins the quorum.

use super::raft::ELECTION_FILE;
use super::{MetadataEvent, MetadataManager, Operation, Timer};
use crate::broker::config::SmallFiles;
use crate::broker::context::{Context, Phase, StoreOutcome};
use crate::broker::replica::{METADATA, ReplicaManager};
use bytes::Bytes;
use klamm_config::TopicConfig;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_config::topic::{Cleanup, TimestampType};
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::security::{BOOTSTRAP_FILE, Bootstrap};
use klamm_metadata::quorum::{ElectionState, Quorum, Voters};
use klamm_protocol::address::Address;
use klamm_protocol::id::Offset;
use klamm_protocol::probe;
use klamm_protocol::wire::records::control::FIRST_CHECKPOINT;
use klamm_protocol::wire::records::raft::VotersRecordVoter;
use std::time::Duration;

/// Bytes replayed per read.
const READ_BYTES: u32 = 1 << 20;

/// What startup collects for the quorum, which is created afterwards.
#[derive(Clone, Debug)]
pub(super) struct Startup {
    election_file: Option<Bytes>,
    /// The files in which a format leaves the first feature levels and users, by name.
    bootstrap_files: Vec<(String, Bytes)>,
    /// The voters in the restored snapshot.
    snapshot_voters: Option<Voters>,
    /// The voter changes in the log, by offset.
    log_voters: Vec<(Offset, Voters)>,
}

impl Startup {
    pub(super) fn new(files: &SmallFiles) -> Self {
        let names = [BOOTSTRAP_FILE.to_owned(), format!("{METADATA_FOLDER}/{FIRST_CHECKPOINT}")];
        let bootstrap_files = names
            .into_iter()
            .filter_map(|name| files.get(&name).cloned().map(|file| (name, file)))
            .collect();
        Self {
            election_file: files.get(ELECTION_FILE).cloned(),
            bootstrap_files,
            snapshot_voters: None,
            log_voters: Vec::new(),
        }
    }

    pub(super) fn has_election_file(&self) -> bool {
        self.election_file.is_some()
    }

    pub(super) fn add_log_voters(&mut self, at: Offset, voters: Voters) {
        self.log_voters.push((at, voters));
    }

    pub(super) fn clear_log_voters(&mut self) {
        self.log_voters.clear();
    }
}

impl MetadataManager {
    /// The feature levels and SCRAM credentials that a new cluster starts with.
    pub(crate) fn bootstrap(&self) -> Result<Bootstrap, String> {
        let mut bootstrap = Bootstrap::default();
        for (name, file) in &self.startup.bootstrap_files {
            bootstrap.read(file).map_err(|why| format!("cannot read {name}: {why}"))?;
        }
        Ok(bootstrap)
    }

    pub(super) fn load(&mut self, cx: &mut Context, replicas: &mut ReplicaManager) {
        let log = replicas.log(METADATA).expect("the log has just been opened");
        let (start, tail) = (log.start(), (self.last_epoch(log).unwrap_or_default(), log.end()));
        let from = match self.snapshots.pending_restore() {
            // After a corrupt log was dropped, the snapshot may have been restored already.
            None if start > self.applied() => {
                return self.recover(
                    cx,
                    replicas,
                    format!(
                        "the metadata log starts at offset {start}, and no valid snapshot covers \
                         the records before it"
                    ),
                );
            }
            None => start,
            Some(id) if (id.epoch, id.end) > tail => {
                // The node crashed after saving a leader's snapshot, or before the log was durable
                // up to its own.
                probe!("a node starts with a snapshot that its log does not reach");
                return replicas.restart_at(cx, METADATA, id.end);
            }
            Some(id) if start > id.end => {
                return self.recover(
                    cx,
                    replicas,
                    format!(
                        "the metadata log starts at offset {start}, but the newest valid snapshot \
                         ends at {}",
                        id.end
                    ),
                );
            }
            Some(id) => {
                if id.end > Offset::ZERO {
                    probe!("a node starts from a snapshot");
                }
                self.startup.snapshot_voters = self.restore_snapshot(cx, replicas);
                id.end
            }
        };
        self.snapshots.delete_below(cx, start);
        // An older snapshot, or the log alone, has what the corrupt ones had.
        self.snapshots.delete_corrupt(cx);
        self.replay_from(cx, replicas, from);
    }

    fn replay_from(&mut self, cx: &mut Context, replicas: &ReplicaManager, from: Offset) {
        // Joining the cluster now would undo the shutdown.
        if cx.phase() == Phase::Stopping {
            return;
        }
        let log = replicas.log(METADATA).expect("the log is not truncated while it is replayed");
        if from >= log.end() {
            return self.join_quorum(cx, replicas);
        }
        self.operations.submit(
            cx,
            StoreOp::Load { log: log.id(), from, until: log.end(), max_bytes: READ_BYTES },
            Operation::Load,
        );
    }

    pub(super) fn on_loaded(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        outcome: StoreOutcome,
    ) {
        let batches = match outcome.and_then(|loaded| replicas.verify_loaded(METADATA, loaded)) {
            Ok(Stored::Loaded(batches)) if !batches.is_empty() => batches,
            Ok(_) => {
                return cx.halt_on_metadata(
                    "cannot read the metadata log: it has no records below its end offset",
                );
            }
            Err(StoreFault::Damaged { at, why }) => {
                return self.recover(
                    cx,
                    replicas,
                    format!("the metadata log is corrupt at offset {at}: {why}"),
                );
            }
            Err(fault) => {
                return cx.halt_on_metadata(format!("cannot read the metadata log: {fault}"));
            }
        };
        if let Err(why) = batches.iter().try_for_each(|batch| self.read_batch(cx, replicas, batch))
        {
            return cx.halt_on_metadata(why);
        }
        self.replay_from(cx, replicas, batches.last().expect("not empty").header().next_offset());
    }

    /// How much of the replayed log is committed, the leader will say.
    fn join_quorum(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        let election = match self
            .startup
            .election_file
            .as_ref()
            .map(|bytes| ElectionState::decode(&String::from_utf8_lossy(bytes)))
            .transpose()
        {
            Ok(election) => election.unwrap_or_default(),
            Err(bad) => {
                return cx.halt_on_metadata(format!("cannot read {ELECTION_FILE}: {}", bad.why));
            }
        };
        let voters = self
            .startup
            .snapshot_voters
            .take()
            .unwrap_or_else(|| voters_of(cx, &cx.quorum_config().initial.voters));
        let mut quorum = Quorum::new(
            quorum_config(cx),
            election,
            voters,
            self.tail(replicas),
            cx.now(),
            cx.rng().clone(),
        );
        if let Some((epoch, end)) = self.recovery.floor() {
            quorum.set_floor(epoch, end);
        }
        quorum.distrust_log();
        self.history.on_loaded(self.tail(replicas).end);
        let mut changes = std::mem::take(&mut self.startup.log_voters);
        let newest = changes.pop();
        for (at, voters) in changes {
            quorum.load_voters(at, voters);
        }
        if let Some((at, voters)) = newest {
            quorum.on_voters_record(cx.now(), at, voters);
        }
        cx.set_controller(quorum.leader());
        self.quorum = Some(quorum);
        // With an empty log this runs before the first input, when the time is not known yet. Log
        // recovery must not count as waiting.
        self.timers.set(cx, Duration::ZERO, Timer::StartLeaderWatch);
        self.events.push_back(MetadataEvent::Loaded);
    }
}

pub(super) fn voters_of(cx: &Context, records: &[VotersRecordVoter]) -> Voters {
    Voters::from_entries(records, cx.controller_listener())
}

/// The only voter of a single-node cluster has no listener for other nodes.
fn address(endpoint: Option<(&String, u16)>) -> Address {
    endpoint.map_or(Address { host: String::new(), port: 0 }, |(host, port)| Address {
        host: host.clone(),
        port,
    })
}

fn quorum_config(cx: &Context) -> klamm_metadata::quorum::Config {
    let (config, quorum, listener) = (cx.config(), cx.quorum_config(), cx.controller_listener());
    let endpoint = config
        .controllers
        .iter()
        .find(|endpoint| endpoint.name == listener)
        .or(config.controllers.first());
    klamm_metadata::quorum::Config {
        me: config.id,
        directory: quorum.directory,
        cluster: config.cluster.clone(),
        address: address(endpoint.map(|e| (&e.host, e.port))),
        listener: listener.to_owned(),
        may_vote: quorum.roles.controller,
        bootstrap: quorum.bootstrap.clone(),
        election_timeout: quorum.election_timeout,
        fetch_timeout: quorum.fetch_timeout,
        request_timeout: quorum.request_timeout,
        backoff_max: quorum.election_backoff_max,
    }
}

/// The config of the metadata log. Whatever the topic defaults are, only records covered by a
/// snapshot are deleted, and no batch is rewritten.
pub(super) fn log_config(cx: &Context) -> TopicConfig {
    let log = &cx.quorum_config().log;
    TopicConfig {
        cleanup: Cleanup::default(),
        compression: None,
        timestamp_type: TimestampType::Create,
        segment_bytes: log.segment_bytes,
        segment_ms: log.segment_ms,
        ..cx.config().topic_defaults()
    }
}
