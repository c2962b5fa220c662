//! Builds the [`QuorumConfig`] at startup from the static configuration and the metadata snapshots
//! found on disk.

use klamm_config::quorum::{
    METADATA_FOLDER, MetadataLog, addresses, listener_names, voter, voters,
};
use klamm_config::{BrokerConfig, Endpoint, QuorumConfig, Roles, keys};
use klamm_log::log::FoundDir;
use klamm_log::log::snapshot::SnapshotId;
use klamm_protocol::address::Address;
use klamm_protocol::id::{BrokerId, DirId, Uuid};
use klamm_protocol::wire::records::control::{self, QuorumOf};
use klamm_protocol::wire::records::raft::VotersRecordVoter;
use std::time::Duration;

/// Builds a node's quorum settings. The metadata log stays in the directory where it was found. If
/// there is none, it is created in `dir`.
///
/// # Errors
/// Returns a one-line message if a property is invalid, or if a metadata snapshot is corrupt and
/// cannot be replaced from another source.
pub fn configure(
    broker: &BrokerConfig,
    dir: DirId,
    found: &[FoundDir],
) -> Result<QuorumConfig, String> {
    let metadata = found.iter().find(|dir| dir.logs.iter().any(|log| log.name == METADATA_FOLDER));
    let dir = metadata.map_or(dir, |found| found.dir);
    let directory = broker.dirs.get(usize::from(dir.0)).map_or(Uuid::ZERO, |dir| dir.id);
    let fixed = &broker.fixed;
    let roles = Roles::of(fixed);
    let voters = voters(&broker.get(keys::CONTROLLER_QUORUM_VOTERS).join(","))?;
    let servers = addresses(&broker.get(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS).join(","))?;
    let names_others = voters.iter().any(|(id, _)| *id != broker.id) || !servers.is_empty();
    let saved =
        metadata.map_or(Ok(None), |found| newest_quorum(found, names_others))?.unwrap_or_default();
    let listeners = listener_names(fixed);
    let initial = if !saved.voters.is_empty() {
        saved
    } else if !voters.is_empty() {
        let name = listeners.first().map_or("", String::as_str);
        QuorumOf {
            version: 0,
            voters: voters.iter().map(|(id, address)| static_voter(*id, address, name)).collect(),
        }
    } else if servers.is_empty() && roles.controller {
        QuorumOf { version: 1, voters: vec![voter(broker.id, directory, &broker.controllers)] }
    } else {
        QuorumOf::default()
    };
    let ms = |key| Duration::from_millis(broker.get::<i32>(key).unsigned_abs().into());
    Ok(QuorumConfig {
        roles,
        dir,
        directory,
        initial,
        bootstrap: if servers.is_empty() {
            voters.into_iter().map(|(_, address)| address).collect()
        } else {
            servers
        },
        listeners,
        election_timeout: ms(keys::CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS),
        election_backoff_max: ms(keys::CONTROLLER_QUORUM_ELECTION_BACKOFF_MAX_MS),
        fetch_timeout: ms(keys::CONTROLLER_QUORUM_FETCH_TIMEOUT_MS),
        request_timeout: ms(keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS),
        fetch_max_bytes: broker.get(keys::CONTROLLER_QUORUM_FETCH_MAX_BYTES),
        fetch_snapshot_max_bytes: broker.get(keys::CONTROLLER_QUORUM_FETCH_SNAPSHOT_MAX_BYTES),
        log: MetadataLog::new(fixed),
    })
}

/// A voter of `controller.quorum.voters`, which matches any directory id.
fn static_voter(id: BrokerId, address: &Address, listener: &str) -> VotersRecordVoter {
    let endpoint = Endpoint {
        name: listener.to_owned(),
        host: address.host.clone(),
        port: address.port,
        security: 0,
    };
    voter(id, Uuid::ZERO, &[endpoint])
}

