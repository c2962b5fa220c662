//! ACLs, and the decisions of Kafka's standard authorizer.
//!
//! The model does not know the client's principal or address. A generated ACL therefore applies to
//! everyone, or names a principal or a host that no client has.

use super::{Checked, code, nth};
use crate::model::Model;
use crate::model::rule::{Call, Expected, Rule, check, entry, message, order_like};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::create_acls::*;
use klamm_protocol::wire::api::delete_acls::*;
use klamm_protocol::wire::api::describe_acls::*;
use std::net::IpAddr;

/// In a filter: any resource type, pattern type, operation or permission.
pub(crate) const ANY: i8 = 1;
/// In a filter: the patterns that apply to the name.
pub(crate) const MATCH: i8 = 2;
pub(crate) const LITERAL: i8 = 3;
pub(crate) const PREFIXED: i8 = 4;
pub(crate) const DENY: i8 = 2;
pub(crate) const ALLOW: i8 = 3;
pub(crate) const EVERYONE: &str = "User:*";
/// The bit field of all operations on the cluster.
pub(crate) const CLUSTER_OPERATIONS: i32 = 0b1_1111_1010_0000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Topic = 2,
    Group = 3,
    TransactionalId = 5,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    All = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    DescribeConfigs = 10,
    AlterConfigs = 11,
}

impl Resource {
    pub(crate) fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Self::Topic => {
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
            }
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::TransactionalId => &[Write, Describe],
        }
    }
}

/// Why the client may use a resource for which the sequence has created no ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    NoAuthorizer,
    SuperUser,
    /// By `allow.everyone.if.no.acl.found`, which the first ACL on the resource ends.
    Open,
    /// By ACLs that do not belong to the sequence.
    Granted,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Acl {
    pub resource: i8,
    pub name: String,
    pub pattern: i8,
    pub principal: String,
    pub host: String,
    pub operation: i8,
    pub permission: i8,
}

impl Acl {
    fn covers(&self, name: &str) -> bool {
        if self.pattern == PREFIXED { name.starts_with(&self.name) } else { name == self.name }
    }

    fn matches(&self, filter: &DeleteAclsFilter) -> bool {
        let number = |wanted: i8, own: i8| wanted == ANY || wanted == own;
        let text = |wanted: &Option<String>, own: &str| wanted.as_ref().is_none_or(|it| it == own);
        let pattern = match filter.pattern_type_filter {
            MATCH => filter.resource_name_filter.as_ref().is_none_or(|name| self.covers(name)),
            wanted => {
                number(wanted, self.pattern) && text(&filter.resource_name_filter, &self.name)
            }
        };
        pattern
            && number(filter.resource_type_filter, self.resource)
            && text(&filter.principal_filter, &self.principal)
            && text(&filter.host_filter, &self.host)
            && number(filter.operation, self.operation)
            && number(filter.permission_type, self.permission)
    }
}

impl Model {
    /// Whether the ACLs allow this client the operation.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource, name: &str) -> bool {
        use Operation::*;
        let acls =
            || self.admin.acls.iter().filter(|it| it.resource == resource as i8 && it.covers(name));
        let has = |permission: i8, operations: &[Operation]| {
            let mut own = acls().filter(|it| {
                it.principal == EVERYONE && it.host == "*" && it.permission == permission
            });
            own.any(|acl| operations.iter().any(|it| *it as i8 == acl.operation))
        };
        let is_allowed = has(ALLOW, &[All, operation])
            || (operation == Describe && has(ALLOW, &[Read, Write, Delete, Alter]))
            || (operation == DescribeConfigs && has(ALLOW, &[AlterConfigs]));
        match self.admin.access {
            None | Some(Access::NoAuthorizer | Access::SuperUser) => true,
            Some(Access::Granted) => !has(DENY, &[All, operation]),
            Some(Access::Open) => {
                !has(DENY, &[All, operation]) && (is_allowed || acls().next().is_none())
            }
        }
    }

    /// The bit field of the operations that this client may perform on a resource.
    pub(crate) fn authorized_operations(&self, resource: Resource, name: &str) -> i32 {
        resource
            .operations()
            .iter()
            .filter(|it| self.allows(**it, resource, name))
            .map(|it| 1 << *it as i32)
            .sum()
    }

    pub(crate) fn may_describe(&self, topic: &str) -> bool {
        self.allows(Operation::Describe, Resource::Topic, topic)
    }

    pub(crate) fn check_topic_acl(&self, operation: Operation, topic: &str) -> Checked {
        check(self.allows(operation, Resource::Topic, topic), ErrorCode::TOPIC_AUTHORIZATION_FAILED)
    }
}

fn check_authorizer(model: &Model) -> Checked {
    check(model.admin.access != Some(Access::NoAuthorizer), ErrorCode::SECURITY_DISABLED)
}

