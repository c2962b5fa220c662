//! Translates the core's operations into calls of the `object_store` crate.

use super::cloud;
use super::errors::{self, Secrets};
use super::folder::Folder;
use super::outcome::{Classifier, Response};
use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use klamm_config::remote::URL;
use klamm_log::remote::{Inspection, RemoteFault, RemoteOp, RemoteOutcome, RemoteReply, find_time};
use klamm_net::config::bucket::OPTION_PREFIX;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, ObjectStoreExt as _, PutMode};
use reqwest::Url;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// How long a download may go without receiving a byte.
const IDLE_LIMIT: Duration = Duration::from_secs(30);

pub(super) struct Store {
    objects: Box<dyn ObjectStore>,
    /// The same store, without a time limit that a large object on a slow link would exceed.
    transfers: Box<dyn ObjectStore>,
    /// For `file://`.
    folder: Option<Arc<Folder>>,
    secrets: Secrets,
    classifier: Classifier,
}

impl Store {
    /// No error quotes the URL or the value of an option.
    pub(super) fn new(url: &str, options: &[(String, String)]) -> Result<Self> {
        let invalid = |why: &str| anyhow!("invalid `{URL}`: {why}");
        let url = Url::parse(url).ok().filter(|url| {
            ["file", "s3", "gs", "az"].contains(&url.scheme()) && !url.cannot_be_a_base()
        });
        let url = url.ok_or_else(|| invalid("expected s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///PATH"))?;
        if cloud::has_login_or_query(&url) {
            return Err(invalid(
                "it must not have a login, a query or a fragment; set credentials with \
                 `rsm.config.*`",
            ));
        }
        let options: Vec<_> =
            options.iter().filter(|(_, value)| !value.is_empty()).cloned().collect();
        let secrets = Secrets::new(&options);
        if url.scheme() != "file" {
            let open = |timeout| cloud::open(&url, &options, timeout, &secrets);
            return Ok(Self {
                objects: open("30s")?,
                transfers: open("1day")?,
                folder: None,
                secrets,
                classifier: Classifier::default(),
            });
        }
        if let Some((key, _)) = options.first() {
            bail!("unknown option `{OPTION_PREFIX}{}`: file:// has no options", key.escape_debug());
        }
        let folder = url
            .to_file_path()
            .ok()
            .and_then(Folder::new)
            .ok_or_else(|| invalid("expected file:///PATH, with three slashes"))?;
        Ok(Self {
            objects: folder.objects(),
            transfers: folder.objects(),
            folder: Some(Arc::new(folder)),
            secrets,
            classifier: Classifier::default(),
        })
    }

    pub(super) fn is_folder(&self) -> bool {
        self.folder.is_some()
    }

    pub(super) async fn perform(&self, op: RemoteOp) -> RemoteOutcome {
        if let RemoteOp::FindTime { batch, time, from } = op {
            return tokio::task::spawn_blocking(move || find_time(&batch, time, from))
                .await
                .expect("the search does not panic");
        }
        self.classifier.perform(op, &|op| self.send(op)).await
    }

    /// Tests that the store supports create-if-absent, unless that is known.
    pub(super) async fn verify(&self) -> Result<(), RemoteFault> {
        self.classifier.verify(&|op| self.send(op)).await
    }

    async fn send(&self, op: RemoteOp) -> Response {
        self.checked(op).await.map_err(|error| self.secrets.failure(&error))
    }

    /// A result counts only if the folder was there both before and after the operation.
    async fn checked(&self, op: RemoteOp) -> Result<RemoteReply, Error> {
        let Some(folder) = &self.folder else { return self.request(op).await };
        folder.run(Folder::check).await?;
        let written = if let RemoteOp::Put { key, .. } | RemoteOp::Copy { to: key, .. } = &op {
            Some(Path::parse(key)?)
        } else {
            None
        };
        let result = self.request(op).await;
        let written = written.filter(|_| result.is_ok());
        folder.run(move |folder| folder.confirm(written.as_ref())).await?;
        result
    }

