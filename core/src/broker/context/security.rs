//! The counters of authentication and authorization, and the rate limit of the audit log.

use super::Context;
use crate::broker::{Effect, SecurityEvent};
use klamm_metadata::security::Authorizer;
use klamm_protocol::time::Instant;
use std::time::Duration;

/// Audit events per second. Clients can cause them at will.
const AUDITS_PER_SECOND: u32 = 100;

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
