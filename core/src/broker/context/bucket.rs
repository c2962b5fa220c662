//! Requests to the bucket of tiered storage. A shutdown waits for none of them.

use super::Context;
use crate::broker::Effect;
use klamm_config::remote::URL;
use klamm_log::remote::{Generation, RemoteOp};
use klamm_protocol::id::Ticket;
use klamm_protocol::time::Throttle;

#[derive(Clone, Debug, Default)]
pub(super) struct Bucket {
    errors: u64,
    warnings: Throttle,
    written: Generation,
}

impl Context {
    /// `None` unless one is configured, and the driver serves it.
    pub(crate) fn bucket_url(&self) -> Option<&str> {
        self.config().fixed.get(URL).map(String::as_str).filter(|_| self.config.has_bucket)
    }

    pub(crate) fn remote(&mut self, op: RemoteOp) -> Ticket {
        let ticket = self.new_ticket();
        self.emit(Effect::Remote { ticket, op });
        ticket
    }

    /// Counts a failure, and logs at most one a minute.
    pub(crate) fn report_bucket_error(&mut self, what: &str) {
        self.bucket.errors += 1;
        if self.bucket.warnings.allows(self.now.at) {
            self.warn(format!(
                "tiered storage: {what}; retrying, and keeping local data meanwhile"
            ));
        }
    }

    /// The last generation that this process has written. Its heartbeats report it.
    pub(crate) fn written_generation(&self) -> Generation {
        self.bucket.written
    }

    pub(crate) fn set_written_generation(&mut self, generation: Generation) {
        self.bucket.written = generation;
    }

    pub(crate) fn bucket_errors(&self) -> u64 {
        self.bucket.errors
    }
}
