//! `klamm acl`: manage access control lists.

mod selection;

use super::ask::{Bootstrap, accept, ask_any, run};
use super::output::{Output, Table, outln};
use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use klamm_metadata::security::acl::{self, Operation, PatternType, Permission, ResourceType};
use klamm_net::client::admin::Admin;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::wire::api::create_acls::{AclCreation, CreateAclsRequest};
use klamm_protocol::wire::api::delete_acls::{
    DeleteAclsFilter, DeleteAclsMatchingAcl, DeleteAclsRequest,
};
use klamm_protocol::wire::api::describe_acls::DescribeAclsRequest;
use selection::Selection;

/// Add, list and remove ACLs
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm acl add --allow alice --producer --topic orders
  klamm acl add --allow bob --consumer --topic orders --group billing
  klamm acl add --allow carol --operation read,describe --topic team-a. --prefixed
  klamm acl add --deny '*' --host 10.0.7.0/24 --operation all --topic '*'
  klamm acl list --topic orders
  klamm acl remove --allow bob --consumer --topic orders --group billing

A deny wins over every allow. Super users are not subject to ACLs.")]
pub(super) struct Acl {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add ACLs
    Add(Selection),
    /// List ACLs
    List {
        /// Show only the ACLs that name this principal
        #[arg(long, value_name = "USER", value_parser = selection::principal)]
        principal: Option<String>,
        /// Show only the ACLs that apply to this topic, including prefixes and wildcards
        #[arg(long, value_name = "NAME", value_parser = super::ask::name, conflicts_with = "group")]
        topic: Option<String>,
        /// Show only the ACLs that apply to this group, including prefixes and wildcards
        #[arg(long, value_name = "NAME", value_parser = super::ask::name)]
        group: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Remove exactly the ACLs that `add` would add with the same options
    #[command(visible_alias = "delete")]
    Remove(Selection),
}

impl Acl {
    pub(super) fn run(self) -> Result<()> {
        let mut admin = self.bootstrap.admin()?;
        run(async move {
            match self.action {
                Action::Add(selection) => add(&mut admin, selection.acls()?).await,
                Action::Remove(selection) => remove(&mut admin, selection.acls()?).await,
                Action::List { principal, topic, group, output } => {
                    let resource = topic
                        .map(|name| (ResourceType::TOPIC, name))
                        .or(group.map(|name| (ResourceType::GROUP, name)));
                    list(&mut admin, principal, resource, output).await
                }
            }
        })
    }
}

async fn add(admin: &mut Admin, acls: Vec<acl::Acl>) -> Result<()> {
    let creation = |acl: acl::Acl| AclCreation {
        resource_type: acl.resource.0,
        resource_name: acl.name,
        resource_pattern_type: acl.pattern.0,
        principal: acl.principal,
        host: acl.host,
        operation: acl.operation.0,
        permission_type: acl.permission.0,
    };
    let response = ask_any(
        admin,
        CreateAclsRequest { creations: acls.iter().cloned().map(creation).collect() },
    )
    .await?;
    let added =
        acls.into_iter().zip(&response.results).filter(|(_, result)| result.error_code.is_none());
    print("added:", added.map(|(acl, _)| acl).collect());
    response.results.iter().try_for_each(|result| {
        accept("cannot add an ACL", result.error_code, result.error_message.as_deref())
    })
}

async fn remove(admin: &mut Admin, acls: Vec<acl::Acl>) -> Result<()> {
    let filter = |acl: acl::Acl| DeleteAclsFilter {
        resource_type_filter: acl.resource.0,
        resource_name_filter: Some(acl.name),
        pattern_type_filter: acl.pattern.0,
        principal_filter: Some(acl.principal),
        host_filter: Some(acl.host),
        operation: acl.operation.0,
        permission_type: acl.permission.0,
    };
    let response =
        ask_any(admin, DeleteAclsRequest { filters: acls.into_iter().map(filter).collect() })
            .await?;
    let matching = || response.filter_results.iter().flat_map(|result| &result.matching_acls);
    let acl = |it: &DeleteAclsMatchingAcl| {
        from_wire(
            (it.resource_type, it.pattern_type, &it.resource_name),
            (&it.principal, &it.host, it.operation, it.permission_type),
        )
    };
    print("removed:", matching().filter(|it| it.error_code.is_none()).map(acl).collect());
    let errors = response.filter_results.iter().map(|it| (it.error_code, &it.error_message));
    let mut errors = errors.chain(matching().map(|it| (it.error_code, &it.error_message)));
    errors
        .try_for_each(|(code, message)| accept("cannot remove an ACL", code, message.as_deref()))?;
    matching()
        .next()
        .map(drop)
        .context("there is no such ACL; run `klamm acl list` to see the ACLs")
}

async fn list(
    admin: &mut Admin,
    principal_filter: Option<String>,
    resource: Option<(ResourceType, String)>,
    output: Output,
) -> Result<()> {
    let (kind, resource_name_filter) = resource.unzip();
    let request = DescribeAclsRequest {
        resource_type_filter: kind.unwrap_or(ResourceType::ANY).0,
        resource_name_filter,
        pattern_type_filter: kind.map_or(PatternType::ANY, |_| PatternType::MATCH).0,
        principal_filter,
        host_filter: None,
        operation: Operation::ANY.0,
        permission_type: Permission::ANY.0,
    };
    let response = ask_any(admin, request).await?;
    accept("cannot list ACLs", response.error_code, response.error_message.as_deref())?;
    let acls = response.resources.iter().flat_map(|resource| {
        let pattern =
            (resource.resource_type, resource.pattern_type, resource.resource_name.as_str());
        resource.acls.iter().map(move |it| {
            from_wire(pattern, (&it.principal, &it.host, it.operation, it.permission_type))
        })
    });
    output.list(&table(acls.collect()), "no ACLs found; add one with `klamm acl add`");
    Ok(())
}

fn from_wire(
    (resource, pattern, name): (i8, i8, &str),
    (principal, host, operation, permission): (&str, &str, i8, i8),
) -> acl::Acl {
    let (resource, pattern, operation, permission) = (
        ResourceType(resource),
        PatternType(pattern),
        Operation(operation),
        Permission(permission),
    );
    acl::Acl {
        resource,
        pattern,
        name: name.to_owned(),
        principal: principal.to_owned(),
        host: host.to_owned(),
        operation,
        permission,
    }
}

/// Prints nothing if there are none.
fn print(title: &str, acls: Vec<acl::Acl>) {
    if !acls.is_empty() {
        outln!("{title}");
        table(acls).print();
    }
}

fn table(mut acls: Vec<acl::Acl>) -> Table {
    acls.shared_sort();
    let rows = acls.iter().map(|it| {
        [
            it.resource.name(),
            &it.name,
            it.pattern.name(),
            &it.principal,
            &it.host,
            it.operation.name(),
            it.permission.name(),
        ]
        .map(Into::into)
    });
    Table::new(
        ["RESOURCE", "NAME", "PATTERN", "PRINCIPAL", "HOST", "OPERATION", "PERMISSION"],
        rows,
    )
}
