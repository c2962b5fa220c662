//! Runs a store's operations on threads of their own and within a time limit.

use super::Bucket;
use super::store::Store;
use anyhow::Result;
use klamm_log::remote::{RemoteFault, RemoteOp, RemoteOutcome};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tracing::instrument::WithSubscriber as _;

/// For one operation, including the retries of its requests.
const TIME_LIMIT: Duration = Duration::from_mins(2);
/// The progress of an upload cannot be observed. It gets 30 s, and the time that it takes at this
/// rate. The core sends less at once after a failure.
const UPLOAD_BYTES_PER_SECOND: u64 = 256 << 10;
/// The store ends a download that makes no progress.
const DOWNLOAD_LIMIT: Duration = Duration::from_hours(2);
/// A system call cannot be cancelled. With this many operations past their time limit, new ones
/// fail at once.
const STUCK_MAX: usize = 4;
const BLOCKING_THREADS_MAX: usize = 64;

/// TLS, signing and checksums run here, so that they never delay the driver.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let threads =
        std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, 4));
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(threads)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_name("bucket");
    builder.enable_all().build().expect("the system starts a thread")
});

#[derive(Clone)]
pub(super) struct Client {
    store: Arc<Store>,
    stuck: Arc<AtomicUsize>,
}

impl Client {
    pub(super) fn new(url: &str, options: &[(String, String)]) -> Result<Self> {
        Ok(Self { store: Arc::new(Store::new(url, options)?), stuck: Arc::default() })
    }

    /// Logs whether the bucket can be used.
    pub(super) fn probe_in_background(&self, url: String) {
        let client = self.clone();
        RUNTIME.spawn(async move {
            match client
                .clone()
                .bounded(TIME_LIMIT, async move { client.store.verify().await })
                .await
            {
                Ok(()) => tracing::info!("tiered storage uses the bucket {url}"),
                Err(why) => tracing::error!(
                    "cannot use the bucket {url}: {why}; tiered topics keep their records on \
                     local disks"
                ),
            }
        });
    }

    async fn bounded<T: Send + 'static>(
        self,
        limit: Duration,
        work: impl Future<Output = Result<T, RemoteFault>> + Send + 'static,
    ) -> Result<T, RemoteFault> {
        if self.stuck.load(Ordering::Relaxed) >= STUCK_MAX {
            return Err(RemoteFault::Failed(
                "the bucket's file system does not respond".to_owned(),
            ));
        }
        // The library would log each retry, and at the debug level URLs with tokens.
        let mut task = RUNTIME.spawn(work.with_subscriber(tracing::Dispatch::none()));
        if let Ok(ended) = tokio::time::timeout(limit, &mut task).await {
            return ended.unwrap_or_else(|_| Err(panicked()));
        }
        if self.store.is_folder() {
            self.stuck.fetch_add(1, Ordering::Relaxed);
            RUNTIME.spawn(async move {
                drop(task.await);
                self.stuck.fetch_sub(1, Ordering::Relaxed);
            });
        } else {
            task.abort();
        }
        Err(RemoteFault::Failed(format!(
            "the operation did not finish within {} s",
            limit.as_secs()
        )))
    }

    fn time_limit(&self, op: &RemoteOp) -> Duration {
        if let RemoteOp::Put { content, .. } = op {
            return Duration::from_secs(
                30 + content.iter().map(|piece| piece.len() as u64).sum::<u64>()
                    / UPLOAD_BYTES_PER_SECOND,
            );
        }
        let is_download = matches!(
            op,
            RemoteOp::Get { .. } | RemoteOp::GetRanges { .. } | RemoteOp::Inspect { .. }
        );
        if is_download && !self.store.is_folder() { DOWNLOAD_LIMIT } else { TIME_LIMIT }
    }
}

impl Bucket for Client {
    fn perform(&self, op: RemoteOp) -> Pin<Box<dyn Future<Output = RemoteOutcome> + Send>> {
        let (limit, store) = (self.time_limit(&op), Arc::clone(&self.store));
        let task =
            RUNTIME.spawn(self.clone().bounded(limit, async move { store.perform(op).await }));
        Box::pin(async { task.await.unwrap_or_else(|_| Err(panicked())) })
    }
}

