//! What the broker tells a driver about authentication and authorization, and the rate limit of the
//! audit log.

use super::Context;
use klamm_metadata::security::acl::{Operation, ResourceType};
use klamm_metadata::security::{Authorizer, Identity, Secret};
use klamm_protocol::id::{ConnId, ListenerId};
use klamm_protocol::time::Instant;
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

/// Audit events per second. Clients can cause them at will.
const AUDITS_PER_SECOND: u32 = 100;
/// Events that wait for a driver. One that never polls loses further audit events.
const QUEUED_MAX: usize = 1024;

/// An event of [`Broker::poll_security`](crate::broker::Broker::poll_security).
#[derive(Clone, Debug)]
pub enum SecurityEvent {
    /// A connection has completed a SASL exchange. This precedes the effect with the last response.
    Authenticated {
        /// The connection.
        conn: ConnId,
    },
    /// Verify an OAuth token, and pass the outcome as
    /// [`Input::TokenVerified`](crate::broker::Input::TokenVerified).
    VerifyToken {
        /// The connection, which waits for the outcome.
        conn: ConnId,
        /// The listener whose settings apply.
        listener: ListenerId,
        /// The token.
        token: Secret,
    },
    /// For the audit log: an operation was denied.
    Denied {
        /// Who sent the request.
        identity: Identity,
        /// The request's API.
        api: &'static str,
        /// The operation.
        operation: Operation,
        /// The kind of resource.
        resource: ResourceType,
        /// Its name, as the client sent it.
        name: String,
    },
    /// For the audit log: a SASL exchange failed.
    LoginFailed {
        /// The client's address.
        ip: IpAddr,
        /// The listener's name.
        listener: String,
        /// The mechanism, as the client sent it.
        mechanism: String,
        /// The user name that the client sent, if it got that far.
        user: Option<String>,
        /// The cause.
        reason: String,
    },
    /// For the audit log: this many events were left out because of its rate limit.
    Suppressed {
        /// The number of events.
        count: u64,
    },
    /// Validate a change of this node's dynamic configs, and pass the outcome as
    /// [`Input::ConfigsValidated`](crate::broker::Input::ConfigsValidated).
    ValidateConfigs {
        /// The connection, which waits for the outcome.
        conn: ConnId,
        /// All of its configs that would then [affect
        /// access](klamm_config::security::affects_access).
        configs: BTreeMap<String, Secret>,
    },
}

/// Counts since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SecurityCounts {
    /// Successful SASL exchanges.
    pub logins: u64,
    /// Failed SASL exchanges.
    pub failed_logins: u64,
    /// Denied operations.
    pub denials: u64,
    /// Responses with a throttle time.
    pub throttled: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Outbox {
    events: VecDeque<SecurityEvent>,
    counts: SecurityCounts,
    second_ends: Instant,
    audited: u32,
    suppressed: u64,
}

impl Context {
    pub(crate) fn authorizer(&self) -> &Authorizer {
        &self.authorizer
    }

    pub(crate) fn security_counts(&self) -> SecurityCounts {
        self.security.counts
    }

    pub(crate) fn security_counts_mut(&mut self) -> &mut SecurityCounts {
        &mut self.security.counts
    }

    pub(crate) fn emit_security(&mut self, event: SecurityEvent) {
        self.security.events.push_back(event);
    }

    /// Emits an event for the audit log, within its rate limit.
    pub(crate) fn audit(&mut self, event: impl FnOnce() -> SecurityEvent) {
        self.begin_audit_second();
        let outbox = &mut self.security;
        if outbox.audited < AUDITS_PER_SECOND && outbox.events.len() < QUEUED_MAX {
            outbox.audited += 1;
            outbox.events.push_back(event());
        } else {
            outbox.suppressed += 1;
        }
    }

    pub(crate) fn poll_security(&mut self) -> Option<SecurityEvent> {
        if self.security.suppressed > 0 {
            self.begin_audit_second();
        }
        self.security.events.pop_front()
    }

    fn begin_audit_second(&mut self) {
        let (now, outbox) = (self.now(), &mut self.security);
        if now < outbox.second_ends || outbox.events.len() >= QUEUED_MAX {
            return;
        }
        (outbox.second_ends, outbox.audited) = (now.after(Duration::from_secs(1)), 0);
        if outbox.suppressed > 0 {
            outbox.events.push_back(SecurityEvent::Suppressed {
                count: std::mem::take(&mut outbox.suppressed),
            });
        }
    }
}
