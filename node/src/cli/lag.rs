//! `klamm lag`: a Burrow-compatible consumer lag monitor.

use super::failure::Problems;
use super::logging::Logging;
use crate::monitoring::http;
use crate::monitoring::lag::{Alerter, ConfigFile, Monitor};
use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use klamm_sys::clock::Clock;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

/// How often what was seen is kept.
const KEEP_EVERY: Duration = Duration::from_secs(60);

/// Monitor consumer lag in any number of Kafka or klamm clusters
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  klamm lag serve --config burrow.toml

burrow.toml is a Burrow configuration \
                        file. The minimum is:
  [cluster.local]
  servers = [\"127.0.0.1:9092\"]

Open \
                        http://127.0.0.1:8000 in a browser, or use the API:
  curl http://127.0.0.1:8000/v3/kafka/local/consumer             \
                        list groups (Burrow's API)
  curl http://127.0.0.1:8000/v3/kafka/local/consumer/GROUP/lag   \
                        the lag of one group
  curl http://127.0.0.1:8000/klamm/v1/lag                        \
                        all groups, worst first, with time lag
  curl http://127.0.0.1:8000/metrics                             \
                        Prometheus metrics")]
pub(super) struct Lag {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Run the lag monitor and its HTTP server
    Serve {
        /// Configuration file, in Burrow's TOML format
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        #[command(flatten)]
        logging: Logging,
    },
}

impl Lag {
    pub(super) fn run(self) -> Result<()> {
        let Action::Serve { config: file, logging } = self.action;
        let config = ConfigFile::read(&file).map_err(|why| {
            Problems(format!("{}: {why:#}", file.display()).lines().map(str::to_owned).collect())
        })?;
        logging.start()?;
        for warning in config.warnings() {
            warn!("{}: {warning}", file.display());
        }
        if !config.config().ignored.is_empty() {
            warn!(
                "{}: ignoring settings that klamm does not use: {}",
                file.display(),
                config.config().ignored.join(", ")
            );
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()
            .context("cannot start threads")?;
        runtime.block_on(serve(config))
    }
}

/// Serves until a signal.
async fn serve(file: ConfigFile) -> Result<()> {
    let signals = |kind| signal(kind).context("cannot listen for signals");
    let (mut term, mut int) =
        (signals(SignalKind::terminate())?, signals(SignalKind::interrupt())?);
    let config = file.config();
    let (listen, folder, hooks) =
        (config.listen.clone(), config.folder.clone(), config.hooks.clone());
    let listen: Vec<_> =
        listen.into_iter().map(|(name, address)| (address, file.protection(&name))).collect();
    let (monitor, watchers) = file.into_monitor(Clock::new());
    if let Some(folder) = &folder {
        monitor.load_history(folder)?;
    }
    let alerters = hooks
        .into_iter()
        .map(|hook| Alerter::new(hook, monitor.clone()))
        .collect::<Result<Vec<_>, _>>()?;
    let mut addresses = Vec::new();
    for (address, protection) in listen {
        let listener = TcpListener::bind(&address)
            .await
            .with_context(|| format!("cannot listen on {address}"))?;
        addresses.push(format!("{}://{}", protection.scheme(), listener.local_addr()?));
        tokio::spawn(http::serve_protected(listener, monitor.clone(), protection));
    }
    for watcher in watchers {
        tokio::spawn(watcher.run());
    }
    for bell in alerters {
        tokio::spawn(bell.run());
    }
    if let Some(folder) = folder.clone() {
        tokio::spawn(keep_on(monitor.clone(), folder));
    }
    println!("klamm lag is ready: {}", addresses.join(", "));
    tokio::select! {
        biased;
        _ = term.recv() => {}
        _ = int.recv() => {}
    }
    info!("shutting down the lag monitor");
    folder.iter().for_each(|folder| keep(&monitor, folder));
    Ok(())
}

async fn keep_on(monitor: Arc<Monitor>, folder: PathBuf) {
    loop {
        tokio::time::sleep(KEEP_EVERY).await;
        let (monitor, folder) = (monitor.clone(), folder.clone());
        drop(tokio::task::spawn_blocking(move || keep(&monitor, &folder)).await);
    }
}

fn keep(monitor: &Monitor, folder: &Path) {
    if let Err(e) = monitor.keep(folder) {
        warn!("cannot save the lag history to {}: {e}", folder.display());
    }
}
