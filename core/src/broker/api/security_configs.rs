//! Has the driver validate a change of this node's security configs before the request reaches the
//! controller. As in Kafka, only the node that the configs are for accepts the change, because only
//! it can read the stores.

use super::authorization::Access;
use super::connections::QueuedRequest;
use super::errors::{Rejected, standard_message};
use crate::broker::Effect;
use crate::broker::SecurityEvent;
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use klamm_config::{Properties, dynamic, security};
use klamm_metadata::controller::ApiError;
use klamm_metadata::controller::alter_configs::{altered, replaced};
use klamm_metadata::controller::image::{Resource, ResourceKind};
use klamm_metadata::security::acl::Operation;
use klamm_metadata::security::{Identity, Secret};
use klamm_protocol::Request;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::ConnId;
use klamm_protocol::request::Token;
use klamm_protocol::wire::api::alter_configs::AlterConfigsRequest;
use klamm_protocol::wire::api::incremental_alter_configs::IncrementalAlterConfigsRequest;

#[derive(Clone, Debug, Default)]
pub(crate) struct SecurityConfigs {
    waiting: SortedMap<ConnId, (Token, QueuedRequest)>,
}

impl SecurityConfigs {
    /// Moves the resources with an invalid change of security configs to `rejected`. If the driver
    /// has yet to validate one, returns the configs that it would result in, and leaves the request
    /// as it is.
    pub(super) fn screen(
        &self,
        cx: &mut Context,
        metadata: &MetadataManager,
        identity: &Identity,
        request: &mut QueuedRequest,
        rejected: &mut Rejected,
    ) -> Option<Properties> {
        let api = request.header.api.name();
        let mut is_seen = false;
        let mut unvalidated = None;
        let invalid = |why: String| ApiError::new(ErrorCode::INVALID_REQUEST, why);
        let before = |resource: &Resource| metadata.image().properties(resource);
        let mut check = |resource: &Resource, after: &dyn Fn() -> Result<Properties, ApiError>| {
            // The controller's check would come too late: validation reads files.
            if !Access::new(cx, metadata, identity, api).cluster(Operation::ALTER_CONFIGS) {
                let code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
                return Err(ApiError::new(code, standard_message(code)));
            }
            if *resource != Resource::broker(cx.me()) {
                return Err(invalid(format!(
                    "Unexpected broker id, expected {}, but received {:.16}",
                    cx.me(),
                    resource.name
                )));
            }
            if std::mem::replace(&mut is_seen, true) {
                return Err(invalid("Each resource must appear at most once.".to_owned()));
            }
            let after = after()?;
            dynamic::validate_change(before(resource), &after, true).map_err(invalid)?;
            if !cx.has_dynamic_security() {
                return Err(invalid(
                    "This node cannot update security configs dynamically.".to_owned(),
                ));
            }
            unvalidated = Some(after);
            request.validation.clone().unwrap_or(Ok(())).map_err(invalid)
        };
        let refusals: Vec<Option<ApiError>> =
            if let Request::IncrementalAlterConfigs(body) = &request.body {
                let refusals = body.resources.iter().map(|it| {
                    let resource = one_broker(it.resource_type, &it.resource_name)?;
                    it.configs.iter().find(|config| security::affects_access(&config.name))?;
                    check(&resource, &|| altered(&resource, before(&resource), &it.configs)).err()
                });
                refusals.collect()
            } else if let Request::AlterConfigs(body) = &request.body {
                let refusals = body.resources.iter().map(|it| {
                    let resource = one_broker(it.resource_type, &it.resource_name)?;
                    it.configs
                        .iter()
                        .map(|config| &config.name)
                        .chain(before(&resource).keys())
                        .find(|name| security::affects_access(name))?;
                    check(&resource, &|| replaced(&it.configs)).err()
                });
                refusals.collect()
            } else {
                return None;
            };
        if unvalidated.is_some() && request.validation.is_none() {
            return unvalidated;
        }
        reject_resources(&mut request.body, refusals, rejected);
        None
    }

    /// Keeps a request until the driver has validated the `configs` that `screen` returned for it.
    pub(crate) fn validate(
        &mut self,
        cx: &mut Context,
        token: Token,
        request: QueuedRequest,
        configs: &Properties,
    ) {
        let configs = security::select(configs)
            .into_iter()
            .map(|(name, value)| (name, Secret::new(value)))
            .collect();
        self.waiting.insert(token.conn, (token, request));
        cx.emit(Effect::Security(SecurityEvent::ValidateConfigs { conn: token.conn, configs }));
    }

    /// Returns the request, which is to pass admission again.
    pub(crate) fn on_validated(
        &mut self,
        conn: ConnId,
        outcome: Result<(), String>,
    ) -> Option<(Token, QueuedRequest)> {
        // A message may quote values, and must fit into a string of the protocol.
        let validation = Some(outcome.map_err(|why| format!("{why:.2000}")));
        self.waiting
            .remove(&conn)
            .map(|(token, request)| (token, QueuedRequest { validation, ..request }))
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.waiting.remove(&conn);
    }

    /// The connection of each request that it holds.
    pub(super) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.waiting.keys().copied()
    }
}

/// The controller refuses security configs for any other resource.
fn one_broker(kind: i8, name: &str) -> Option<Resource> {
    (kind == ResourceKind::Broker.wire() && !name.is_empty())
        .then(|| Resource { kind: ResourceKind::Broker, name: name.to_owned() })
}

/// Moves each resource that has a refusal from the request to `rejected`.
fn reject_resources(
    request: &mut Request,
    refusals: Vec<Option<ApiError>>,
    rejected: &mut Rejected,
) {
    macro_rules! reject {
        ($body:ident, $Request:ident) => {
            for (resource, refusal) in
                std::mem::take(&mut $body.resources).into_iter().zip(refusals)
            {
                match refusal {
                    Some(it) => rejected.add(
                        $Request { resources: vec![resource], validate_only: false },
                        it.code,
                        it.message.as_deref(),
                    ),
                    None => $body.resources.push(resource),
                }
            }
        };
    }
    if let Request::IncrementalAlterConfigs(body) = request {
        reject!(body, IncrementalAlterConfigsRequest);
    } else if let Request::AlterConfigs(body) = request {
        reject!(body, AlterConfigsRequest);
    }
}
