//! The bucket of tiered storage. The core decides what to read and write; this module performs it.

#[cfg(feature = "http")]
mod client;
#[cfg(feature = "http")]
mod cloud;
#[cfg(feature = "http")]
mod errors;
#[cfg(feature = "http")]
mod folder;
#[doc(hidden)]
pub mod outcome;
#[doc(hidden)]
pub mod restore;
#[cfg(feature = "http")]
mod store;

use anyhow::Result;
use klamm_log::remote::{RemoteOp, RemoteOutcome};
use klamm_net::config::{Config, bucket};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

/// An object store, or a simulation of one.
pub trait Bucket: Send + Sync + 'static {
    /// Performs one operation within a bounded time. One that fails, or whose future is dropped,
    /// may still take effect.
    fn perform(&self, op: RemoteOp) -> Pin<Box<dyn Future<Output = RemoteOutcome> + Send>>;
}

/// The URL and the options of the bucket in a node's configuration, for [`connect`].
#[cfg(feature = "http")]
pub fn settings(config: &Config) -> Option<(String, Vec<(String, String)>)> {
    Some((bucket::url(&config.given)?.to_owned(), bucket::options(&config.given)))
}

/// Validates the settings, and sends no request yet. `options` are the `rsm.config.*` properties
/// without that prefix.
#[cfg(feature = "http")]
pub fn connect(url: &str, options: &[(String, String)]) -> Result<Arc<dyn Bucket>> {
    Ok(Arc::new(client::Client::new(url, options)?))
}

/// The bucket that `remote.log.storage.url` names, if it is set. It is tested in the background.
#[cfg(feature = "http")]
pub fn open(config: &Config) -> Result<Option<Arc<dyn Bucket>>> {
    let Some((url, options)) = settings(config) else { return Ok(None) };
    let client = client::Client::new(&url, &options)?;
    client.probe_in_background(url);
    Ok(Some(Arc::new(client)))
}

/// Fails if `remote.log.storage.url` is set: this build has no client for a bucket.
#[cfg(not(feature = "http"))]
pub fn open(config: &Config) -> Result<Option<Arc<dyn Bucket>>> {
    bucket::url(&config.given).map_or(Ok(None), |_| {
        Err(anyhow::anyhow!("`remote.log.storage.url` needs a build with the feature `http`"))
    })
}
