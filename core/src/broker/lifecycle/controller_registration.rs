//! Keeps the cluster's record of this controller up to date: its supported features (KIP-919), and
//! its address as a voter (KIP-853).
//!
//! Source: Kafka's `ControllerRegistrationManager`, and `UpdateRaftVoter` in `KafkaRaftClient`.

use super::{Call, Lifecycle, Timer};
use crate::broker::context::Context;
use crate::broker::io::Lane;
use crate::broker::metadata::MetadataManager;
use klamm_config::Endpoint;
use klamm_config::quorum::KRAFT_VERSIONS;
use klamm_metadata::controller::{Image, NodeSettings, features};
use klamm_metadata::quorum::Quorum;
use klamm_protocol::Request;
use klamm_protocol::id::Uuid;
use klamm_protocol::probe;
use klamm_protocol::wire::api::controller_registration::{
    ControllerRegistrationRequest, Feature, Listener,
};
use klamm_protocol::wire::api::update_raft_voter::{self as update, UpdateRaftVoterRequest};
use std::time::Duration;

/// The interval of checks while the record is out of date.
const RETRY: Duration = Duration::from_millis(100);
/// The interval of checks otherwise.
const RECHECK: Duration = Duration::from_secs(3);

impl Lifecycle {
    pub(super) fn register_controller(&mut self, cx: &mut Context, metadata: &MetadataManager) {
        if !cx.quorum_config().roles.controller || cx.config().controllers.is_empty() {
            return;
        }
        let Some(request) =
            registration(cx, metadata.image()).or_else(|| voter_update(cx, metadata.quorum()?))
        else {
            self.timers.set(cx, RECHECK, Timer::RegisterController);
            return;
        };
        if !self.calls.send_to_controller(cx, Lane::Control, request, Call::RegisterController) {
            self.timers.set(cx, RETRY, Timer::RegisterController);
        }
    }

    /// Whatever the response says, the metadata will show the outcome.
    pub(super) fn on_controller_registration_response(&mut self, cx: &Context) {
        self.timers.set(cx, RETRY, Timer::RegisterController);
    }
}

fn registration(cx: &Context, image: &Image) -> Option<Request> {
    if image
        .controllers()
        .get(&cx.me())
        .is_some_and(|known| known.incarnation == cx.status().incarnation())
    {
        return None;
    }
    probe!("a controller registers");
    let listener = |e: &Endpoint| Listener {
        name: e.name.clone(),
        host: e.host.clone(),
        port: e.port,
        security_protocol: e.security,
    };
    let feature = |(name, min, max): &(&str, i16, i16)| Feature {
        name: (*name).to_owned(),
        min_supported_version: *min,
        max_supported_version: *max,
    };
    // A combined node registers its settings as a broker, so that they end when it is unregistered.
    let settings = if cx.quorum_config().roles.broker {
        Vec::new()
    } else {
        NodeSettings::of_file(&cx.config().fixed).features()
    };
    let request = ControllerRegistrationRequest {
        controller_id: cx.me(),
        incarnation_id: cx.status().incarnation(),
        zk_migration_ready: false,
        listeners: cx.config().controllers.iter().map(listener).collect(),
        features: features::announced()
            .map(feature)
            .chain(settings.iter().map(|name| feature(&(name, 0, 1))))
            .collect(),
    };
    Some(request.into())
}

fn voter_update(cx: &Context, quorum: &Quorum) -> Option<Request> {
    let directory = cx.quorum_config().directory;
    // Voters without directory ids are static, and one with another id is another disk.
    let voter = quorum
        .voters()
        .get(cx.me())
        .filter(|voter| voter.directory != Uuid::ZERO && voter.directory == directory)?;
    let mut others = klamm_metadata::quorum::listeners(
        cx.config().controllers.iter().map(|it| (&it.name, &it.host, it.port)),
    );
    if voter.address == others.remove(cx.controller_listener())?
        && quorum.voters().other_listeners(voter.id).eq(&others)
    {
        return None;
    }
    probe!("a voter's address has changed");
    let request = UpdateRaftVoterRequest {
        cluster_id: Some(cx.config().cluster.clone()),
        current_leader_epoch: quorum.epoch(),
        voter_id: cx.me(),
        voter_directory_id: directory,
        listeners: cx
            .config()
            .controllers
            .iter()
            .map(|e| update::Listener { name: e.name.clone(), host: e.host.clone(), port: e.port })
            .collect(),
        k_raft_version_feature: update::KRaftVersionFeature {
            min_supported_version: KRAFT_VERSIONS.min_supported_version,
            max_supported_version: KRAFT_VERSIONS.max_supported_version,
        },
    };
    Some(request.into())
}
