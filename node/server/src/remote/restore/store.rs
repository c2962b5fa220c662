//! The bucket as a restore uses it: with retries, and a limit on the requests in flight.

use crate::remote::Bucket;
use anyhow::{Result, anyhow, bail};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use klamm_log::remote::layout::{self, PartitionDir};
use klamm_log::remote::{
    Inspection, LoadStep, Manifest, ManifestLoader, Rebuilder, RemoteFault, RemoteOp,
    RemoteOutcome, RemoteReply, RemoteSegment,
};
use klamm_protocol::id::Offset;
use std::future::Future;
use std::time::Duration;
use tokio::sync::Semaphore;

const REQUESTS_MAX: usize = 32;
/// The segments that are being verified take at most this much memory, unless there is only one.
const DOWNLOAD_BYTES_MAX: u32 = 256 << 20;
const RETRIES: u32 = 5;
/// It doubles with each retry.
const FIRST_BACKOFF: Duration = Duration::from_millis(50);

/// The content of an object, or the core's description of its damage.
pub(super) type Decoded<T> = Result<T, String>;

pub(super) struct Store<'a> {
    bucket: &'a dyn Bucket,
    requests: Semaphore,
    memory: Semaphore,
}

impl<'a> Store<'a> {
    pub(super) fn new(bucket: &'a dyn Bucket) -> Self {
        Self {
            bucket,
            requests: Semaphore::new(REQUESTS_MAX),
            memory: Semaphore::new(DOWNLOAD_BYTES_MAX as usize),
        }
    }

    pub(super) async fn list(&self, dir: &str) -> Result<Vec<String>> {
        retry(|| self.list_once(dir)).await
    }

    /// Reads an intact copy of the newest catalog or group file in a folder. A running cluster may
    /// replace it between the listing and the read. The inner error says that all copies are
    /// corrupt.
    pub(super) async fn newest<T>(
        &self,
        dir: &str,
        decode: fn(&[u8]) -> Decoded<T>,
    ) -> Result<Decoded<Option<T>>> {
        confirm(|| async move {
            let mut found = Ok(Ok(None));
            for key in
                layout::newest(&self.list_once(dir).await?).map(|name| format!("{dir}/{name}"))
            {
                let unreadable = |why: String| format!("cannot read {key}: {why}");
                found = match self
                    .perform(RemoteOp::Get { key: key.clone() })
                    .await
                    .map(|reply| decode(&reply.into_content()))
                {
                    Ok(Ok(document)) => return Ok(Ok(Some(document))),
                    Ok(Err(why)) => found.and(Ok(Err(unreadable(why)))),
                    Err(fault) => Err(anyhow!(unreadable(fault.to_string()))),
                };
            }
            found
        })
        .await
    }

    /// The inner error says that the object is corrupt.
    pub(super) async fn read<T>(
        &self,
        key: &str,
        decode: fn(&[u8]) -> Decoded<T>,
    ) -> Result<Decoded<T>> {
        confirm(|| async move {
            let reply = self
                .perform(RemoteOp::Get { key: key.to_owned() })
                .await
                .map_err(|fault| anyhow!("cannot read {key}: {fault}"))?;
            Ok(decode(&reply.into_content()))
        })
        .await
    }

    /// Rebuilds it from the segments if necessary.
    pub(super) async fn source_manifest(&self, dir: PartitionDir) -> Result<Option<Manifest>> {
        retry(|| async move {
            let (mut rebuilder, mut op) = Rebuilder::start(dir, Offset::ZERO);
            loop {
                match rebuilder.advance(self.perform(op).await).map_err(anyhow::Error::msg)? {
                    LoadStep::Next(next, next_op) => (rebuilder, op) = (next, next_op),
                    LoadStep::Done(manifest) => return Ok(manifest),
                }
            }
        })
        .await
    }

    /// The inner error says that the segment is missing or corrupt.
    pub(super) async fn inspect(
        &self,
        dir: PartitionDir,
        segment: RemoteSegment,
    ) -> Result<Decoded<Inspection>> {
        confirm(|| async move {
            let _memory = self
                .memory
                .acquire_many(segment.bytes.min(DOWNLOAD_BYTES_MAX))
                .await
                .expect("the semaphore is never closed");
            match self.perform(dir.inspect(segment.name)).await {
                Ok(reply) => Ok(reply.into_inspection().and_then(|found| found.matching(&segment))),
                Err(fault) => self.absence(dir, segment, fault).await.map(Err),
            }
        })
        .await
    }

