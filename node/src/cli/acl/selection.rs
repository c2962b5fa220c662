//! The options of `klamm acl add` and `klamm acl remove`, and the ACLs that they stand for.

use crate::cli::ask::name;
use anyhow::{Context as _, Result, anyhow, bail};
use clap::{ArgGroup, Args};
use klamm_metadata::security::acl::{
    Acl, CLUSTER_NAME, Operation, PatternType, Permission, ResourceType, WILDCARD, address_range,
};
use klamm_protocol::collections::SortedSet;
use std::net::IpAddr;

#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("who").args(["allow", "deny"]).required(true).multiple(true),
    group = ArgGroup::new("what").args(["operation", "producer", "consumer"]).required(true).multiple(true),
    group = ArgGroup::new("resource").args(["topic", "group", "transactional_id", "cluster"]).required(true).multiple(true),
)]
pub(super) struct Selection {
    /// Allow this user, or `*` for everyone; may be repeated
    #[arg(long, value_name = "USER", value_parser = principal)]
    allow: Vec<String>,
    /// Deny this user, or `*` for everyone; may be repeated
    #[arg(long, value_name = "USER", value_parser = principal)]
    deny: Vec<String>,
    /// Only for connections from this IP address, or from a range such as 10.0.0.0/8
    #[arg(long, value_name = "ADDRESS", default_value = WILDCARD, value_parser = host)]
    host: String,
    /// Operations, such as read,describe or all
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = operation)]
    operation: Vec<Operation>,
    /// What a producer needs: Write and Describe on the topics and transactional ids
    #[arg(long, requires = "topic")]
    producer: bool,
    /// What a consumer needs: Read and Describe on the topics and groups
    #[arg(long, requires = "topic")]
    consumer: bool,
    /// A topic, or `*` for all; may be repeated
    #[arg(long, value_name = "NAME", value_parser = name)]
    topic: Vec<String>,
    /// A group, or `*` for all; may be repeated
    #[arg(long, value_name = "NAME", value_parser = name)]
    group: Vec<String>,
    /// A transactional id, or `*` for all; may be repeated
    #[arg(long, value_name = "ID", value_parser = name)]
    transactional_id: Vec<String>,
    /// The cluster
    #[arg(long)]
    cluster: bool,
    /// The names are prefixes
    #[arg(long)]
    prefixed: bool,
}

/// Adds `User:` to a name that lacks it.
pub(super) fn principal(text: &str) -> Result<String, &'static str> {
    Ok(format!("User:{}", crate::cli::ask::user(text)?))
}

fn host(text: &str) -> Result<String, &'static str> {
    if text == WILDCARD || text.parse::<IpAddr>().is_ok() || address_range(text).is_some() {
        Ok(text.to_owned())
    } else {
        Err("expected an IP address, a range such as 10.0.0.0/8, or `*`")
    }
}

fn operation(text: &str) -> Result<Operation> {
    let names = || Operation::KNOWN.iter().map(|known| known.name()).collect::<Vec<_>>().join(", ");
    Operation::named(text.trim()).with_context(|| format!("expected one of {}", names()))
}

impl Selection {
    pub(super) fn acls(&self) -> Result<Vec<Acl>> {
        let cluster = self.cluster.then(|| CLUSTER_NAME.to_owned());
        let pattern = if self.prefixed { PatternType::PREFIXED } else { PatternType::LITERAL };
        let resources = [
            (ResourceType::TOPIC, pattern, &self.topic[..]),
            (ResourceType::GROUP, pattern, &self.group),
            (ResourceType::TRANSACTIONAL_ID, pattern, &self.transactional_id),
            (ResourceType::CLUSTER, PatternType::LITERAL, cluster.as_slice()),
        ];
        let allowed = self.allow.iter().map(|principal| (principal, Permission::ALLOW));
        let principals: Vec<_> = allowed
            .chain(self.deny.iter().map(|principal| (principal, Permission::DENY)))
            .collect();
        let mut acls = SortedSet::new();
        for (resource, pattern, name) in resources
            .iter()
            .flat_map(|(kind, pattern, names)| names.iter().map(|name| (*kind, *pattern, name)))
        {
            if resource == ResourceType::TOPIC
                && name.contains(WILDCARD)
                && (self.prefixed || name != WILDCARD)
            {
                bail!("`*` cannot be part of a topic name; to match a prefix, use --prefixed");
            }
            for operation in self.operations(resource)? {
                acls.extend(principals.iter().map(|&(principal, permission)| Acl {
                    resource,
                    pattern,
                    name: name.clone(),
                    principal: principal.clone(),
                    host: self.host.clone(),
                    operation,
                    permission,
                }));
            }
        }
        Ok(acls.into_iter().collect())
    }

    fn operations(&self, resource: ResourceType) -> Result<Vec<Operation>> {
        let mut operations = self.operation.clone();
        if self.producer
            && [ResourceType::TOPIC, ResourceType::TRANSACTIONAL_ID].contains(&resource)
        {
            operations.extend([Operation::WRITE, Operation::DESCRIBE]);
        }
        if self.consumer && [ResourceType::TOPIC, ResourceType::GROUP].contains(&resource) {
            operations.extend([Operation::READ, Operation::DESCRIBE]);
        }
        if operations.is_empty() {
            Err(anyhow!(
                "no operation applies to the {} resource; add --operation",
                resource.name()
            ))
        } else {
            Ok(operations)
        }
    }
}
