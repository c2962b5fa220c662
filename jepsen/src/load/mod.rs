//! The `load` command: the load generator of `jepsen/bench/table`. It is not a stable interface.
//!
//! It connects to one broker, prepares its requests and prints `ready`. For each line
//! `SECONDS UNITS` on standard input, it then works until either is reached, and prints the number
//! of units that it has completed. An error code in any response ends the program.

mod classic;
mod connection;
mod fetch;
mod produce;
mod replay;
mod share;
mod transaction;

use anyhow::{Context as _, Result};
use connection::Broker;
use futures_util::future::try_join_all;
use klamm_net::client::Connector;
use klamm_protocol::address::Address;
use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a round may take beyond its duration.
const GRACE: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub(crate) struct Load {
    /// The broker. It must lead all partitions and coordinate all groups.
    address: Address,
    /// File with TLS settings.
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    #[command(subcommand)]
    workload: Workload,
}

#[derive(clap::Subcommand)]
enum Workload {
    /// Repeat prepared requests. A unit is a request.
    Replay(replay::Options),
    /// Repeat prepared batches. A unit is a record.
    Produce(produce::Options),
    /// Read a topic from its start again and again. A unit is a record.
    Fetch(fetch::Options),
    /// Fetch and accept records in a share group. A unit is a record.
    Share(share::Options),
    /// Commit records and an offset in transactions. A unit is a transaction.
    Transact(transaction::Options),
    /// Rebalance a classic group, or send its heartbeats. A unit is one member's part in that.
    Classic(classic::Options),
}

/// The clients of a workload run concurrently.
trait Client {
    /// Does a little work, and returns its units. No request is in flight afterwards.
    async fn step(&mut self) -> Result<u64>;
}

impl Load {
    pub(crate) fn run(&self) -> Result<()> {
        let connector = self.command_config.as_deref().map(Connector::from_file).transpose();
        let connector = connector.map_err(anyhow::Error::msg)?.unwrap_or_default();
        let broker = &Broker::new(self.address.clone(), connector);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            match &self.workload {
                Workload::Replay(options) => serve(options.clients(broker).await?).await,
                Workload::Produce(options) => serve(options.clients(broker).await?).await,
                Workload::Fetch(options) => serve(options.clients(broker).await?).await,
                Workload::Share(options) => serve(options.clients(broker).await?).await,
                Workload::Transact(options) => serve(options.clients(broker).await?).await,
                Workload::Classic(options) => serve(vec![options.group(broker).await?]).await,
            }
        })
    }
}

async fn serve(mut clients: Vec<impl Client>) -> Result<()> {
    println!("ready");
    for line in io::stdin().lines() {
        let line = line?;
        let (seconds, units) = line.split_once(' ').context("expected SECONDS UNITS")?;
        let duration = Duration::try_from_secs_f64(seconds.parse()?)?;
        let round = timeout(duration + GRACE, round(&mut clients, duration, units.parse()?));
        println!("{}", round.await.context("the broker does not respond")??);
    }
    Ok(())
}

async fn round(clients: &mut [impl Client], duration: Duration, limit: u64) -> Result<u64> {
    let (deadline, done) = (Instant::now() + duration, &Cell::new(0));
    let running = clients.iter_mut().map(|client| async move {
        while done.get() < limit && Instant::now() < deadline {
            let units = client.step().await?;
            done.update(|done| done + units);
        }
        anyhow::Ok(())
    });
    try_join_all(running).await?;
    Ok(done.get())
}