    /// Succeeds if a request has failed because the segment does not exist. Some stores deny access
    /// to a missing object.
    async fn absence(
        &self,
        dir: PartitionDir,
        segment: RemoteSegment,
        fault: RemoteFault,
    ) -> Result<String> {
        if fault != RemoteFault::NotFound
            && self.list_once(&dir.segments()).await?.contains(&segment.name.to_string())
        {
            bail!("cannot read or copy {}: {fault}", dir.segment(segment.name));
        }
        Ok(RemoteFault::NotFound.to_string())
    }

    pub(super) async fn manifest(&self, dir: PartitionDir) -> Result<Option<Manifest>> {
        retry(|| async move {
            let (mut loader, mut op) = ManifestLoader::start(dir);
            loop {
                match loader
                    .advance(self.perform(op).await)
                    .map_err(|it| anyhow!(String::from(it)))?
                {
                    LoadStep::Next(next, next_op) => (loader, op) = (next, next_op),
                    LoadStep::Done(manifest) => return Ok(manifest),
                }
            }
        })
        .await
    }

    /// Returns `false` if the original does not exist. A copy that `is_listed` is kept if it is
    /// whole.
    pub(super) async fn copy(
        &self,
        from: PartitionDir,
        to: PartitionDir,
        segment: RemoteSegment,
        is_listed: bool,
    ) -> Result<bool> {
        if is_listed && self.check_size(to, segment).await.is_ok() {
            return Ok(true);
        }
        let copy = || async move {
            match self
                .perform(RemoteOp::Copy {
                    from: from.segment(segment.name),
                    to: to.segment(segment.name),
                })
                .await
            {
                Ok(_) => Ok(true),
                Err(fault) => self.absence(from, segment, fault).await.map(|_| false),
            }
        };
        if !retry(copy).await? {
            return Ok(false);
        }
        retry(|| self.check_size(to, segment)).await.map(|()| true)
    }

    /// Azure accepts a copy before it has finished.
    async fn check_size(&self, dir: PartitionDir, segment: RemoteSegment) -> Result<()> {
        let (key, size) = (dir.segment(segment.name), segment.object_bytes());
        match self
            .perform(RemoteOp::GetRanges {
                key: key.clone(),
                ranges: std::iter::once(size - 1..size).collect(),
            })
            .await
        {
            Ok(RemoteReply::Ranges(parts)) if parts.iter().any(|part| !part.is_empty()) => Ok(()),
            Ok(_) => Err(anyhow!("the copy {key} is incomplete")),
            Err(fault) => Err(anyhow!("the copy {key} is incomplete: {fault}")),
        }
    }

    /// Creates a partition's first manifest, unless an earlier attempt has. Its leader may have
    /// replaced that one already.
    pub(super) async fn publish(&self, manifest: &Manifest, dir: PartitionDir) -> Result<()> {
        retry(|| async move {
            if layout::sequences(&self.list_once(&dir.manifests()).await?).next().is_some() {
                return Ok(());
            }
            match self.perform(manifest.copy_to(dir)).await {
                Ok(_) | Err(RemoteFault::Exists) => Ok(()),
                Err(fault) => Err(anyhow!("cannot write to {}: {fault}", dir.manifests())),
            }
        })
        .await
    }

    async fn list_once(&self, dir: &str) -> Result<Vec<String>> {
        let what = if dir.is_empty() { "the bucket" } else { dir };
        let outcome = self.perform(RemoteOp::List { dir: dir.to_owned() }).await;
        let mut names =
            outcome.map_err(|fault| anyhow!("cannot list {what}: {fault}"))?.into_names();
        names.sort();
        Ok(names)
    }

    async fn perform(&self, op: RemoteOp) -> RemoteOutcome {
        let _permit = self.requests.acquire().await.expect("the semaphore is never closed");
        self.bucket.perform(op).await
    }
}

async fn retry<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    for failures in 0..RETRIES {
        if let Ok(done) = attempt().await {
            return Ok(done);
        }
        tokio::time::sleep(FIRST_BACKOFF * (1 << failures)).await;
    }
    attempt().await
}

/// Like `retry`, but also repeats an attempt that finds damage, which may have happened in transit.
async fn confirm<T, F: Future<Output = Result<Decoded<T>>>>(
    attempt: impl Fn() -> F,
) -> Result<Decoded<T>> {
    for _ in 0..RETRIES {
        if let Ok(intact) = retry(&attempt).await? {
            return Ok(Ok(intact));
        }
    }
    retry(attempt).await
}

/// Runs `count` tasks, a bounded number at a time, and returns their results in order. The first
/// error cancels the others.
pub(super) async fn in_parallel<T, F: Future<Output = Result<T>>>(
    count: usize,
    task: impl Fn(usize) -> F,
) -> Result<Vec<T>> {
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
