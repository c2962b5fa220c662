//! The `conformance` command: runs the sequences of `klamm_spec` against a running cluster.

use anyhow::{Context as _, Result};
use klamm_net::client::Connector;
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::time::Now;
use klamm_protocol::{Request, Response};
use klamm_spec::{Endpoint, Failure, LocalFuture, Sequence, Summary, Transport};
use klamm_sys::clock::Clock;
use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const SHRINK_LIMIT: Duration = Duration::from_secs(30);

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

#[derive(clap::Args)]
pub(crate) struct Conformance {
    /// Brokers of the cluster, separated by commas.
    #[arg(long, short, required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    bootstrap_server: Vec<Address>,
    /// File with TLS and SASL settings: a Kafka client.properties, or a kcat configuration.
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// Seed range as START..END; END is excluded.
    #[arg(long, value_parser = seeds, default_value = "0..20")]
    seeds: Range<u64>,
    /// Run only these steps of each sequence, separated by commas.
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    steps: Vec<usize>,
    /// Do not shrink the first sequence that fails.
    #[arg(long)]
    no_shrink: bool,
    /// Print every checked request and response, and the errors that each API returned.
    #[arg(long)]
    verbose: bool,
}

fn seeds(text: &str) -> Result<Range<u64>, &'static str> {
    let range =
        text.split_once("..").and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
    range
        .filter(|range: &Range<u64>| !range.is_empty())
        .ok_or("expected START..END with START below END, such as 0..200")
}

impl Conformance {
    pub(crate) fn run(&self) -> Result<ExitCode> {
        let connector = self
            .command_config
            .as_deref()
            .map(Connector::from_file)
            .transpose()
            .map_err(anyhow::Error::msg)?
            .unwrap_or_default();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start")?;
        runtime.block_on(async {
            [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()]
                .into_iter()
                .try_for_each(watch)?;
            let brokers = Brokers {
                bootstrap: self.bootstrap_server.clone(),
                connector,
                clock: Clock::new(),
                idle: RefCell::default(),
            };
            Ok(Box::pin(self.sweep(&brokers)).await.into())
        })
    }

    async fn sweep(&self, brokers: &Brokers) -> u8 {
        // A closed pipe must not stop a sequence before it has cleaned up.
        let print = |text: String| drop(io::stdout().write_all(text.as_bytes()));
        let (run, mut summary) = (RandomState::new().hash_one(0) as u32, Summary::default());
        print(format!("resources are named klamm-spec-{run:08x}-*\n"));
        for seed in self.seeds.clone().take_while(|_| !INTERRUPTED.load(Ordering::Relaxed)) {
            // A rarely used connection would reach `connections.max.idle.ms`.
            brokers.idle.borrow_mut().clear();
            let (mut sequence, name) = (Sequence::new(seed), format!("{run:08x}-{seed}"));
            sequence.retain(&|step, _| self.steps.is_empty() || self.steps.contains(&step));
            let mut report = sequence.run(brokers, &name).await;
            if !self.no_shrink && self.steps.is_empty() && summary.exit_code() != 1 {
                report = report.shrink(brokers, &name, SHRINK_LIMIT).await;
            }
            print(summary.add(seed, &report, self.verbose));
            // If the setup failed, it would fail for every seed.
            if matches!(report.failure(), Some(Failure::Undecided(_))) && report.steps().is_empty()
            {
                break;
            }
        }
        print(if self.verbose { format!("{summary:#}\n") } else { format!("{summary}\n") });
        if summary.exit_code() == 0 && INTERRUPTED.load(Ordering::Relaxed) {
            super::UNDECIDED
        } else {
            summary.exit_code()
        }
    }
}

/// The first signal lets the current sequence clean up, and the second one exits.
fn watch(kind: SignalKind) -> Result<()> {
    let mut signals = signal(kind).context("cannot install signal handlers")?;
    tokio::spawn(async move {
        while signals.recv().await.is_some() {
            if INTERRUPTED.swap(true, Ordering::Relaxed) && kind != SignalKind::hangup() {
                std::process::exit(super::UNDECIDED.into());
            }
            drop(writeln!(
                io::stderr(),
                "stopping after the current sequence; interrupt again to exit without cleaning up"
            ));
        }
    });
    Ok(())
}

struct Brokers {
    bootstrap: Vec<Address>,
    connector: Connector,
    clock: Clock,
    /// Clients without a request in flight.
    idle: RefCell<Vec<Admin>>,
}

impl Transport for Brokers {
    fn client_id(&self) -> String {
        "klamm".into()
    }

    fn now(&self) -> Now {
        self.clock.now()
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<'_, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn call(
        &self,
        to: Option<Endpoint>,
        version: i16,
        request: Request,
    ) -> LocalFuture<'_, Result<Response, String>> {
        Box::pin(async move {
            let idle = self.idle.borrow_mut().pop();
            let mut admin = idle.unwrap_or_else(|| {
                Admin::new(self.bootstrap.clone()).with_connector(self.connector.clone())
            });
            let response = match to {
                Some((host, port)) => {
                    admin.send_to(&Address { host, port }, request, version).await
                }
                None => admin.send(request, version).await,
            };
            self.idle.borrow_mut().push(admin);
            response.map_err(|why| format!("{why:#}"))
        })
    }
}
