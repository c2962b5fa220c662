//! Adds and removes voters of a dynamic quorum (KIP-853).

use super::state::{is_behind, quorum};
use crate::cli::ask::{accept, ask_any};
use crate::cli::format::load;
use crate::cli::output::outln;
use anyhow::{Result, anyhow, bail};
use klamm_net::client::admin::Admin;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, Uuid};
use klamm_protocol::wire::api::add_raft_voter::{
    AddRaftVoterRequest, AddRaftVoterResponse, Listener,
};
use klamm_protocol::wire::api::remove_raft_voter::RemoveRaftVoterRequest;
use klamm_store::MetaProperties;
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::path::PathBuf;
use std::time::Duration;

const TIMEOUT_MS: i32 = 25_000;
/// How long a node that has just started may take to catch up.
const CATCH_UP: Duration = Duration::from_secs(15);

pub(super) async fn add(admin: &mut Admin, file: &PathBuf, options: &[String]) -> Result<()> {
    let config = load(Some(file), options, false, |_| {}).map_err(|why| anyhow!("{why:#}"))?.config;
    if !config.roles.controller {
        bail!("node {} is no controller; add that role to `process.roles`", config.node);
    }
    let path = config.log_dirs[usize::from(config.metadata_dir.0)].join(MetaProperties::FILE);
    let text = std::fs::read_to_string(&path)
        .map_err(|e| anyhow!("cannot read {}: {e}; run this on the new voter", path.display()))?;
    let MetaProperties { owner, directory, .. } =
        MetaProperties::decode(&text).map_err(|why| anyhow!("{}: {why}", path.display()))?;
    let id = owner.node;
    match quorum(admin).await?.current_voters.iter().find(|voter| voter.replica_id == id) {
        Some(voter) if voter.replica_directory_id == directory => {
            outln!("node {id} is already a voter");
            return Ok(());
        }
        Some(voter) if voter.replica_directory_id != Uuid::ZERO => bail!(
            "node {id} is still a voter with its former disk; first run `klamm cluster \
             remove-voter {id}`"
        ),
        Some(_) | None => {}
    }
    let request = AddRaftVoterRequest {
        cluster_id: Some(owner.cluster),
        timeout_ms: TIMEOUT_MS,
        voter_id: id,
        voter_directory_id: directory,
        listeners: config
            .controllers()
            .into_iter()
            .map(|it| Listener { name: it.name, host: it.host, port: it.port })
            .collect(),
        ..Default::default()
    };
    let wait = Wait::every(super::moves::POLL_INTERVAL).for_at_most(CATCH_UP);
    // The leader refuses at once, with this error, a node that has not caught up yet.
    let is_early = |it: &AddRaftVoterResponse| it.error_code == ErrorCode::REQUEST_TIMED_OUT;
    let response = poll_until!(wait, ask_any(admin, request.clone()).await?, |it| !is_early(&it));
    if is_early(&response) {
        let quorum = quorum(admin).await?;
        if quorum
            .observers
            .iter()
            .chain(&quorum.current_voters)
            .all(|it| it.replica_directory_id != directory)
        {
            bail!(
                "cannot add voter {id}: it has not contacted the active controller; start it \
                 first, and see its log"
            );
        }
    }
    accept(
        &format!("cannot add voter {id}"),
        response.error_code,
        response.error_message.as_deref(),
    )?;
    outln!("added voter {id} with directory id {directory}");
    Ok(())
}

pub(super) async fn remove(admin: &mut Admin, id: BrokerId) -> Result<()> {
    let voters = quorum(admin).await?.current_voters;
    let Some(voter) = voters.iter().find(|voter| voter.replica_id == id) else {
        bail!("node {id} is no voter; `klamm cluster describe` lists them");
    };
    if voter.replica_directory_id == Uuid::ZERO {
        bail!("the quorum is static; first run `klamm cluster features --set kraft.version=1`");
    }
    // A Kafka controller would append the change, and could then lose its quorum for good.
    let (behind, in_sync): (Vec<_>, Vec<_>) =
        voters.iter().filter(|it| it.replica_id != id).partition(|it| is_behind(&voters, it));
    if let Some(other) =
        behind.first().map(|it| it.replica_id).filter(|_| behind.len() >= in_sync.len())
    {
        bail!(
            "cannot remove voter {id}: voter {other} is not in sync, so the rest would have no \
             majority; start it, or remove it first"
        );
    }
    let cluster_id = admin.metadata(Some(&[])).await?.cluster_id;
    let response = ask_any(
        admin,
        RemoveRaftVoterRequest {
            cluster_id,
            voter_id: id,
            voter_directory_id: voter.replica_directory_id,
        },
    )
    .await?;
    accept(
        &format!("cannot remove voter {id}"),
        response.error_code,
        response.error_message.as_deref(),
    )?;
    outln!(
        "removed voter {id} with directory id {}; {} remain",
        voter.replica_directory_id,
        voters.len() - 1
    );
    Ok(())
}