/// Reads the quorum from the newest intact snapshot. An older snapshot is sufficient, because the
/// log's voters records supersede it. No snapshot is needed if the log starts at offset 0 or can be
/// fetched from other nodes. The exception is the snapshot written by formatting, whose content is
/// in no log.
fn newest_quorum(dir: &FoundDir, can_fetch: bool) -> Result<Option<QuorumOf>, String> {
    let has_full_log = dir.logs.iter().any(|log| {
        log.name == METADATA_FOLDER && log.state.as_ref().is_ok_and(|log| log.start.0 == 0)
    });
    let mut error = None;
    for (name, id, bytes) in dir
        .saved
        .iter()
        .rev()
        .filter_map(|(name, bytes)| Some((name, SnapshotId::of_file(name)?, bytes)))
    {
        match control::quorum_of(bytes) {
            Ok(quorum) => return Ok(Some(quorum)),
            Err(_) if (has_full_log || can_fetch) && id.end.0 > 0 => {}
            Err(why) => {
                error.get_or_insert_with(|| format!("the snapshot {name} is corrupt: {why}"));
            }
        }
    }
    error.map_or(Ok(None), Err)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use klamm_config::LogDir;
    use klamm_log::log::FoundLog;
    use klamm_log::log::Recovered;
    use klamm_log::store::StoreFault;
    use klamm_protocol::id::LogId;
    use klamm_protocol::time::Timestamp;

    const DIRECTORIES: [Uuid; 2] = [Uuid([1; 16]), Uuid([2; 16])];

    fn broker(fixed: &[(&str, &str)]) -> BrokerConfig {
        let fixed =
            fixed.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let dirs =
            DIRECTORIES.iter().map(|id| LogDir { path: "data".to_owned(), id: *id }).collect();
        BrokerConfig::new(BrokerId(3), "c", vec![], dirs, fixed).expect("valid")
    }

    fn found(dir: u16, saved: &[(&str, Bytes)]) -> FoundDir {
        let log = FoundLog {
            log: LogId(0),
            name: METADATA_FOLDER.to_owned(),
            topic: Uuid::ZERO,
            state: Err(StoreFault::Gone),
        };
        let saved = saved.iter().map(|(name, bytes)| ((*name).to_owned(), bytes.clone())).collect();
        FoundDir {
            dir: DirId(dir),
            id: DIRECTORIES[usize::from(dir)],
            clean: None,
            logs: vec![log],
            saved,
        }
    }

    fn checkpoint(id: i32) -> Bytes {
        control::first_checkpoint(vec![voter(BrokerId(id), Uuid([9; 16]), &[])], Timestamp(1))
    }

    fn ids(config: &QuorumConfig) -> Vec<i32> {
        config.initial.voters.iter().map(|voter| voter.voter_id.0).collect()
    }

    #[test]
    fn default_config_is_a_single_node_quorum() {
        let config = configure(&broker(&[]), DirId(0), &[]).expect("valid");
        assert_eq!(config.roles, Roles { broker: true, controller: true });
        assert_eq!(
            (ids(&config), config.initial.voters[0].voter_directory_id),
            (vec![3], DIRECTORIES[0])
        );
        assert_eq!(
            (config.election_timeout, config.fetch_timeout),
            (Duration::from_secs(1), Duration::from_secs(2))
        );
    }

    #[test]
    fn voters_come_from_the_newest_snapshot() {
        let saved = [
            ("bootstrap.checkpoint", checkpoint(7)),
            ("__cluster_metadata-0/00000000000000000000-0000000000.checkpoint", checkpoint(1)),
            ("__cluster_metadata-0/00000000000000000020-0000000003.checkpoint", checkpoint(2)),
            ("__cluster_metadata-0/quorum-state", Bytes::new()),
        ];
        let broker = broker(&[
            ("controller.quorum.bootstrap.servers", "a:1,[::1]:2"),
            ("process.roles", "controller"),
        ]);
        let config = configure(&broker, DirId(0), &[found(1, &saved)]).expect("valid");
        assert_eq!((ids(&config), config.initial.version), (vec![2], 1));
        assert_eq!((config.dir, config.directory), (DirId(1), DIRECTORIES[1]));
        assert_eq!(
            config.bootstrap.iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["a:1", "[::1]:2"]
        );
        assert_eq!(config.roles, Roles { broker: false, controller: true });
        let damaged = [(saved[2].0, saved[2].1.slice(..100))];
        let fetching = configure(&broker, DirId(0), &[found(1, &damaged)])
            .expect("it can ask the bootstrap servers");
        assert!(fetching.initial.voters.is_empty());
        assert!(
            configure(&self::broker(&[]), DirId(0), &[found(1, &damaged)])
                .expect_err("cut")
                .contains("corrupt")
        );
    }

    #[test]
    fn corrupt_snapshot_is_ignored_if_the_log_is_complete() {
        let starts = |end: u64, start: i64| {
            let name = format!("{METADATA_FOLDER}/{end:020}-0000000000.checkpoint");
            let mut dir = found(0, &[(&name, checkpoint(2).slice(..100))]);
            dir.logs[0].state =
                Ok(Recovered { start: klamm_protocol::id::Offset(start), ..Recovered::empty() });
            configure(&broker(&[]), DirId(0), &[dir]).is_ok()
        };
        assert_eq!([starts(20, 0), starts(20, 20), starts(0, 0)], [true, false, false]);
    }

    #[test]
    fn node_without_snapshot_uses_bootstrap_servers() {
        let broker =
            broker(&[("controller.quorum.bootstrap.servers", "a:1"), ("process.roles", "broker")]);
        let config = configure(&broker, DirId(0), &[]).expect("valid");
        assert_eq!((ids(&config), config.bootstrap.len()), (vec![], 1));
    }

    #[test]
    fn static_voters_have_no_directory_ids() {
        let config =
            configure(&broker(&[("controller.quorum.voters", "3@a:1, 4@b:2")]), DirId(0), &[])
                .expect("valid");
        assert_eq!(
            (ids(&config), config.initial.version, config.bootstrap.len()),
            (vec![3, 4], 0, 2)
        );
        assert_eq!(config.initial.voters[1].voter_directory_id, Uuid::ZERO);
        assert_eq!(config.initial.voters[1].endpoints[0].name, "CONTROLLER");
        for bad in ["3", "x@a:1", "3@a", "3@a:0", "-1@a:1", "3@a:1,3@b:1"] {
            assert!(voters(bad).is_err(), "{bad}");
        }
    }
}
