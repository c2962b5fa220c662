//! Asks a running cluster what replacing one of its nodes would break.

use super::Report;
use crate::cli::ask::address;
use crate::cli::program::Program;
use anyhow::{Result, bail};
use klamm_metadata::security::MISSING_AUTHORIZER;
use klamm_metadata::security::acl::{Operation, PatternType, Permission, ResourceType};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::describe_acls::DescribeAclsRequest;

impl Report {
    pub(super) async fn add_live(&mut self, admin: &mut Admin) -> Result<()> {
        let metadata = admin.metadata(None).await?;
        if let Some((ours, theirs)) = self
            .cluster
            .as_ref()
            .zip(metadata.cluster_id.as_ref())
            .filter(|(ours, theirs)| ours != theirs)
        {
            bail!("the directories belong to cluster {ours}, but the brokers to cluster {theirs}");
        }
        for broker in &metadata.brokers {
            let (id, at) = (broker.node_id, address(broker));
            if self.lacks_authorizer
                && !self.refused.iter().any(|why| why == MISSING_AUTHORIZER)
                && may_have_acls(admin, &at).await?
            {
                self.refused.push(MISSING_AUTHORIZER.to_owned());
            }
            match Program::at(admin, &at).await? {
                program if program.is_supported() => {
                    self.served.push(format!("live: broker {id} runs {program}"))
                }
                program => self.refused.push(format!(
                    "broker {id} runs {program}; klamm runs beside Kafka 3.9 to 4.4"
                )),
            }
        }
        if self.delegation_tokens > 0 {
            self.refused.push(format!(
                "{} delegation token(s) could not be used to log in; expire them first",
                self.delegation_tokens
            ));
        }
        let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        if let lagging @ 1.. =
            partitions.filter(|it| it.isr_nodes.len() < it.replica_nodes.len()).count()
        {
            self.warnings.push(format!(
                "{lagging} partition(s) are not in sync; stop no node before `klamm cluster \
                 health` succeeds"
            ));
        }
        Ok(())
    }
}

/// Whether a broker lists ACLs, or its authorizer refuses to.
async fn may_have_acls(admin: &mut Admin, at: &Address) -> Result<bool> {
    let request = DescribeAclsRequest {
        resource_type_filter: ResourceType::ANY.0,
        resource_name_filter: None,
        pattern_type_filter: PatternType::ANY.0,
        principal_filter: None,
        host_filter: None,
        operation: Operation::ANY.0,
        permission_type: Permission::ANY.0,
    };
    let response = admin.call_at(at, request, 2).await?;
    Ok(!response.resources.is_empty()
        || response.error_code == ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
}
