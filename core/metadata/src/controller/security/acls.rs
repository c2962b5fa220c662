//! `CreateAcls`, `DeleteAcls` and `DescribeAcls`.

use super::{Planned, RECORDS_MAX, REQUEST_BYTES_MAX, invalid, within_limits};
use crate::controller::features::METADATA_VERSION_OF_ACL_RANGES;
use crate::controller::plan::outcome;
use crate::controller::{ApiError, Image, Planner, Record};
use crate::security::acl::{
    Acl, CLUSTER_NAME, Filter, Operation, PatternType, Permission, ResourceType, address_range,
};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::wire::api::create_acls::{
    AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};
use klamm_protocol::wire::api::delete_acls::{
    DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest,
    DeleteAclsResponse,
};
use klamm_protocol::wire::api::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};
use klamm_protocol::wire::records::security::RemoveAccessControlEntryRecord;
use rand::RngExt as _;

/// The maximum number of ACLs that all filters of one request are compared with.
const COMPARISONS_MAX: usize = 5_000_000;

/// The filter in a `DescribeAclsRequest` or a `DeleteAclsFilter`.
macro_rules! filter_of {
    ($message:expr) => {
        Filter {
            resource: ResourceType($message.resource_type_filter),
            pattern: PatternType($message.pattern_type_filter),
            name: $message.resource_name_filter.as_deref(),
            principal: $message.principal_filter.as_deref(),
            host: $message.host_filter.as_deref(),
            operation: Operation($message.operation),
            permission: Permission($message.permission_type),
        }
    };
}

impl Planner<'_> {
    /// Plans `CreateAcls`. An ACL that exists already succeeds without a record.
    pub fn create_acls(&mut self, request: &CreateAclsRequest) -> Planned {
        let existing = self.image.security().acls();
        let mut created = SortedSet::new();
        let mut records = Vec::new();
        let mut results = Vec::new();
        for creation in &request.creations {
            let acl = match validate(creation, self.image) {
                Ok(acl) => acl,
                Err(ApiError { code, message }) => {
                    results.push(AclCreationResult { error_code: code, error_message: message });
                    continue;
                }
            };
            if !existing.contains(&acl) && created.insert(acl.clone()) {
                let mut id = Uuid(self.rng.random());
                while existing.has_id(id) {
                    id = Uuid(self.rng.random());
                }
                records.push(Record::AccessControlEntry(acl.record(id)));
            }
            results.push(AclCreationResult::default());
        }
        within_limits(self.image, records, CreateAclsResponse { results, throttle_time_ms: 0 })
    }

    /// Plans `DeleteAcls`. Every filter sees the ACLs as they were before the request.
    pub fn delete_acls(&self, request: &DeleteAclsRequest) -> Planned {
        let mut removed = SortedSet::new();
        let mut filter_results = Vec::new();
        let mut comparisons = 0;
        let mut matches = 0;
        let mut bytes = 0;
        for filter in &request.filters {
            let (error_code, error_message) = outcome(check_filter(filter));
            let filter = filter_of!(filter);
            let mut matching_acls = Vec::new();
            let candidates = if error_code.is_none() {
                self.image.security().acls().candidates(&filter)
            } else {
                Vec::new()
            };
            comparisons += candidates.iter().map(|entries| entries.len()).sum::<usize>();
            if comparisons > COMPARISONS_MAX {
                return Err(ApiError::new(
                    ErrorCode::POLICY_VIOLATION,
                    "The filters cover too many ACLs. Send fewer filters in one request.",
                ));
            }
            for (acl, id) in
                candidates.into_iter().flatten().filter(|(acl, _)| filter.matches_entry(acl))
            {
                matches += 1;
                bytes += acl.text_bytes();
                // The response repeats an ACL for each filter that matches it.
                if bytes > REQUEST_BYTES_MAX {
                    let why = format!(
                        "The matching ACLs exceed {REQUEST_BYTES_MAX} bytes. Use narrower filters."
                    );
                    return Err(ApiError::new(ErrorCode::POLICY_VIOLATION, why));
                }
                if matches > RECORDS_MAX {
                    return Err(invalid(format!(
                        "Cannot remove more than {RECORDS_MAX} acls in a single delete operation."
                    )));
                }
                removed.insert(*id);
                matching_acls.push(matching(acl));
            }
            filter_results.push(DeleteAclsFilterResult {
                error_code,
                error_message,
                matching_acls,
            });
        }
        let records = removed
            .into_iter()
            .map(|id| Record::RemoveAccessControlEntry(RemoveAccessControlEntryRecord { id }));
        within_limits(
            self.image,
            records.collect(),
            DeleteAclsResponse { filter_results, throttle_time_ms: 0 },
        )
    }
}

