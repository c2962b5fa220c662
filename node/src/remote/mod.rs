//! The bucket of tiered storage. The core decides what to read and write; this module performs it.

use crate::config::Config;
use klamm_core::remote::{RemoteOp, RemoteOutcome};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

/// An object store, or a simulation of one.
pub trait Bucket: Send + Sync + 'static {
    /// Performs one operation within a bounded time. One that fails, or whose future is dropped, may still take effect.
    fn perform(&self, op: RemoteOp) -> Pin<Box<dyn Future<Output = RemoteOutcome> + Send>>;
}

/// The bucket that `remote.log.storage.url` names, if it is set.
pub(crate) fn open(_config: &Config) -> Result<Option<Arc<dyn Bucket>>, String> {
    Ok(None)
}
