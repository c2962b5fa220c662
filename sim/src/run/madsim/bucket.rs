//! The simulated bucket as the production driver uses it.

use crate::world::bucket::Bucket;
use klamm_log::remote::{RemoteOp, RemoteOutcome};
use klamm_protocol::time::Instant;
use klamm_sys::clock::Clock;
use std::pin::Pin;
use std::sync::Arc;

pub(super) struct Client {
    bucket: Bucket,
    /// The true time.
    clock: Clock,
}

impl Client {
    pub(super) fn of(bucket: Bucket, clock: &Clock) -> Arc<dyn klamm_server::remote::Bucket> {
        Arc::new(Self { bucket, clock: clock.clone() })
    }
}

impl klamm_server::remote::Bucket for Client {
    fn perform(&self, op: RemoteOp) -> Pin<Box<dyn Future<Output = RemoteOutcome> + Send>> {
        let (bucket, clock) = (self.bucket.clone(), self.clock.clone());
        let pending = bucket.start(clock.now().at.0, op);
        Box::pin(async move {
            clock.sleep_until(Instant(pending.ends)).await;
            bucket.finish(pending)
        })
    }
}
