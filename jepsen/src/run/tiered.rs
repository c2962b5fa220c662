//! `--tiered`: enables tiered storage on each topic that the clients create, and counts the bytes
//! that the nodes read from the bucket.

use super::world::World;
use anyhow::Result;
use klamm_net::client::admin::Admin;
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

const INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const TOPIC_RESOURCE: i8 = 2;
const DOWNLOADED: &str = "klamm_remote_downloaded_bytes_total ";

/// A node's settings. Records stay local for about a second, and a block of the bucket holds a few
/// batches.
pub(super) fn properties(world: World, node: u32, bucket: &Path) -> String {
    format!(
        "remote.log.storage.url=file://{}\n\
         remote.log.segment.bytes=16384\n\
         remote.log.manager.task.interval.ms=1000\n\
         remote.log.manager.task.retry.backoff.max.ms=1000\n\
         remote.log.upload.interval.ms=1000\n\
         remote.log.orphan.check.interval.ms=10000\n\
         log.local.retention.bytes=0\n\
         log.segment.delete.delay.ms=1000\n\
         http.listen={}\n",
        bucket.display(),
        world.http(node),
    )
}

/// The tasks that run beside the workload.
pub(super) struct Tiering {
    stop: watch::Sender<()>,
    tasks: JoinSet<u64>,
}

impl Tiering {
    pub(super) fn start(world: World, nodes: u32) -> Self {
        let (stop, stopped) = watch::channel(());
        // The node after the last joins under the `membership` fault.
        let mut tasks: JoinSet<u64> =
            (1..=nodes + 1).map(|node| count_downloads(world, node, stopped.clone())).collect();
        tasks.spawn(async move {
            let (mut admin, mut tiered) =
                (Admin::new((1..=nodes).map(|node| world.broker(node)).collect()), BTreeSet::new());
            while stopped.has_changed().is_ok_and(|has_changed| !has_changed) {
                // A fault can make it fail. The next round repeats it.
                drop(tokio::time::timeout(REQUEST_TIMEOUT, enable(&mut admin, &mut tiered)).await);
                tokio::time::sleep(INTERVAL).await;
            }
            0
        });
        Self { stop, tasks }
    }

    /// Returns the bytes that were read from the bucket. A killed node's last reads are missing.
    pub(super) async fn finish(self) -> u64 {
        self.stop.send_replace(());
        self.tasks.join_all().await.into_iter().sum()
    }
}

/// Enables tiering on the topics that are not in `tiered`.
async fn enable(admin: &mut Admin, tiered: &mut BTreeSet<String>) -> Result<()> {
    let names = admin
        .metadata(None)
        .await?
        .topics
        .into_iter()
        .filter(|topic| !topic.is_internal)
        .filter_map(|topic| topic.name);
    let config = AlterableConfig {
        name: klamm_config::remote::ENABLE.into(),
        config_operation: 0,
        value: Some("true".into()),
    };
    let resource = |resource_name| AlterConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name,
        configs: vec![config.clone()],
    };
    let resources: Vec<_> = names.filter(|name| !tiered.contains(name)).map(resource).collect();
    if resources.is_empty() {
        return Ok(());
    }
    let response =
        admin.call(IncrementalAlterConfigsRequest { resources, validate_only: false }, 1).await?;
    tiered.extend(
        response
            .responses
            .into_iter()
            .filter(|it| it.error_code.is_none())
            .map(|it| it.resource_name),
    );
    Ok(())
}

/// Adds up the increases of a node's counter, which a restart resets.
async fn count_downloads(world: World, node: u32, mut stopped: watch::Receiver<()>) -> u64 {
    let (mut total, mut last) = (0, 0);
    loop {
        let is_last = tokio::time::timeout(INTERVAL, stopped.changed()).await.is_ok();
        if let Ok(Some(count)) =
            tokio::time::timeout(REQUEST_TIMEOUT, downloaded(world, node)).await
        {
            total += count.checked_sub(last).unwrap_or(count);
            last = count;
        }
        if is_last {
            return total;
        }
    }
}

async fn downloaded(world: World, node: u32) -> Option<u64> {
    let (address, mut response) = (world.http(node).to_string(), String::new());
    let mut stream = TcpStream::connect(&address).await.ok()?;
    stream
        .write_all(
            format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")
                .as_bytes(),
        )
        .await
        .ok()?;
    stream.read_to_string(&mut response).await.ok()?;
    response.lines().find_map(|line| line.strip_prefix(DOWNLOADED)?.parse().ok())
}