    async fn request(&self, op: RemoteOp) -> Result<RemoteReply, Error> {
        match op {
            RemoteOp::Put { key, content, is_exclusive } => {
                let mode = if is_exclusive { PutMode::Create } else { PutMode::Overwrite };
                self.transfers
                    .put_opts(&Path::parse(&key)?, content.into_iter().collect(), mode.into())
                    .await?;
                if let Some(folder) = &self.folder {
                    folder.run(move |folder| folder.make_private(&key)).await?;
                }
            }
            RemoteOp::Get { key } => {
                return self.get(Path::parse(key)?).await.map(RemoteReply::Content);
            }
            RemoteOp::GetRanges { key, ranges } => {
                return self.get_ranges(Path::parse(key)?, ranges).await.map(RemoteReply::Ranges);
            }
            RemoteOp::Inspect { key, name } => {
                return Ok(RemoteReply::Inspected(
                    Inspection::of(name, &self.get(Path::parse(key)?).await?).map(Box::new),
                ));
            }
            RemoteOp::List { dir } => {
                return self.list(Path::parse(dir)?).await.map(RemoteReply::Names);
            }
            RemoteOp::Delete { keys } => {
                self.delete(stream::iter(keys).map(|key| Ok(Path::parse(key)?)).boxed()).await?
            }
            RemoteOp::DeleteAll { dir } => self.delete_all(Path::parse(dir)?).await?,
            RemoteOp::Copy { from, to } => {
                self.transfers.copy(&Path::parse(from)?, &Path::parse(to)?).await?
            }
            RemoteOp::FindTime { .. } => unreachable!("not a request to the store"),
        }
        Ok(RemoteReply::Done)
    }

    /// A blocked read of a folder cannot be cancelled, so the client limits it.
    async fn unless_idle<T>(
        &self,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if self.is_folder() {
            return step.await;
        }
        let idle = |_| {
            errors::generic(std::io::Error::other(format!(
                "the store has sent nothing for {} s",
                IDLE_LIMIT.as_secs()
            )))
        };
        tokio::time::timeout(IDLE_LIMIT, step).await.map_err(idle)?
    }

    async fn get(&self, path: Path) -> Result<Bytes, Error> {
        let object = self.unless_idle(self.transfers.get(&path)).await?;
        if self.is_folder() {
            return object.bytes().await;
        }
        let (mut content, mut body) =
            (Vec::with_capacity(object.meta.size.min(1 << 30) as usize), object.into_stream());
        while let Some(chunk) = self.unless_idle(body.try_next()).await? {
            content.extend_from_slice(&chunk);
        }
        Ok(content.into())
    }

    async fn get_ranges(&self, path: Path, ranges: Vec<Range<u64>>) -> Result<Vec<Bytes>, Error> {
        // The library would return slices of one buffer, which the last of them would keep in
        // memory.
        if self.is_folder() {
            return stream::iter(ranges)
                .then(|range| self.objects.get_range(&path, range))
                .try_collect()
                .await;
        }
        let whole = ranges.first().zip(ranges.last()).map(|(first, last)| first.start..last.end);
        let mut body = self
            .unless_idle(self.transfers.get_opts(&path, GetOptions::new().with_range(whole)))
            .await?
            .into_stream();
        let (mut parts, mut chunk) = (Vec::new(), Some(Bytes::new()));
        for len in ranges.iter().map(|range| (range.end - range.start) as usize) {
            let mut part = Vec::with_capacity(len);
            while let Some(rest) = chunk.as_mut().filter(|_| part.len() < len) {
                part.extend_from_slice(&rest.split_to(rest.len().min(len - part.len())));
                if rest.is_empty() {
                    chunk = self.unless_idle(body.try_next()).await?;
                }
            }
            parts.push(part.into());
        }
        Ok(parts)
    }

    async fn list(&self, dir: Path) -> Result<Vec<String>, Error> {
        if let Some(folder) = &self.folder {
            return folder.run(move |folder| folder.list(&dir)).await;
        }
        let listed = self.objects.list_with_delimiter(Some(&dir)).await?;
        let paths =
            listed.objects.into_iter().map(|object| object.location).chain(listed.common_prefixes);
        // Some tools create an empty object with the name of a folder.
        Ok(paths
            .filter(|path| *path != dir)
            .filter_map(|path| path.filename().map(str::to_owned))
            .collect())
    }

    /// Deletes page by page, so that an attempt that times out leaves less for the next.
    async fn delete_all(&self, dir: Path) -> Result<(), Error> {
        assert!(!dir.as_ref().is_empty(), "only a folder within the bucket is deleted");
        if let Some(folder) = &self.folder {
            return folder.run(move |folder| folder.delete_all(&dir)).await;
        }
        // `delete` must not take a failed listing for an object that is gone already.
        let listed = self.objects.list(Some(&dir)).map_err(errors::generic);
        self.delete(listed.map_ok(|object| object.location).boxed()).await
    }

    async fn delete(&self, paths: BoxStream<'static, Result<Path, Error>>) -> Result<(), Error> {
        let mut results = self.objects.delete_stream(paths);
        while let Some(result) = results.next().await {
            let is_gone = |error: &Error| self.secrets.failure(error).is_missing_object();
            result.err().filter(|error| !is_gone(error)).map_or(Ok(()), Err)?;
        }
        Ok(())
    }
}
