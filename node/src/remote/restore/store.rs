//! The bucket as a restore uses it: with retries, and a limit on the requests in flight.

use crate::remote::Bucket;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use klamm_core::remote::layout::{self, PartitionDir};
use klamm_core::remote::{LoadStep, Manifest, ManifestLoader, RemoteFault, RemoteOp, RemoteOutcome};
use std::future::Future;
use std::time::Duration;
use tokio::sync::Semaphore;

const REQUESTS_MAX: usize = 32;
const RETRIES: u32 = 5;
/// It doubles with each retry.
const FIRST_BACKOFF: Duration = Duration::from_millis(50);

pub(super) struct Store<'a> {
    bucket: &'a dyn Bucket,
    requests: Semaphore,
}

impl<'a> Store<'a> {
    pub(super) fn new(bucket: &'a dyn Bucket) -> Self {
        Self { bucket, requests: Semaphore::new(REQUESTS_MAX) }
    }

    pub(super) async fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        retry(|| self.list_once(dir)).await
    }

    /// Reads the newest catalog or group file in a folder. A running cluster may replace it between the listing and the read.
    pub(super) async fn newest<T>(&self, dir: &str, decode: fn(&[u8]) -> Result<T, String>) -> Result<Option<T>, String> {
        retry(|| async move {
            let Some(key) = layout::newest(&self.list_once(dir).await?).map(|name| format!("{dir}/{name}")) else { return Ok(None) };
            let content = self.perform(RemoteOp::Get { key: key.clone() }).await.map_err(|fault| fault.to_string());
            content.and_then(|reply| decode(&reply.into_content())).map(Some).map_err(|why| format!("cannot read {key}: {why}"))
        })
        .await
    }

    pub(super) async fn manifest(&self, dir: PartitionDir) -> Result<Option<Manifest>, String> {
        retry(|| async move {
            let (mut loader, mut op) = ManifestLoader::start(dir);
            loop {
                match loader.advance(self.perform(op).await)? {
                    LoadStep::Next(next, next_op) => (loader, op) = (next, next_op),
                    LoadStep::Done(manifest) => return Ok(manifest),
                }
            }
        })
        .await
    }

    /// Returns `false` if the original does not exist.
    pub(super) async fn copy(&self, from: &str, to: &str) -> Result<bool, String> {
        retry(|| async move {
            match self.perform(RemoteOp::Copy { from: from.to_owned(), to: to.to_owned() }).await {
                Ok(_) => Ok(true),
                Err(RemoteFault::NotFound) => Ok(false),
                Err(fault) => Err(format!("cannot copy {from} to {to}: {fault}")),
            }
        })
        .await
    }

    /// Creates a partition's first manifest, unless an earlier attempt has. Its leader may have replaced that one already.
    pub(super) async fn publish(&self, manifest: &Manifest, dir: PartitionDir) -> Result<(), String> {
        retry(|| async move {
            if layout::sequences(&self.list_once(&dir.manifests()).await?).next().is_some() {
                return Ok(());
            }
            match self.perform(manifest.copy_to(dir)).await {
                Ok(_) | Err(RemoteFault::Exists) => Ok(()),
                Err(fault) => Err(format!("cannot write to {}: {fault}", dir.manifests())),
            }
        })
        .await
    }

    async fn list_once(&self, dir: &str) -> Result<Vec<String>, String> {
        let what = if dir.is_empty() { "the bucket" } else { dir };
        let outcome = self.perform(RemoteOp::List { dir: dir.to_owned() }).await;
        let mut names = outcome.map_err(|fault| format!("cannot list {what}: {fault}"))?.into_names();
        names.sort();
        Ok(names)
    }

    async fn perform(&self, op: RemoteOp) -> RemoteOutcome {
        let _permit = self.requests.acquire().await.expect("the semaphore is never closed");
        self.bucket.perform(op).await
    }
}

async fn retry<T, F: Future<Output = Result<T, String>>>(attempt: impl Fn() -> F) -> Result<T, String> {
    for failures in 0..RETRIES {
        if let Ok(done) = attempt().await {
            return Ok(done);
        }
        tokio::time::sleep(FIRST_BACKOFF * (1 << failures)).await;
    }
    attempt().await
}

/// Runs `count` tasks, a bounded number at a time, and returns their results in order. The first error cancels the others.
pub(super) async fn in_parallel<T, F: Future<Output = Result<T, String>>>(
    count: usize,
    task: impl Fn(usize) -> F,
) -> Result<Vec<T>, String> {
    let numbered = |at| {
        let task = task(at);
        async move { task.await.map(|result| (at, result)) }
    };
    let (mut running, mut waiting, mut results) = (FuturesUnordered::new(), 0..count, Vec::new());
    loop {
        running.extend(waiting.by_ref().take(REQUESTS_MAX - running.len()).map(&numbered));
        let Some(result) = running.next().await else { break };
        results.push(result?);
    }
    results.sort_by_key(|(at, _)| *at);
    Ok(results.into_iter().map(|(_, result)| result).collect())
}