/// Handles `DescribeAcls`.
pub fn describe(image: &Image, request: &DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = filter_of!(request);
    let description = |acl: &Acl| AclDescription {
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation.0,
        permission_type: acl.permission.0,
    };
    let resources = image.security().acls().candidates(&filter).into_iter().filter_map(|entries| {
        let mut matching = entries
            .iter()
            .map(|(acl, _)| &**acl)
            .filter(|acl| filter.matches_entry(acl))
            .peekable();
        let Acl { resource, pattern, name, .. } = *matching.peek()?;
        let acls = matching.map(description).collect();
        Some(DescribeAclsResource {
            resource_type: resource.0,
            resource_name: name.clone(),
            pattern_type: pattern.0,
            acls,
        })
    });
    DescribeAclsResponse { resources: resources.collect(), ..Default::default() }
}

fn validate(creation: &AclCreation, image: &Image) -> Result<Acl, ApiError> {
    let acl = Acl {
        resource: ResourceType(creation.resource_type),
        pattern: PatternType(creation.resource_pattern_type),
        name: creation.resource_name.clone(),
        principal: creation.principal.clone(),
        host: creation.host.clone(),
        operation: Operation(creation.operation),
        permission: Permission(creation.permission_type),
    };
    let fields = [
        ("resourceType", ResourceType::KNOWN.contains(&acl.resource), acl.resource.name()),
        ("patternType", PatternType::KNOWN.contains(&acl.pattern), acl.pattern.name()),
        ("operation", Operation::KNOWN.contains(&acl.operation), acl.operation.name()),
        ("permissionType", Permission::KNOWN.contains(&acl.permission), acl.permission.name()),
    ];
    if acl.resource == ResourceType::CLUSTER && acl.name != CLUSTER_NAME {
        Err(invalid(format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}")))
    } else if acl.name.is_empty() {
        Err(invalid("Invalid empty resource name"))
    } else if let Some((field, _, value)) = fields.iter().find(|(_, is_known, _)| !is_known) {
        Err(invalid(format!("Invalid {field} {}", value.to_uppercase())))
    } else if !acl.principal.contains(':') {
        let why = "no colon is present separating the principal type from the principal name";
        Err(invalid(format!("Could not parse principal from `{}` ({why})", acl.principal)))
    } else if acl.host.is_empty() {
        Err(invalid("The host must not be empty."))
    } else if acl.host.contains('/') && image.metadata_version() < METADATA_VERSION_OF_ACL_RANGES {
        let why = "An address range as the host needs metadata.version 4.4-IV1 or later.";
        Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, why))
    } else if acl.host.contains('/') && address_range(&acl.host).is_none() {
        Err(invalid("The host is not a valid address range, such as 10.0.0.0/8 or 2001:db8::/32."))
    } else {
        Ok(acl)
    }
}

fn check_filter(message: &DeleteAclsFilter) -> Result<(), ApiError> {
    let Filter { resource, pattern, operation, permission, .. } = filter_of!(message);
    let is_valid =
        |code: i8, known: usize| (1..=known + 1).contains(&usize::try_from(code).unwrap_or(0));
    if !is_valid(resource.0, ResourceType::KNOWN.len())
        || !(PatternType::ANY..=PatternType::PREFIXED).contains(&pattern)
    {
        return Err(invalid("Unknown patternFilter."));
    }
    if !is_valid(operation.0, Operation::KNOWN.len())
        || !is_valid(permission.0, Permission::KNOWN.len())
    {
        return Err(invalid("Unknown entryFilter."));
    }
    Ok(())
}

fn matching(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        resource_type: acl.resource.0,
        resource_name: acl.name.clone(),
        pattern_type: acl.pattern.0,
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation.0,
        permission_type: acl.permission.0,
        error_code: ErrorCode::NONE,
        error_message: None,
    }
}
