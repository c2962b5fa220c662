//! Actions on ACLs. They never grant new access.

use super::{entries, succeeded};
use crate::client::{Client, Failure, Outcome, To, metadata_request};
use crate::model::admin::acls::*;
use crate::model::admin::configs::DEFAULT_SOURCE;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::create_acls::*;
use klamm_protocol::wire::api::delete_acls::*;
use klamm_protocol::wire::api::describe_acls::*;
use std::collections::BTreeSet;

fn for_everyone(
    permission_type: i8,
    operation: Operation,
    resource: Resource,
    resource_name: String,
) -> AclCreation {
    AclCreation {
        resource_type: resource as i8,
        resource_name,
        resource_pattern_type: LITERAL,
        principal: EVERYONE.into(),
        host: "*".into(),
        operation: operation as i8,
        permission_type,
    }
}

/// A principal that no client has.
fn unused_principal(client: &Client<'_>) -> String {
    format!("User:{}", client.name("nobody"))
}

fn all_named(name: Option<String>) -> DeleteAclsFilter {
    DeleteAclsFilter {
        resource_type_filter: ANY,
        resource_name_filter: name,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    }
}

fn describing(filter: DeleteAclsFilter) -> DescribeAclsRequest {
    DescribeAclsRequest {
        resource_type_filter: filter.resource_type_filter,
        resource_name_filter: filter.resource_name_filter,
        pattern_type_filter: filter.pattern_type_filter,
        principal_filter: filter.principal_filter,
        host_filter: filter.host_filter,
        operation: filter.operation,
        permission_type: filter.permission_type,
    }
}

fn deleting(names: BTreeSet<String>) -> DeleteAclsRequest {
    DeleteAclsRequest { filters: names.into_iter().map(Some).map(all_named).collect() }
}

/// Finds out once how ACLs apply to this client. Kafka does not describe the values of the
/// authorizer's configs.
async fn access(client: &mut Client<'_>) -> Outcome<Access> {
    if let Some(access) = client.model().admin.access {
        return Ok(access);
    }
    let has_authorizer =
        client.model().cluster.setting("authorizer.class.name").is_some_and(|it| !it.is_empty());
    let access = if has_authorizer { probe(client).await? } else { Access::NoAuthorizer };
    client.update(|model| model.admin.access = Some(access));
    Ok(access)
}

async fn probe(client: &mut Client<'_>) -> Outcome<Access> {
    let names = ["denied", "unrelated"].map(|it| client.name(it));
    let [denied, unrelated] =
        names.clone().map(|name| for_everyone(DENY, Operation::All, Resource::Topic, name));
    let to = To::Broker(client.brokers()[0]);
    let request = CreateAclsRequest {
        creations: vec![denied, AclCreation { principal: unused_principal(client), ..unrelated }],
    };
    client.call(to.clone(), 1, request).await?;
    client.propagate().await?;
    let shown = client.unchecked(To::Any, 9, metadata_request(names.to_vec())).await?;
    client.call(to, 1, deleting(names.into())).await?;
    client.propagate().await?;
    let has_super_users = client
        .model()
        .cluster
        .broker_configs
        .get("super.users")
        .is_some_and(|it| it.config_source != DEFAULT_SOURCE);
    match shown
        .topics
        .iter()
        .filter(|it| it.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED)
        .count()
    {
        0 if has_super_users => Ok(Access::SuperUser),
        0 => Err(Failure::Violation(
            "Metadata ignores an ACL that denies everything to everyone, and super.users is not \
             set"
            .into(),
        )),
        1 => Ok(Access::Granted),
        _ => Ok(Access::Open),
    }
}

fn resource(client: &Client<'_>) -> (Resource, String) {
    match client.draw.below(5) {
        0 => (Resource::Group, client.group()),
        1 => (Resource::TransactionalId, client.transactional_id()),
        _ => (Resource::Topic, client.topic()),
    }
}

