//! Dispatches the admin APIs of ACLs, SCRAM credentials and quotas. They are planned in
//! `klamm_metadata::controller::security`.

use super::Origin;
use super::errors::error_response;
use crate::broker::context::Context;
use crate::broker::controller::QuorumController;
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaManager;
use klamm_metadata::controller::security::{Planned, acls, check_support};
use klamm_metadata::controller::{ApiError, Image, Planner};
use klamm_protocol::Request;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::describe_acls::{DescribeAclsRequest, DescribeAclsResponse};

pub(crate) fn describe_acls(
    cx: &Context,
    image: &Image,
    body: &DescribeAclsRequest,
) -> DescribeAclsResponse {
    if cx.authorizer().is_enabled() {
        return acls::describe(image, body);
    }
    let error_message = Some("No Authorizer is configured on the broker".to_owned());
    DescribeAclsResponse {
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message,
        ..Default::default()
    }
}

/// Makes a change as the active controller, and responds when it is committed.
pub(crate) fn alter(
    cx: &mut Context,
    (controller, metadata, replicas): (
        &mut QuorumController,
        &mut MetadataManager,
        &mut ReplicaManager,
    ),
    (origin, request): (Origin, &Request),
    plan: impl FnOnce(&mut Planner<'_>) -> Planned,
) {
    let needs_authorizer = matches!(request, Request::CreateAcls(_) | Request::DeleteAcls(_));
    let planned = if needs_authorizer && !cx.authorizer().is_configured() {
        Err(ApiError::new(ErrorCode::SECURITY_DISABLED, "No Authorizer is configured."))
    } else {
        check_support(metadata.planned()).and_then(|()| plan(&mut cx.planner(metadata.planned())))
    };
    match planned {
        Ok((records, response)) => {
            controller.propose_records(cx, metadata, replicas, origin.token, records, response)
        }
        Err(ApiError { code, message }) => {
            let response = error_response(request, origin.version, code, message.as_deref());
            cx.reply(origin.token, response.expect("these APIs have error responses"));
        }
    }
}
