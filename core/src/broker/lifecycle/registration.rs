//! Registers this broker. Each reason for a failure is logged once, and the first registration must
//! succeed within `initial.broker.registration.timeout.ms`. Source: Kafka's
//! `BrokerLifecycleManager`.

use super::{Lifecycle, LifecycleEvent, Timer};
use crate::broker::context::{CallOutcome, Context};
use crate::broker::io::{Halt, Unreachable};
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaManager;
use klamm_config::{Endpoint, keys};
use klamm_metadata::controller::features::{
    self, HANDOVER, ISR_CONFIRMATION, LOG_END_REPORTS, PRODUCER_SNAPSHOTS, SHARE_GROUPS,
    STREAMS_GROUPS,
};
use klamm_metadata::controller::{NodeSettings, bucket_feature};
use klamm_protocol::Response;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::wire::api::broker_registration::{
    BrokerRegistrationRequest, Feature, Listener,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Failure {
    Rejected(ErrorCode),
    Unreachable(Unreachable),
    NoController,
}

#[derive(Clone, Debug, Default)]
pub(super) struct RegistrationState {
    /// The failures logged since the last successful registration.
    logged: SortedSet<Failure>,
    last_failure: Option<Failure>,
    /// A member of the quorum has rejected this node's cluster id.
    has_cluster_mismatch: bool,
}

impl Lifecycle {
    pub(super) fn registration_request(
        &self,
        cx: &Context,
        offline_dirs: &[Uuid],
    ) -> BrokerRegistrationRequest {
        let config = cx.config();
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
        let settings = NodeSettings::of_file(&config.fixed).features();
        BrokerRegistrationRequest {
            broker_id: config.id,
            cluster_id: config.cluster.clone(),
            incarnation_id: cx.status().incarnation(),
            listeners: config.advertised().map(listener).collect(),
            features: features::announced()
                .chain([
                    &HANDOVER,
                    &ISR_CONFIRMATION,
                    &LOG_END_REPORTS,
                    &PRODUCER_SNAPSHOTS,
                    &SHARE_GROUPS,
                    &STREAMS_GROUPS,
                ])
                .map(feature)
                .chain(cx.bucket_url().map(|url| feature(&(&bucket_feature(url), 0, 1))))
                .chain(settings.iter().map(|name| feature(&(name, 0, 1))))
                .collect(),
            rack: config.rack.clone(),
            log_dirs: config
                .data_dirs()
                .map(|(_, dir)| dir.id)
                .filter(|dir| *dir != Uuid::ZERO && !offline_dirs.contains(dir))
                .collect(),
            previous_broker_epoch: self.epoch_file.previous().unwrap_or(-1),
            klamm_has_crashed: self.epoch_file.has_crashed(),
            ..Default::default()
        }
    }

    pub(super) fn on_registration_response(&mut self, cx: &mut Context, outcome: CallOutcome) {
        let failure = match outcome {
            Ok(Response::BrokerRegistration(response))
                if response.error_code == ErrorCode::NONE =>
            {
                return self.on_registered(cx, response.broker_epoch);
            }
            Ok(Response::BrokerRegistration(response)) => Failure::Rejected(response.error_code),
            Ok(_) => Failure::Rejected(ErrorCode::UNKNOWN_SERVER_ERROR),
            Err(why) => Failure::Unreachable(why),
        };
        self.on_registration_failed(cx, failure);
    }

    fn on_registered(&mut self, cx: &mut Context, epoch: i64) {
        cx.info(format!("registered with the controller (broker epoch {epoch})"));
        cx.status_mut().set_broker_epoch(Some(epoch));
        self.registration.logged.clear();
        self.registration.last_failure = None;
        self.timers.cancel_all(Timer::RegistrationTimeout);
        self.heartbeats.on_registered();
        self.epoch_file.save_new(cx, epoch);
        self.events.push_back(LifecycleEvent::Registered);
    }

    pub(super) fn on_registration_failed(&mut self, cx: &mut Context, failure: Failure) {
        self.registration.last_failure = Some(failure);
        // These are normal during an election, and a missing controller is logged elsewhere.
        let is_transient =
            matches!(failure, Failure::NoController | Failure::Rejected(ErrorCode::NOT_CONTROLLER));
        if !is_transient && self.registration.logged.insert(failure) {
            cx.warn(format!(
                "cannot register this broker, retrying: {}",
                self.explain(cx, failure)
            ));
        }
        self.heartbeat_soon(cx);
    }

    pub(super) fn on_registration_timeout(
        &mut self,
        cx: &mut Context,
        metadata: &mut MetadataManager,
        replicas: &mut ReplicaManager,
    ) {
        let why = self.explain(cx, self.registration.last_failure.unwrap_or(Failure::NoController));
        let timeout = cx.config().get(keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS);
        let why = format!(
            "this broker could not register within \
             initial.broker.registration.timeout.ms={timeout}: {why}"
        );
        self.stop(cx, metadata, replicas, Halt::Unregistered { why });
    }

    /// Sees the responses to all components' calls, and logs the first in which a member of the
    /// quorum rejects this node's cluster id.
    pub(crate) fn check_cluster_id(&mut self, cx: &mut Context, outcome: &CallOutcome) {
        let code = match outcome {
            Ok(Response::Fetch(response)) => response.error_code,
            Ok(Response::Vote(response)) => response.error_code,
            Ok(Response::BeginQuorumEpoch(response)) => response.error_code,
            Ok(_) | Err(_) => return,
        };
        if code == ErrorCode::INCONSISTENT_CLUSTER_ID
            && !std::mem::replace(&mut self.registration.has_cluster_mismatch, true)
        {
            cx.error(cluster_mismatch(cx));
        }
    }

    /// The cause of a failure, and what the operator can do.
    fn explain(&self, cx: &Context, failure: Failure) -> String {
        let id = cx.me();
        match failure {
            Failure::Rejected(code @ ErrorCode::DUPLICATE_BROKER_REGISTRATION) => format!(
                "{code}: another process is registered as broker {id}. If two have node.id={id}, \
                 stop one; if the previous one was killed, its session expires soon"
            ),
            Failure::Rejected(ErrorCode::INCONSISTENT_CLUSTER_ID) => cluster_mismatch(cx),
            Failure::NoController if self.registration.has_cluster_mismatch => cluster_mismatch(cx),
            Failure::Rejected(code @ ErrorCode::INVALID_REGISTRATION) => format!(
                "{code}: another broker has registered one of these log directories. A copied \
                 directory keeps its directory.id: empty the copy and format it"
            ),
            Failure::Rejected(code @ ErrorCode::UNSUPPORTED_VERSION) => format!(
                "{code}: the cluster has feature levels that this version does not support: start \
                 a newer one (kafka-features describe shows them)"
            ),
            Failure::Rejected(code @ ErrorCode::INVALID_CONFIG) => {
                format!(
                    "{code}: the cluster has tiered topics, so this broker needs the same \
                     remote.log.storage.url as the others"
                )
            }
            Failure::Rejected(code) => format!("the controller responded with {code}"),
            Failure::Unreachable(how) => {
                let who = cx.controller().map_or_else(String::new, |(id, at)| {
                    format!(", node {id} at {}:{}", at.host, at.port)
                });
                format!("cannot reach the active controller{who}: {how}")
            }
            Failure::NoController => "no active controller was found: a majority of the voters, \
                                      or all of them in a new cluster, must be running and \
                                      reachable at controller.quorum.bootstrap.servers (or \
                                      controller.quorum.voters)"
                .to_owned(),
        }
    }
}

fn cluster_mismatch(cx: &Context) -> String {
    format!(
        "{}: cluster id mismatch: this node was formatted for cluster {}, but a controller \
         belongs to another one. All nodes must be formatted with the same --cluster-id: compare \
         cluster.id in their meta.properties, and check controller.quorum.bootstrap.servers or \
         controller.quorum.voters",
        ErrorCode::INCONSISTENT_CLUSTER_ID,
        cx.config().cluster
    )
}
