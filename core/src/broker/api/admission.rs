//! The one check that every request passes before its handler: those of clients and other nodes,
//! those in an envelope, and this node's own.
//!
//! In order: the listener, authentication, security configs, forwarding, authorization, quotas, and
//! the size of metadata changes. What it takes out of a request, it adds to the response.

use super::Origin;
use super::authentication::Sender;
use super::authorization::{Access, Redaction, Verdict, authorize};
use super::connections::QueuedRequest;
use super::delayed::tokens_of;
use super::errors::{Rejected, error_response, not_controller_response, standard_message};
use super::forward::is_forwarded;
use super::log_level;
use super::security_configs::SecurityConfigs;
use super::throttling::Throttling;
use super::versions::is_served_on_listener;
use crate::broker::context::{Context, LOCAL};
use crate::broker::legacy;
use crate::broker::metadata::MetadataManager;
use klamm_config::Properties;
use klamm_metadata::controller::Image;
use klamm_metadata::security::Identity;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::ConnId;
use klamm_protocol::probe;
use klamm_protocol::request::Token;
use klamm_protocol::time::{Instant, Throttle};
use klamm_protocol::wire::api::incremental_alter_configs::AlterableConfig;
use klamm_protocol::{ApiKey, Request, Response};

/// Config changes or reassignments in one request (Kafka's `MAX_RECORDS_PER_USER_OP`).
const CHANGES_MAX: usize = 10_000;
/// Estimated memory of the dynamic configs of all topics, groups and brokers.
const CONFIG_BYTES_MAX: usize = 32 << 20;
/// Estimated memory of one dynamic config, without its strings.
const CONFIG_OVERHEAD: usize = 256;
/// The `config_operation` that removes a config.
const DELETE: i8 = 1;

