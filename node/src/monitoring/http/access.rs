//! What the sender of an HTTP request may see and change.

use super::{Answer, StatusCode};
use klamm_core::broker::SecurityEvent;
use klamm_metadata::security::acl::{Acls, CLUSTER_NAME, Operation, ResourceType};
use klamm_metadata::security::{Authorizer, Identity};
use klamm_server::security::audit::Refusals;
use std::sync::{Arc, LazyLock};

/// Limits the rate at which denials are logged.
static DENIALS: LazyLock<Refusals> = LazyLock::new(Refusals::default);

/// The permissions of one request.
#[derive(Clone, Debug)]
pub enum Access {
    /// There is no authorizer, or the sender is one of the port's own users.
    Unrestricted,
    /// Those that the ACLs give a principal.
    Acls {
        /// The node's authorizer.
        authorizer: Authorizer,
        /// The ACLs at the time of the request.
        acls: Arc<Acls>,
        /// The sender.
        identity: Identity,
    },
    /// None without a login.
    Nothing,
    /// None, because the node cannot tell, for this reason.
    Unknown(&'static str),
}

impl Access {
    pub(crate) fn allows(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        match self {
            Self::Unrestricted => true,
            Self::Acls { authorizer, acls, identity } => {
                authorizer.allows(acls, identity, operation, resource, name)
            }
            Self::Nothing | Self::Unknown(_) => false,
        }
    }

    pub(crate) fn sees_topic(&self, name: &str) -> bool {
        self.allows(Operation::DESCRIBE, ResourceType::TOPIC, name)
    }

    pub(crate) fn sees_group(&self, name: &str) -> bool {
        self.allows(Operation::DESCRIBE, ResourceType::GROUP, name)
    }

    pub(crate) fn sees_cluster(&self) -> bool {
        self.allows(Operation::DESCRIBE, ResourceType::CLUSTER, CLUSTER_NAME)
    }

    /// Whether a login could give it more.
    pub(crate) fn is_anonymous(&self) -> bool {
        match self {
            Self::Unrestricted => false,
            Self::Acls { identity, .. } => *identity == Identity::anonymous(identity.ip()),
            Self::Nothing | Self::Unknown(_) => true,
        }
    }

    /// Like `allows`, and audits a denial.
    pub(crate) fn require(
        &self,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Result<(), Answer> {
        if self.allows(operation, resource, name) {
            return Ok(());
        }
        if let Self::Acls { identity, .. } = self {
            DENIALS.denied(&SecurityEvent::Denied {
                identity: identity.clone(),
                api: "HTTP",
                operation,
                resource,
                name: name.to_owned(),
            });
        }
        Err(self.refusal())
    }

    pub(crate) fn require_cluster(&self, operation: Operation) -> Result<(), Answer> {
        self.require(operation, ResourceType::CLUSTER, CLUSTER_NAME)
    }

    /// For a listing, which leaves out what is denied. Asks for a login instead of showing an
    /// anonymous sender an empty one.
    pub(crate) fn require_anything(&self) -> Result<(), Answer> {
        match self {
            Self::Acls { authorizer, acls, identity }
                if authorizer.allows_anything(acls, identity) =>
            {
                Ok(())
            }
            Self::Unrestricted | Self::Acls { .. } | Self::Nothing | Self::Unknown(_) => {
                self.require_login()
            }
        }
    }

    pub(crate) fn require_login(&self) -> Result<(), Answer> {
        if self.is_anonymous() { Err(self.refusal()) } else { Ok(()) }
    }

    pub(super) fn refusal(&self) -> Answer {
        if let Self::Unknown(why) = self {
            Answer::text(StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"))
        } else if self.is_anonymous() {
            Answer::text(StatusCode::UNAUTHORIZED, "a user name and password are required\n")
        } else {
            Answer::text(StatusCode::FORBIDDEN, "the ACLs do not allow this request\n")
        }
    }
}
