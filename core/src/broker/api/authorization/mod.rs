//! Authorization of requests. Most handlers know nothing about it:
//!
//! ```text
//!   request ──► rules: deny all of it, or take out the entries that are denied ──► handler ──► responses: hide what the sender may not see
//! ```
//!
//! `Produce`, `Fetch`, `Metadata`, `DescribeTopicPartitions` and the handlers in `share` use an
//! [`Access`] themselves. Source: Kafka's `KafkaApis` and `ControllerApis`.

mod responses;
mod rules;

pub(super) use responses::Redaction;
pub(crate) use responses::redact_metadata;
pub(crate) use rules::may_commit_offsets;
pub(super) use rules::{Verdict, authorize};

use crate::broker::SecurityEvent;
use crate::broker::context::Context;
use crate::broker::metadata::MetadataManager;
use klamm_metadata::security::Identity;
use klamm_metadata::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::probe;

/// What one sender may do, according to the committed metadata.
pub(crate) struct Access<'a> {
    cx: &'a mut Context,
    metadata: &'a MetadataManager,
    identity: &'a Identity,
    /// For the audit log.
    api: &'static str,
}

impl<'a> Access<'a> {
    pub(crate) fn new(
        cx: &'a mut Context,
        metadata: &'a MetadataManager,
        identity: &'a Identity,
        api: &'static str,
    ) -> Self {
        Self { cx, metadata, identity, api }
    }

    /// Whether the operation is allowed. For filters and alternatives, where a denial is not an
    /// event.
    fn allows(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        self.cx.authorizer().allows(
            self.metadata.image().security().acls(),
            self.identity,
            operation,
            resource,
            name,
        )
    }

    /// Like `allows`, and audits a denial.
    fn check(&mut self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        if self.allows(operation, resource, name) {
            return true;
        }
        probe!("an operation is denied");
        self.cx.security_counts_mut().denials += 1;
        self.cx.audit(|| SecurityEvent::Denied {
            identity: self.identity.clone(),
            api: self.api,
            operation,
            resource,
            name: name.to_owned(),
        });
        false
    }

    fn allows_cluster(&self, operation: Operation) -> bool {
        self.allows(operation, ResourceType::CLUSTER, CLUSTER_NAME)
    }

    pub(super) fn cluster(&mut self, operation: Operation) -> bool {
        self.check(operation, ResourceType::CLUSTER, CLUSTER_NAME)
    }

    pub(super) fn topic(&mut self, operation: Operation, name: &str) -> bool {
        self.check(operation, ResourceType::TOPIC, name)
    }

    fn group(&mut self, operation: Operation, name: &str) -> bool {
        self.check(operation, ResourceType::GROUP, name)
    }

    pub(super) fn transactional_id(&mut self, operation: Operation, name: &str) -> bool {
        self.check(operation, ResourceType::TRANSACTIONAL_ID, name)
    }

    /// Checks a topic that is named by its id if `is_by_id`, and otherwise by its name.
    pub(super) fn topic_error(
        &mut self,
        operation: Operation,
        is_by_id: bool,
        (name, id): (&str, Uuid),
    ) -> Option<ErrorCode> {
        let Some(name) = (if is_by_id { self.topic_name(id) } else { Some(name) }) else {
            return Some(ErrorCode::UNKNOWN_TOPIC_ID);
        };
        (!self.topic(operation, name)).then_some(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
    }

    /// The active controller also acts on topics that are not committed yet.
    fn topic_name(&self, id: Uuid) -> Option<&'a str> {
        let metadata = self.metadata;
        metadata
            .image()
            .topic_by_id(id)
            .or_else(|| metadata.planned().topic_by_id(id))
            .map(|topic| &*topic.name)
    }

    fn may_unregister(&mut self) -> bool {
        self.cx
            .authorizer()
            .allows_unregistering(self.metadata.image().security().acls(), self.identity)
            || self.cluster(Operation::ALTER)
    }

    pub(super) fn may_see_topic(&self, name: &str) -> bool {
        self.allows(Operation::DESCRIBE, ResourceType::TOPIC, name)
    }

    /// Those of the operations in the bit field `all` that are allowed (KIP-430). `i32::MIN` means
    /// that they were not asked for.
    fn operations(&self, all: i32, resource: ResourceType, name: &str) -> i32 {
        let bits = Operation::KNOWN
            .iter()
            .map(|operation| (*operation, 1 << operation.0))
            .filter(|(_, bit)| all & bit != 0);
        bits.filter(|(operation, _)| !self.allows(*operation, resource, name))
            .fold(all, |allowed, (_, bit)| allowed & !bit)
    }
}