/// A host with a slash must be an address range (KIP-1276).
fn check_host(model: &Model, host: &str) -> Result<(), ErrorCode> {
    let Some((address, length)) = host.split_once('/') else { return Ok(()) };
    check(model.cluster.feature("metadata.version") >= 32, ErrorCode::UNSUPPORTED_VERSION)?;
    let bits = address.parse::<IpAddr>().map(|it| if it.is_ipv4() { 32 } else { 128 });
    let fits = |bits: u8| length.parse::<u8>().is_ok_and(|it| it <= bits);
    check(bits.is_ok_and(fits), ErrorCode::INVALID_REQUEST)
}

impl Rule for CreateAclsRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut results = Vec::new();
        for it in self.creations.clone() {
            let is_valid = it.principal.contains(':')
                && [LITERAL, PREFIXED].contains(&it.resource_pattern_type);
            let error_code = code(
                &check_authorizer(model)
                    .and(check(is_valid, ErrorCode::INVALID_REQUEST))
                    .and(check_host(model, &it.host)),
            );
            if error_code.is_none() {
                model.admin.acls.insert(Acl {
                    resource: it.resource_type,
                    name: it.resource_name,
                    pattern: it.resource_pattern_type,
                    principal: it.principal,
                    host: it.host,
                    operation: it.operation,
                    permission: it.permission_type,
                });
            }
            let error_message =
                message(error_code, &nth(&actual.results, results.len()).error_message);
            results.push(AclCreationResult { error_code, error_message });
        }
        Ok(CreateAclsResponse { results, ..Default::default() })
    }
}

impl Rule for DeleteAclsRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let error_code = code(&check_authorizer(model));
        let mut filter_results = Vec::new();
        // An ACL is listed for every filter that matches it.
        for filter in &self.filters {
            let shown = nth(&actual.filter_results, filter_results.len());
            let describe = |it: Acl| DeleteAclsMatchingAcl {
                error_code,
                error_message: message(error_code, &nth(&shown.matching_acls, 0).error_message),
                resource_type: it.resource,
                resource_name: it.name,
                pattern_type: it.pattern,
                principal: it.principal,
                host: it.host,
                operation: it.operation,
                permission_type: it.permission,
            };
            let mut matching_acls: Vec<_> = model
                .admin
                .acls
                .iter()
                .filter(|it| it.matches(filter))
                .cloned()
                .map(describe)
                .collect();
            order_like(&mut matching_acls, &shown.matching_acls, Clone::clone);
            let error_message = message(error_code, &shown.error_message);
            filter_results.push(DeleteAclsFilterResult {
                error_code,
                error_message,
                matching_acls,
            });
        }
        model.admin.acls.retain(|acl| !self.filters.iter().any(|it| acl.matches(it)));
        Ok(DeleteAclsResponse { filter_results, ..Default::default() })
    }
}

impl Rule for DescribeAclsRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let filter = DeleteAclsFilter {
            resource_type_filter: self.resource_type_filter,
            resource_name_filter: self.resource_name_filter.clone(),
            pattern_type_filter: self.pattern_type_filter,
            principal_filter: self.principal_filter.clone(),
            host_filter: self.host_filter.clone(),
            operation: self.operation,
            permission_type: self.permission_type,
        };
        let key = |it: &DescribeAclsResource| {
            (it.resource_type, it.resource_name.clone(), it.pattern_type)
        };
        let lists_others = self.resource_name_filter.is_none() || self.pattern_type_filter == MATCH;
        let mut resources: Vec<_> = actual
            .resources
            .iter()
            .filter(|it| lists_others && !model.owns(&it.resource_name))
            .cloned()
            .collect();
        let matching: Vec<_> =
            model.admin.acls.iter().filter(|it| it.matches(&filter)).cloned().collect();
        for same in matching
            .chunk_by(|a, b| (a.resource, &a.name, a.pattern) == (b.resource, &b.name, b.pattern))
        {
            let describe = |it: Acl| AclDescription {
                principal: it.principal,
                host: it.host,
                operation: it.operation,
                permission_type: it.permission,
            };
            let mut resource = DescribeAclsResource {
                resource_type: same[0].resource,
                resource_name: same[0].name.clone(),
                pattern_type: same[0].pattern,
                acls: same.iter().cloned().map(describe).collect(),
            };
            let shown = entry(&actual.resources, |it| key(it) == key(&resource));
            order_like(&mut resource.acls, &shown.acls, Clone::clone);
            resources.push(resource);
        }
        order_like(&mut resources, &actual.resources, key);
        let error_code = code(&check_authorizer(model));
        Ok(DescribeAclsResponse {
            error_code,
            error_message: message(error_code, &actual.error_message),
            resources,
            ..Default::default()
        })
    }
}
