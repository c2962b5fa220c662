//! The log level as a config of type `BROKER_LOGGER` (KIP-412). klamm has one logger, `root`. A
//! change is local to the node, and lasts until it restarts.

use crate::broker::Effect;
use crate::broker::context::Context;
use klamm_metadata::controller::ApiError;
use klamm_metadata::controller::image::ResourceKind;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::wire::api::describe_configs::DescribeConfigsResourceResult;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterConfigsResourceResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};

const LOGGER: &str = "root";
const LEVELS: [&str; 6] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"];
/// Kafka's `DYNAMIC_BROKER_LOGGER_CONFIG`.
const SOURCE: i8 = 6;
/// The config operation `SET`.
const SET: i8 = 0;

#[derive(Clone, Debug, Default)]
pub(crate) struct LogLevel {
    /// What the driver last reported, or a client set since.
    current: Option<String>,
}

/// Whether the request is only about loggers, and so is not for the controller.
pub(crate) fn is_requested(body: &IncrementalAlterConfigsRequest) -> bool {
    !body.resources.is_empty()
        && body
            .resources
            .iter()
            .all(|resource| resource.resource_type == ResourceKind::BrokerLogger.wire())
}

impl LogLevel {
    pub(crate) fn set_current(&mut self, level: String) {
        self.current = Some(level);
    }

    pub(super) fn describe(
        &self,
        me: BrokerId,
        node: &str,
    ) -> Result<Vec<DescribeConfigsResourceResult>, ApiError> {
        check_node(me, node)?;
        let value = Some(self.current.as_deref().unwrap_or("INFO").to_owned());
        Ok(vec![DescribeConfigsResourceResult {
            name: LOGGER.to_owned(),
            value,
            config_source: SOURCE,
            ..Default::default()
        }])
    }

    pub(crate) fn alter(
        &mut self,
        cx: &mut Context,
        body: &IncrementalAlterConfigsRequest,
    ) -> IncrementalAlterConfigsResponse {
        let mut requested = None;
        let respond = |resource: &AlterConfigsResource| {
            let outcome = requested_level(cx.me(), resource);
            if let (&Ok(Some(level)), false) = (&outcome, body.validate_only) {
                requested = Some(level);
            }
            let (error_code, error_message) = outcome.map_or_else(
                |refusal| (refusal.code, refusal.message),
                |_| (ErrorCode::NONE, None),
            );
            let resource_type = resource.resource_type;
            let resource_name = resource.resource_name.clone();
            AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
        };
        let responses = body.resources.iter().map(respond).collect();
        if let Some(level) = requested {
            self.current = Some(level.to_owned());
            cx.emit(Effect::SetLogLevel { level });
        }
        IncrementalAlterConfigsResponse { responses, ..Default::default() }
    }
}

fn requested_level(
    me: BrokerId,
    resource: &AlterConfigsResource,
) -> Result<Option<&'static str>, ApiError> {
    check_node(me, &resource.resource_name)?;
    let mut level = None;
    for config in &resource.configs {
        if config.name != LOGGER {
            return Err(ApiError::new(
                ErrorCode::INVALID_CONFIG,
                format!("The only logger is {LOGGER}."),
            ));
        }
        if config.config_operation != SET {
            return Err(ApiError::new(
                ErrorCode::INVALID_REQUEST,
                format!("The level of the {LOGGER} logger can only be set."),
            ));
        }
        let unknown = || {
            ApiError::new(
                ErrorCode::INVALID_CONFIG,
                format!("The log level must be one of {}.", LEVELS.join(", ")),
            )
        };
        level = Some(
            LEVELS
                .into_iter()
                .find(|level| config.value.as_deref() == Some(level))
                .ok_or_else(unknown)?,
        );
    }
    Ok(level)
}

fn check_node(me: BrokerId, node: &str) -> Result<(), ApiError> {
    if node == me.to_string() {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::INVALID_REQUEST,
        format!("Unexpected broker id, expected {me} but received {node}"),
    ))
}