/// The panic's message may hold a secret.
fn panicked() -> RemoteFault {
    RemoteFault::Failed("the store's client panicked".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::outcome::MARKER;
    use bytes::Bytes;
    use klamm_log::remote::RemoteReply;
    use std::path::PathBuf;
    use tempfile::TempDir;

    /// The folder does not exist yet.
    fn in_folder(parent: &TempDir) -> (Client, PathBuf) {
        let root = parent.path().join("a bucket");
        (Client::new(&format!("file://{}/", root.display()), &[]).expect("the URL is valid"), root)
    }

    fn put(key: &str, is_exclusive: bool) -> RemoteOp {
        RemoteOp::Put {
            key: key.to_owned(),
            content: vec![Bytes::from("abc"), Bytes::from("def")],
            is_exclusive,
        }
    }

    fn get(key: &str) -> RemoteOp {
        RemoteOp::GetRanges { key: key.to_owned(), ranges: vec![1..2, 2..5] }
    }

    fn list(dir: &str) -> RemoteOp {
        RemoteOp::List { dir: dir.to_owned() }
    }

    #[tokio::test]
    async fn a_folder_keeps_the_contract() {
        let parent = TempDir::new().unwrap();
        let (client, root) = in_folder(&parent);
        std::fs::create_dir_all(root.join("a/b")).unwrap();
        std::fs::write(root.join("a/b/unfinished#1"), "").unwrap();
        let abandoned = std::fs::File::create(root.join("a/b/abandoned#1")).unwrap();
        abandoned.set_modified(std::time::UNIX_EPOCH).unwrap();
        let names = |names: &[&str]| {
            Ok(RemoteReply::Names(names.iter().map(|name| (*name).to_owned()).collect()))
        };
        let copy = |from: &str| RemoteOp::Copy { from: from.to_owned(), to: "c/d".to_owned() };
        for (op, expected) in [
            (put("a/b/1", true), Ok(RemoteReply::Done)),
            (put("a/b/1", true), Err(RemoteFault::Exists)),
            (put("a/b/1", false), Ok(RemoteReply::Done)),
            (list("a"), names(&["b"])),
            (list("a/b"), names(&["1"])),
            (list("none"), names(&[])),
            (get("a/b/2"), Err(RemoteFault::NotFound)),
            (copy("a/b/2"), Err(RemoteFault::NotFound)),
            (copy("a/b/1"), Ok(RemoteReply::Done)),
            (get("c/d"), Ok(RemoteReply::Ranges(vec![Bytes::from("b"), Bytes::from("cde")]))),
            (
                RemoteOp::Delete { keys: vec!["none".to_owned(), "c/d".to_owned()] },
                Ok(RemoteReply::Done),
            ),
        ] {
            assert_eq!(client.perform(op.clone()).await, expected, "{op:?}");
        }
        // A cached block must not keep the memory of the others.
        let parts = client.perform(get("a/b/1")).await;
        assert!(
            matches!(&parts, Ok(RemoteReply::Ranges(parts)) if parts.iter().all(Bytes::is_unique)),
            "{parts:?}"
        );
        assert!(root.join("a/b/unfinished#1").exists() && !root.join("a/b/abandoned#1").exists());
        for _ in 0..2 {
            assert_eq!(
                client.perform(RemoteOp::DeleteAll { dir: "a/b".to_owned() }).await,
                Ok(RemoteReply::Done)
            );
        }
        assert_eq!(client.perform(list("")).await, names(&[MARKER]));
    }

    #[tokio::test]
    async fn a_missing_folder_is_not_an_empty_bucket() {
        let parent = TempDir::new().unwrap();
        let (client, root) = in_folder(&parent);
        for op in [
            list("a"),
            get("a/b"),
            put("a/b", false),
            RemoteOp::Delete { keys: vec!["a/b".to_owned()] },
        ] {
            let outcome = client.perform(op).await;
            assert!(
                matches!(&outcome, Err(RemoteFault::Failed(why)) if why.contains("does not exist; create it")),
                "{outcome:?}"
            );
        }
        assert!(!root.exists());
    }

    #[tokio::test]
    async fn operations_fail_at_once_until_stuck_ones_end() {
        let parent = TempDir::new().unwrap();
        let (client, _) = in_folder(&parent);
        let mount = Arc::new(tokio::sync::Semaphore::new(0));
        for _ in 0..STUCK_MAX {
            let mount = Arc::clone(&mount);
            let outcome = client
                .clone()
                .bounded(Duration::ZERO, async move { Ok(mount.acquire().await.is_ok()) })
                .await;
            assert!(outcome.unwrap_err().to_string().contains("did not finish"));
        }
        assert!(
            client.perform(list("a")).await.unwrap_err().to_string().contains("does not respond")
        );
        mount.close();
        while client.clone().bounded(TIME_LIMIT, async { Ok(()) }).await.is_err() {
            tokio::task::yield_now().await;
        }
    }
}