#[derive(Debug)]
pub(crate) enum Ruling {
    Handle,
    /// Only the active controller can handle it.
    Forward,
    /// The driver must first validate the configs that it would give this node.
    Validate(Properties),
    Reject(Box<Response>),
    Disconnect(&'static str),
    /// The connection is in a SASL exchange, or its session has expired.
    NoSession,
}

/// What is still to be done to the response of a request in progress.
#[derive(Clone, Debug)]
struct Amendment {
    redaction: Option<(Redaction, Identity, &'static str)>,
    rejected: Rejected,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Admission {
    pub(crate) throttling: Throttling,
    pub(crate) security_configs: SecurityConfigs,
    amendments: SortedMap<Token, Amendment>,
    warnings: Throttle,
}

impl Admission {
    pub(crate) fn check(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        origin: Origin,
        sender: &Sender,
        request: &mut QueuedRequest,
    ) -> Ruling {
        let (api, version) = (request.header.api, request.header.version);
        if let Some(why) = self.reason_to_disconnect(cx, metadata, origin, sender, api) {
            return Ruling::Disconnect(why);
        }
        if matches!(sender, Sender::Suspended) && !api.is_sasl() {
            return Ruling::NoSession;
        }
        // A request that was to be forwarded comes here again if this node becomes the active
        // controller.
        let earlier = self.amendments.remove(&origin.token);
        let mut rejected =
            earlier.map_or_else(|| Rejected::new(version), |earlier| earlier.rejected);
        if let (Sender::Client(identity), None) = (sender, &request.forwarded_for)
            && let Some(configs) =
                self.security_configs.screen(cx, metadata, identity, request, &mut rejected)
        {
            return Ruling::Validate(configs);
        }
        let is_local = matches!(&request.body, Request::IncrementalAlterConfigs(body) if log_level::is_requested(body));
        // The controller authorizes what is forwarded.
        let must_forward = !metadata.is_active() && is_forwarded(api) && !is_local;
        let mut redaction = None;
        let mut verdict: Verdict = Ok(());
        if !must_forward && let Some(identity) = sender.restricted(cx) {
            let name = api.name();
            redaction =
                Redaction::of(&request.body).map(|redaction| (redaction, identity.clone(), name));
            let access = &mut Access::new(cx, metadata, identity, name);
            verdict = authorize(access, origin, request, &mut rejected);
        }
        if let Sender::Client(identity) = sender {
            let sender = (origin, identity);
            let is_allowed = verdict.is_ok();
            self.throttling.on_request(cx, metadata, sender, request, &mut rejected, is_allowed);
        }
        if redaction.is_some() || !rejected.is_empty() {
            let redaction = if verdict.is_ok() { redaction } else { None };
            self.amendments.insert(origin.token, Amendment { redaction, rejected });
        }
        let rejection = match verdict {
            Err(code) => {
                match error_response(&request.body, version, code, Some(standard_message(code))) {
                    None => return Ruling::Disconnect("the request is not authorized"),
                    denial => denial,
                }
            }
            Ok(()) if let Some(why) = missing_feature(metadata.image(), api) => {
                error_response(&request.body, version, ErrorCode::UNSUPPORTED_VERSION, Some(why))
            }
            Ok(()) if must_forward => return Ruling::Forward,
            Ok(()) if is_local => None,
            Ok(()) if !metadata.is_active() => not_controller_response(api),
            Ok(()) => self.check_size(cx, metadata.planned(), version, &request.body),
        };
        rejection.map_or(Ruling::Handle, |response| Ruling::Reject(Box::new(response)))
    }

    fn reason_to_disconnect(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        origin: Origin,
        sender: &Sender,
        api: ApiKey,
    ) -> Option<&'static str> {
        let is_served = legacy::is_served_on_broker_listener(api)
            || is_served_on_listener(api, origin.is_controller_listener(cx));
        if origin.token.conn != LOCAL && !is_served {
            return Some("the API is not served on this listener");
        }
        match sender {
            _ if api.is_sasl() => None,
            Sender::ThisNode | Sender::Suspended => None,
            Sender::Unauthenticated | Sender::Client(_) if api == ApiKey::ApiVersions => None,
            Sender::Unauthenticated => Some("the client has not authenticated"),
            Sender::Client(identity)
                if cx.authorizer().restricts(identity) && !metadata.is_caught_up(cx) =>
            {
                probe!("a request arrives before the ACLs are loaded");
                if self.warnings.allows(cx.now()) {
                    let principal = identity.principal().escape_debug();
                    cx.warn(format!(
                        "disconnecting {principal}: the ACLs are not loaded yet. If it is a \
                         controller, add it to super.users"
                    ));
                }
                Some("the ACLs are not loaded yet")
            }
            // Other nodes may have an authorizer that this one lacks, or fewer super users.
            Sender::Client(_) if shows_metadata(api) && !metadata.is_caught_up(cx) => {
                Some("the ACLs are not loaded yet")
            }
            Sender::Client(_) => None,
        }
    }

    /// Amends the response to a request, if it has one. Returns until when its connection is
    /// throttled.
    pub(crate) fn on_completed(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        token: Token,
        mut response: Option<&mut Response>,
    ) -> Option<Instant> {
        if let (Some(Amendment { redaction, rejected }), Some(response)) =
            (self.amendments.remove(&token), response.as_deref_mut())
        {
            if let Some((redaction, identity, api)) = redaction {
                redaction.apply(&mut Access::new(cx, metadata, &identity, api), response);
            }
            rejected.add_to(response);
        }
        self.throttling.on_completed(cx, token, response)
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.amendments.extract_if(tokens_of(conn), |_, _| true).for_each(drop);
        self.throttling.on_closed(conn);
        self.security_configs.on_closed(conn);
    }

    /// The response to a request that asks the controller for too many changes, or for more configs
    /// than fit.
    fn check_size(
        &mut self,
        cx: &mut Context,
        image: &Image,
        version: i16,
        request: &Request,
    ) -> Option<Response> {
        let Changes { count, bytes } = Changes::of(request);
        let why = if count > CHANGES_MAX {
            format!("it has {count} changes, and the limit is {CHANGES_MAX}")
        } else if bytes > 0 && total_config_bytes(image) + bytes > CONFIG_BYTES_MAX {
            format!(
                "dynamic configs would exceed {CONFIG_BYTES_MAX} bytes; delete configs that are \
                 no longer needed"
            )
        } else {
            return None;
        };
        if self.warnings.allows(cx.now()) {
            cx.warn(format!("rejecting {} request: {why}", request.api().name()));
        }
        error_response(request, version, ErrorCode::POLICY_VIOLATION, None)
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.amendments.keys().map(|token| token.conn).chain(self.security_configs.connections())
    }
}

/// On a controller listener, this node's own file decides who may act as a node. Otherwise one
/// wrong file could keep the quorum from forming, and its node from registering the corrected
/// settings.
pub(crate) fn recognize_node(
    cx: &Context,
    metadata: &MetadataManager,
    origin: Origin,
    sender: Sender,
    api: ApiKey,
) -> Sender {
    let Sender::Client(identity) = &sender else { return sender };
    if !origin.is_controller_listener(cx) {
        return sender;
    }
    // A controller listener serves only the metadata log to a `Fetch`. Brokers create the internal
    // topics.
    let is_sent_by_nodes = matches!(api, ApiKey::Fetch | ApiKey::DescribeCluster)
        || !is_served_on_listener(api, false)
        || (api == ApiKey::CreateTopics && metadata.is_active());
    let acls = metadata.is_caught_up(cx).then(|| metadata.image().security().acls());
    if is_sent_by_nodes && cx.authorizer().is_node_by_local_config(acls, identity) {
        Sender::ThisNode
    } else {
        sender
    }
}

/// Whether a controller responds from its own copy of the metadata, even before that is current.
fn shows_metadata(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::DescribeConfigs | ApiKey::DescribeAcls | ApiKey::DescribeUserScramCredentials
    )
}

fn total_config_bytes(image: &Image) -> usize {
    let configs = image.configured().flat_map(|resource| {
        image.properties(resource).iter().map(move |config| (resource, config))
    });
    configs.map(|(resource, (name, value))| config_bytes(&resource.name, name, value)).sum()
}

/// What a request asks the controller to write.
#[derive(Default)]
struct Changes {
    count: usize,
    /// Of the configs that it sets.
    bytes: usize,
}

impl Changes {
    fn of(request: &Request) -> Self {
        let mut changes = Self::default();
        let mut add = |resource: &str, name: &str, value: &Option<String>| {
            changes.count += 1;
            changes.bytes += value.as_ref().map_or(0, |value| config_bytes(resource, name, value));
        };
        if let Request::CreateTopics(body) = request {
            for topic in &body.topics {
                for c in &topic.configs {
                    add(&topic.name, &c.name, &c.value);
                }
            }
        } else if let Request::AlterConfigs(body) = request {
            for r in &body.resources {
                for c in &r.configs {
                    add(&r.resource_name, &c.name, &c.value);
                }
            }
            changes.count = changes.count.max(body.resources.len());
        } else if let Request::IncrementalAlterConfigs(body) = request {
            // Kafka's tools send a deletion with an empty value.
            let value =
                |c: &'_ AlterableConfig| c.value.clone().filter(|_| c.config_operation != DELETE);
            for r in &body.resources {
                for c in &r.configs {
                    add(&r.resource_name, &c.name, &value(c));
                }
            }
            changes.count = changes.count.max(body.resources.len());
        } else if let Request::AlterPartitionReassignments(body) = request {
            changes.count = body.topics.iter().map(|topic| topic.partitions.len()).sum();
        }
        changes
    }
}

fn config_bytes(resource: &str, name: &str, value: &str) -> usize {
    CONFIG_OVERHEAD + resource.len() + name.len() + value.len()
}

/// The error message for an API whose feature the cluster has not enabled.
fn missing_feature(image: &Image, api: ApiKey) -> Option<&'static str> {
    if api.is_share_group() && !image.has_share_groups() {
        Some("Share groups need the feature share.version=1.")
    } else if api.is_streams_group() && !image.has_streams_groups() {
        Some("Streams groups need the feature streams.version=1.")
    } else {
        None
    }
}