pub(super) async fn create(client: &mut Client<'_>) -> Outcome {
    let (access, draw) = (access(client).await?, &client.draw);
    let (resource, name) = resource(client);
    let mut hosts = vec![client.name("nowhere")];
    // Before Kafka 4.4, a range was taken for a host name. No client is in these.
    if client.model().cluster.feature("metadata.version") >= 31 {
        hosts.extend(["192.0.2.0/24", "2001:db8::/32", "192.0.2.0/33"].map(String::from));
    }
    let creations = entries(client, || {
        let operation =
            if draw.chance(30) { Operation::All } else { draw.pick(resource.operations()) };
        let name = name[..name.len() - draw.pick(&[0, 0, 0, 1, 2])].to_owned();
        let acl = for_everyone(draw.pick(&[ALLOW, ALLOW, DENY]), operation, resource, name);
        let would_grant = acl.permission_type == ALLOW && access != Access::Open;
        let principal =
            if draw.chance(15) || would_grant { unused_principal(client) } else { EVERYONE.into() };
        AclCreation {
            resource_pattern_type: draw.pick(&[LITERAL, PREFIXED]),
            principal: draw.mostly(principal, &[client.name("no-type")]),
            host: draw.mostly("*".into(), &hosts),
            ..acl
        }
    });
    client.send(To::Any, CreateAclsRequest { creations }).await?;
    client.propagate().await
}

/// Denies one operation on one resource, and leaves the others allowed.
pub(super) async fn deny(client: &mut Client<'_>) -> Outcome {
    let access = access(client).await?;
    let (resource, name) = resource(client);
    let operation = client
        .draw
        .pick(&resource.operations()[..client.draw.pick(&[2, resource.operations().len()])]);
    let mut creations = vec![for_everyone(DENY, operation, resource, name.clone())];
    creations.extend(
        (access == Access::Open).then(|| for_everyone(ALLOW, Operation::All, resource, name)),
    );
    client.send(To::Any, CreateAclsRequest { creations }).await?;
    client.propagate().await
}

/// Draws a filter that can match only the sequence's ACLs.
fn filter(client: &Client<'_>) -> DeleteAclsFilter {
    let draw = &client.draw;
    let Some(acl) = draw.any(&client.model().admin.acls).cloned() else {
        return all_named(Some(client.topic()));
    };
    let number = |own, other| draw.mostly(draw.pick(&[ANY, own]), &[other]);
    let text = |own, other: &str| draw.mostly(draw.pick(&[None, Some(own)]), &[Some(other.into())]);
    DeleteAclsFilter {
        resource_type_filter: number(acl.resource, Resource::Group as i8),
        resource_name_filter: Some(draw.mostly(acl.name, &[client.topic()])),
        pattern_type_filter: number(acl.pattern, PREFIXED),
        principal_filter: text(acl.principal, &unused_principal(client)),
        host_filter: text(acl.host, "*"),
        operation: number(acl.operation, Operation::All as i8),
        permission_type: number(acl.permission, DENY),
    }
}

pub(super) async fn describe(client: &mut Client<'_>) -> Outcome {
    access(client).await?;
    let mut filter = filter(client);
    if client.draw.chance(30) {
        (filter.pattern_type_filter, filter.resource_name_filter) =
            (MATCH, Some(resource(client).1));
    }
    filter.resource_name_filter.take_if(|_| client.draw.chance(30));
    client.send(To::Any, describing(filter)).await.map(drop)
}

pub(super) async fn delete(client: &mut Client<'_>) -> Outcome {
    access(client).await?;
    client.send(To::Any, DeleteAclsRequest { filters: entries(client, || filter(client)) }).await?;
    client.propagate().await
}

pub(super) async fn delete_all(client: &mut Client<'_>) -> Outcome {
    if client.model().admin.acls.is_empty() {
        return Ok(());
    }
    let request = deleting(client.model().admin.acls.iter().map(|it| it.name.clone()).collect());
    client.send(To::Any, request).await?;
    client.propagate().await
}

/// Deletes the ACLs under the prefix, including those that the model does not know.
pub(crate) async fn remove_acls(client: &mut Client<'_>) -> Outcome {
    // A failed step may not have waited for its change.
    let propagated = client.propagate().await;
    let listed = client.unchecked(To::Any, 1, describing(all_named(None))).await?.resources;
    let names: BTreeSet<_> = listed
        .into_iter()
        .map(|it| it.resource_name)
        .filter(|name| client.model().owns(name))
        .collect();
    if names.is_empty() {
        return propagated;
    }
    let deleted = client.unchecked(To::Any, 1, deleting(names)).await?;
    deleted.filter_results.iter().try_for_each(|it| succeeded(it.error_code, "delete an ACL"))?;
    client.update(|model| model.admin.acls.clear());
    client.propagate().await
}
