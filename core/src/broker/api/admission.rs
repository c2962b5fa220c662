//! The one check that every request passes before its handler: those of clients and other nodes, those in an envelope, and this node's own.
//!
//! Authorization and quotas belong here. Today it checks the listener, whether this node may handle the request, and the size of metadata changes.

use super::Origin;
use super::errors::{error_response, not_controller_response};
use super::forward::is_forwarded;
use super::versions::is_served_on_listener;
use crate::broker::context::{Context, LOCAL};
use crate::broker::metadata::MetadataManager;
use crate::controller::Image;
use crate::error::ErrorCode;
use crate::time::Throttle;
use crate::wire::api::incremental_alter_configs::AlterableConfig;
use crate::wire::extension::Extension;
use crate::wire::{Request, Response};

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
    Reject(Box<Response>),
    Disconnect(&'static str),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Admission {
    warnings: Throttle,
}

impl Admission {
    pub(crate) fn check(&mut self, cx: &mut Context, metadata: &MetadataManager, origin: Origin, request: &Request) -> Ruling {
        let api = request.api();
        let (is_extension, is_controller_listener) = (Extension::of(api, origin.version).is_some(), origin.is_controller_listener(cx));
        let is_served = if is_extension { !is_controller_listener } else { is_served_on_listener(api, is_controller_listener) };
        if origin.token.conn != LOCAL && !is_served {
            return Ruling::Disconnect("the API is not served on this listener");
        }
        if !metadata.is_active() && !is_extension {
            if is_forwarded(api) {
                return Ruling::Forward;
            }
            if let Some(response) = not_controller_response(api) {
                return Ruling::Reject(Box::new(response));
            }
        }
        self.check_size(cx, metadata.planned(), request).map_or(Ruling::Handle, |response| Ruling::Reject(Box::new(response)))
    }

    /// The response to a request that asks the controller for too many changes, or for more configs than fit.
    fn check_size(&mut self, cx: &mut Context, image: &Image, request: &Request) -> Option<Response> {
        let Changes { count, bytes } = Changes::of(request);
        let why = if count > CHANGES_MAX {
            format!("it has {count} changes, and the limit is {CHANGES_MAX}")
        } else if bytes > 0 && total_config_bytes(image) + bytes > CONFIG_BYTES_MAX {
            format!("dynamic configs would exceed {CONFIG_BYTES_MAX} bytes; delete configs that are no longer needed")
        } else {
            return None;
        };
        if self.warnings.allows(cx.now()) {
            cx.warn(format!("rejecting {} request: {why}", request.api().name()));
        }
        error_response(request, ErrorCode::POLICY_VIOLATION)
    }
}

fn total_config_bytes(image: &Image) -> usize {
    let configs = image.configured().flat_map(|resource| image.properties(resource).iter().map(move |config| (resource, config)));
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
            body.topics.iter().for_each(|topic| topic.configs.iter().for_each(|c| add(&topic.name, &c.name, &c.value)));
        } else if let Request::AlterConfigs(body) = request {
            body.resources.iter().for_each(|r| r.configs.iter().for_each(|c| add(&r.resource_name, &c.name, &c.value)));
            changes.count = changes.count.max(body.resources.len());
        } else if let Request::IncrementalAlterConfigs(body) = request {
            // Kafka's tools send a deletion with an empty value.
            let value = |c: &'_ AlterableConfig| c.value.clone().filter(|_| c.config_operation != DELETE);
            body.resources.iter().for_each(|r| r.configs.iter().for_each(|c| add(&r.resource_name, &c.name, &value(c))));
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
