//! `klamm chaos`: triggers one fault through the control endpoint of `klamm dev --chaos`.

use super::fault::Fault;
use super::timeline::Event;
use crate::cli::ask::run;
use crate::cli::output::{outln, printable};
use crate::monitoring::http::Method;
use crate::monitoring::http::client::{Question, fetch};
use anyhow::{Result, anyhow, bail};
use clap::Args;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Includes the wait for earlier faults.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// Trigger a fault in a cluster that runs with `klamm dev --chaos`, and wait until it has ended
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm chaos restart --broker 2
  klamm chaos leader-change --topic orders
  klamm chaos lost-responses --duration-ms 5000 --no-wait
  klamm chaos delay --delay-ms 800 --port 19092")]
pub(in crate::cli) struct Trigger {
    /// The --port of `klamm dev`
    #[arg(long, value_name = "PORT", default_value = "9092", global = true, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    port: u16,
    /// Return as soon as the fault is in effect
    #[arg(long, global = true)]
    no_wait: bool,
    #[command(subcommand)]
    fault: Fault,
}

impl Trigger {
    pub(in crate::cli) fn run(&self) -> Result<()> {
        let url = format!(
            "http://{}/faults{}",
            super::Ports(self.port).control(),
            if self.no_wait { "/start" } else { "" }
        );
        let hint = format!("is `klamm dev --chaos --port {}` running?", self.port);
        run(async {
            let question = Question {
                method: &Method::POST,
                url: &url,
                headers: &BTreeMap::new(),
                body: json!(self.fault).to_string(),
            };
            let (status, body) = fetch(question, RESPONSE_TIMEOUT)
                .await
                .map_err(|why| anyhow!("{why:#}; {hint}"))?;
            let unexpected = || format!("{url}: unexpected response with status {status}; {hint}");
            if !status.is_success() {
                let error: Value = serde_json::from_str(&body).unwrap_or_default();
                bail!(error["message"].as_str().map_or_else(unexpected, printable));
            }
            let event: Event = serde_json::from_str(&body).map_err(|_| anyhow!(unexpected()))?;
            outln!("{}", event.to_string().trim_start());
            Ok(())
        })
    }
}
