//! `klamm consume --protocol share`: prints the records of a share group, and accepts each once it
//! is printed.

use super::print::{PipeClosed, Printer};
use super::{Consume, RECORDS_AT_ONCE, drive_while};
use crate::cli::ask::{REACH_TIMEOUT, refusal};
use crate::cli::output::printable;
use crate::cli::produce::seed;
use crate::cli::signals::StopSignals;
use anyhow::{Result, anyhow, bail};
use klamm_client::io::Common;
use klamm_client::producer::Token;
use klamm_client::share::{Acknowledgement, Command, Config, Delivery, Event, ShareConsumer};
use klamm_net::client::admin::Admin;
use klamm_net::client::driver::Client;
use klamm_protocol::error::ErrorCode;
use klamm_sys::clock::Clock;

/// Fewer than a consumer group's member takes, so that the other members get records too.
const DELIVERIES_AT_ONCE: usize = RECORDS_AT_ONCE / 4;

impl Consume {
    pub(super) async fn consume_shared(
        self,
        mut admin: Admin,
        common: Common,
        printer: Printer,
    ) -> Result<()> {
        let group = self.group.clone().unwrap_or_default();
        self.check_share_options(&group)?;
        crate::cli::ask::check_connection(&mut admin).await?;
        self.partitions(&mut admin).await?;
        let consumer = ShareConsumer::new(Config::new(common, group, self.topics.clone()), seed());
        let mut client = Client::with_connector(
            consumer,
            Clock::new(),
            "klamm-consume",
            admin.connector().clone(),
        );
        let mut signals = StopSignals::listen()?;
        let outcome = self.read_shared(&mut client, printer, &mut signals).await;
        client.tell(Command::Close);
        loop {
            tokio::select! {
                biased;
                event = client.event() => if event == Event::Closed { break } else { warn(&event) },
                signal = signals.next() => bail!("received {signal} while closing; the last records may be delivered again"),
                () = tokio::time::sleep(REACH_TIMEOUT), if outcome.is_err() => break,
            }
        }
        outcome.or_else(|why| if why.is::<PipeClosed>() { Ok(()) } else { Err(why) })
    }

    fn check_share_options(&self, group: &str) -> Result<()> {
        let set = |config| {
            format!(
                "it is a config of the group; run `klamm group config {} --set {config}`",
                printable(group)
            )
        };
        let (option, why) = if self.from_beginning {
            ("--from-beginning", set("share.auto.offset.reset=earliest"))
        } else if self.read_committed {
            ("--read-committed", set("share.isolation.level=read_committed"))
        } else if self.read_uncommitted {
            ("--read-uncommitted", set("share.isolation.level=read_uncommitted"))
        } else if self.exit_at_end {
            (
                "--exit-at-end",
                "other members may release records at any time; use --count".to_owned(),
            )
        } else if self.instance.is_some() {
            ("--instance", "it has no static members".to_owned())
        } else {
            return Ok(());
        };
        Err(anyhow!("{option} cannot be used with a share group: {why}"))
    }

    async fn read_shared(
        &self,
        client: &mut Client<ShareConsumer>,
        mut printer: Printer,
        signals: &mut StopSignals,
    ) -> Result<()> {
        while let left @ 1.. = self.left(&printer) {
            client.tell(Command::Poll {
                max_records: usize::try_from(left).unwrap_or(usize::MAX).min(DELIVERIES_AT_ONCE),
            });
            let deliveries = tokio::select! {
                biased;
                _ = signals.next() => break,
                deliveries = next_deliveries(client) => deliveries?,
            };
            let acknowledgements = deliveries
                .iter()
                .map(|delivery| (delivery.receipt, Acknowledgement::Accept))
                .collect();
            let print = move || {
                deliveries
                    .iter()
                    .try_for_each(|delivery| printer.print(&delivery.part, &delivery.record))?;
                printer.flush().map(|()| printer)
            };
            printer = drive_while(client, print).await?;
            client.tell(Command::Acknowledge { token: Token(printer.printed()), acknowledgements });
        }
        Ok(())
    }
}

async fn next_deliveries(client: &mut Client<ShareConsumer>) -> Result<Vec<Delivery>> {
    loop {
        match client.event().await {
            Event::Records(deliveries) => return Ok(deliveries),
            Event::Failed(error) => {
                let detail = match error {
                    ErrorCode::GROUP_ID_NOT_FOUND => Some("a group of another type has this name"),
                    ErrorCode::UNSUPPORTED_VERSION => {
                        Some("share groups need the feature share.version=1")
                    }
                    _ => None,
                };
                return Err(refusal("cannot consume with the share group", error, detail));
            }
            other @ (Event::Acknowledged { .. } | Event::Corrupt { .. } | Event::Closed) => {
                warn(&other)
            }
        }
    }
}

fn warn(event: &Event) {
    if let Event::Acknowledged { failed, .. } = event
        && let Some((_, error)) = failed.first()
    {
        eprintln!(
            "klamm: warning: {} printed record(s) may be delivered again: {}",
            failed.len(),
            error.name()
        );
    } else if let Event::Corrupt { part, at } = event {
        eprintln!(
            "klamm: warning: {part}: cannot read the record batch at offset {at}; releasing it"
        );
    }
}
