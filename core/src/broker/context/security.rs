//! What the broker tells a driver about authentication and authorization, and the rate limit of the
//! audit log.

use super::Context;
use crate::broker::Effect;
use klamm_metadata::security::acl::{Operation, ResourceType};
use klamm_metadata::security::{Authorizer, Identity, Secret};
use klamm_protocol::id::{ConnId, ListenerId};
use klamm_protocol::time::Instant;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Audit events per second. Clients can cause them at will.
const AUDITS_PER_SECOND: u32 = 100;

/// The content of [`Effect::Security`].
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
pub(super) struct Counters {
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

    /// Emits an event for the audit log, within its rate limit.
    pub(crate) fn audit(&mut self, event: impl FnOnce() -> SecurityEvent) {
        self.begin_audit_second();
        if self.security.audited < AUDITS_PER_SECOND {
            self.security.audited += 1;
            self.emit(Effect::Security(event()));
        } else {
            self.security.suppressed += 1;
        }
    }

    /// Reports how many audit events were left out, once their second has ended.
    pub(crate) fn report_suppressed_audits(&mut self) {
        if self.security.suppressed > 0 {
            self.begin_audit_second();
        }
    }

    fn begin_audit_second(&mut self) {
        let now = self.now();
        if now < self.security.second_ends {
            return;
        }
        self.security.second_ends = now.after(Duration::from_secs(1));
        self.security.audited = 0;
        let count = std::mem::take(&mut self.security.suppressed);
        if count > 0 {
            self.emit(Effect::Security(SecurityEvent::Suppressed { count }));
        }
    }
}
