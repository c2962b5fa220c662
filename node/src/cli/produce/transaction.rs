//! `klamm produce --transactional-id`: writes all of the input in one transaction.

use super::{Produce, Sender, Tally, describe_rejection, seed};
use crate::cli::ask::refusal;
use crate::cli::output::printable;
use crate::cli::signals::StopSignals;
use anyhow::{Result, anyhow};
use klamm_client::producer::transactional::{
    Command, Config, Event, TransactionError, TransactionalProducer,
};
use klamm_client::producer::{NewRecord, Why};
use klamm_net::client::admin::Admin;
use klamm_net::client::driver::Client;
use klamm_protocol::error::ErrorCode;
use klamm_sys::clock::Clock;
use std::time::Duration;

/// Ctrl-C also ends the program that writes the input. Its end may arrive before the signal, and
/// must not cause a commit.
const SIGNAL_WAIT: Duration = Duration::from_millis(50);

impl Sender for TransactionalProducer {
    const STOPS_AT_FAILURE: bool = true;

    fn send(record: NewRecord) -> Command {
        Command::Send(record)
    }

    fn room(&self) -> usize {
        self.room()
    }

    fn count(event: Event, tally: &mut Tally) {
        if let Event::Records(event) = event {
            tally.take(event);
        } else if let Event::Failed(code) = event {
            tally.fail(0, &describe_rejection(Why::Refused(code)));
        }
    }
}

impl Produce {
    pub(super) async fn produce_in_transaction(
        self,
        mut admin: Admin,
        config: Config,
    ) -> Result<()> {
        crate::cli::ask::check_connection(&mut admin).await?;
        let id = printable(&config.transactional_id);
        let mut client = Client::with_connector(
            TransactionalProducer::new(config, seed()),
            Clock::new(),
            "klamm-produce",
            admin.connector().clone(),
        );
        if let Event::Failed(code) = client.event().await {
            return Err(match code {
                ErrorCode::REQUEST_TIMED_OUT => {
                    anyhow!(
                        "cannot reach the transaction coordinator of `{id}`; check that a broker \
                         is running at the bootstrap address"
                    )
                }
                code => refusal(&format!("cannot begin a transaction as `{id}`"), code, None),
            });
        }
        let (mut signals, mut tally) = (StopSignals::listen()?, Tally::default());
        let feed = async {
            self.feed(&mut admin, &mut client, &mut tally).await?;
            tokio::time::sleep(SIGNAL_WAIT).await;
            tally.first_failure.clone().map_or(Ok(()), |why| Err(anyhow!(why)))
        };
        let fed = tokio::select! {
            biased;
            signal = signals.next() => Err(anyhow!("received {signal}")),
            fed = feed => fed,
        };
        client.tell(if fed.is_ok() { Command::Commit(None) } else { Command::Abort });
        let ended = tokio::select! {
            biased;
            ended = end(&mut client) => ended,
            signal = signals.next() => Ended::Unconfirmed(anyhow!("received {signal}")),
        };
        match (fed, ended) {
            (Ok(()), Ended::AsRequested) => {
                eprintln!("committed {} record(s) to {}", tally.sent, self.topic);
                Ok(())
            }
            (Err(why), Ended::AsRequested | Ended::Aborted(_)) | (Ok(()), Ended::Aborted(why)) => {
                Err(anyhow!("aborted the transaction of `{id}`: {why:#}"))
            }
            (Err(why), Ended::Unconfirmed(_)) => {
                Err(anyhow!("the transaction of `{id}` was not committed: {why:#}"))
            }
            (Ok(()), Ended::Unconfirmed(why)) => Err(anyhow!(
                "the commit of `{id}` was not confirmed, and may or may not have succeeded: {why:#}"
            )),
        }
    }
}

/// The outcome of a commit or abort, with the reason if it failed.
enum Ended {
    AsRequested,
    Aborted(anyhow::Error),
    Unconfirmed(anyhow::Error),
}

async fn end(client: &mut Client<TransactionalProducer>) -> Ended {
    loop {
        let Event::Ended(outcome) = client.event().await else { continue };
        return match outcome {
            Ok(()) => Ended::AsRequested,
            Err(TransactionError::Aborted(why)) => Ended::Aborted(anyhow!(describe_rejection(why))),
            Err(TransactionError::Fatal(code)) => {
                Ended::Unconfirmed(anyhow!(describe_rejection(Why::Refused(code))))
            }
        };
    }
}
