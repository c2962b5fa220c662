//! `klamm transaction`: list, describe and abort transactions, through their coordinators.

mod partition;

use super::ask::{self, Bootstrap, accept, briefly, refusal, run};
use super::confirm::Confirm;
use super::output::{Output, Table, columns, outln, printable};
use super::produce::seed;
use super::time;
use crate::cli::failure::fail_if_any;
use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use klamm_client::io::Common;
use klamm_client::producer;
use klamm_client::producer::transactional::{Config, Event, TransactionalProducer};
use klamm_net::client::admin::Admin;
use klamm_net::client::driver::Client;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::Offset;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::describe_transactions::{
    DescribeTransactionsRequest, TransactionState,
};
use klamm_protocol::wire::api::list_transactions::{
    self, ListTransactionsRequest, ListTransactionsResponse,
};
use klamm_sys::clock::Clock;
use std::time::Duration;

/// List, describe and abort transactions
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm transaction list --state Ongoing
  klamm transaction describe payments-1
  klamm transaction abort payments-1                      abort its open transaction and fence its \
                        producer
  klamm transaction producers words:3                     show which transactions are open in a \
                        partition
  klamm transaction abort -p words:3 --start-offset 1200  abort a hanging transaction

A transaction hangs if it is open in a partition but not at its coordinator. It never times out, \
                        and blocks read_committed consumers.")]
pub(super) struct Transaction {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List transactional ids
    List {
        /// Show only these states, such as Ongoing (comma-separated)
        #[arg(long, value_name = "STATE", value_delimiter = ',')]
        state: Vec<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Show the state and partitions of a transactional id
    Describe {
        /// Transactional id
        #[arg(value_parser = super::ask::transactional_id)]
        id: String,
        #[command(flatten)]
        output: Output,
    },
    /// Show a partition's producers and their open transactions
    Producers {
        /// Partition to inspect
        #[arg(value_name = "TOPIC:PARTITION", value_parser = partition::parse)]
        partition: TopicPartition,
        #[command(flatten)]
        output: Output,
    },
    /// Abort the open transaction of a transactional id, or a hanging transaction in one partition
    Abort {
        /// Transactional id; its current producer is fenced
        #[arg(value_parser = super::ask::transactional_id, required_unless_present = "partition", conflicts_with_all = ["partition", "start_offset", "force"])]
        id: Option<String>,
        /// Partition of the hanging transaction
        #[arg(short = 'p', long, value_name = "TOPIC:PARTITION", value_parser = partition::parse, requires = "start_offset")]
        partition: Option<TopicPartition>,
        /// First offset of the hanging transaction, as shown by `klamm transaction producers`
        #[arg(long, value_name = "OFFSET", requires = "partition", value_parser = clap::value_parser!(i64).range(0..))]
        start_offset: Option<i64>,
        /// Do not check that the transaction hangs. If it does not, its other partitions may still
        /// commit
        #[arg(long, requires = "partition")]
        force: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}

impl Transaction {
    pub(super) fn run(self) -> Result<()> {
        let mut admin = self.bootstrap.admin()?;
        run(async move {
            match self.action {
                Action::List { state, output } => list(&mut admin, state, output).await,
                Action::Describe { id, output } => describe(&mut admin, &id, output).await,
                Action::Producers { partition, output } => {
                    partition::describe(&mut admin, &partition, output).await
                }
                Action::Abort { id: Some(id), confirm, .. } => {
                    fence(&mut admin, &id, confirm).await
                }
                Action::Abort { id: None, partition, start_offset, force, confirm } => {
                    let (partition, start) = partition
                        .zip(start_offset)
                        .expect("the parser requires both without an id");
                    partition::abort(&mut admin, &partition, Offset(start), force, confirm).await
                }
            }
        })
    }
}

/// The transactions that match the request, each with its coordinator, and an error for each broker
/// that did not list its own.
async fn find(
    admin: &mut Admin,
    request: ListTransactionsRequest,
) -> Result<(Vec<(Address, list_transactions::TransactionState)>, Vec<String>)> {
    let (mut found, mut problems) = (Vec::new(), Vec::new());
    for at in admin.metadata(Some(&[])).await?.brokers.iter().map(ask::address) {
        match transactions_at(admin, &at, request.clone()).await {
            Ok(response) if !response.unknown_state_filters.is_empty() => {
                let known =
                    "Empty, Ongoing, PrepareCommit, PrepareAbort, CompleteCommit or CompleteAbort";
                bail!(
                    "`--state {}`: expected {known}",
                    printable(&response.unknown_state_filters[0])
                );
            }
            Ok(response) => found
                .extend(response.transaction_states.into_iter().map(|state| (at.clone(), state))),
            Err(why) => problems.push(format!("{at}: cannot list transactions: {why:#}")),
        }
    }
    Ok((found, problems))
}

/// A long list may take its time, once the broker has responded at all.
async fn transactions_at(
    admin: &mut Admin,
    at: &Address,
    request: ListTransactionsRequest,
) -> Result<ListTransactionsResponse> {
    briefly(super::program::Program::at(admin, at)).await?;
    let response = admin.call_at(at, request, 0).await?;
    accept("refused", response.error_code, None).map(|()| response)
}

async fn list(admin: &mut Admin, state_filters: Vec<String>, output: Output) -> Result<()> {
    let (mut found, problems) =
        find(admin, ListTransactionsRequest { state_filters, ..Default::default() }).await?;
    found.shared_sort_by(|a, b| a.1.transactional_id.cmp(&b.1.transactional_id));
    let rows = found.into_iter().map(|(at, it)| {
        [
            it.transactional_id.into(),
            it.transaction_state.into(),
            it.producer_id.0.into(),
            at.to_string().into(),
        ]
    });
    let table = Table::new(["TRANSACTIONAL ID", "STATE", "PRODUCER ID", "COORDINATOR"], rows);
    if problems.is_empty() || !table.is_empty() {
        output.list(&table, "no transactions found");
    }
    fail_if_any(&problems)
}

async fn state(admin: &mut Admin, coordinator: &Address, id: &str) -> Result<TransactionState> {
    let request = DescribeTransactionsRequest { transactional_ids: vec![id.to_owned()] };
    let response = admin.call_at(coordinator, request, 0).await?;
    let name = printable(id);
    let state = response
        .transaction_states
        .into_iter()
        .next()
        .with_context(|| format!("the broker's response does not include `{name}`"))?;
    accept(&format!("`{name}`"), state.error_code, None)?;
    Ok(state)
}

/// The partitions of the open transaction.
fn partitions(state: &TransactionState) -> impl Iterator<Item = TopicPartition> {
    state.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|partition| TopicPartition::new(topic.topic.as_str(), partition.0))
    })
}

async fn describe(admin: &mut Admin, id: &str, output: Output) -> Result<()> {
    let at = admin.transaction_coordinator(id).await?;
    let state = state(admin, &at, id).await?;
    let parts = partitions(&state)
        .map(|part| format!("{}:{}", part.topic, part.partition))
        .collect::<Vec<_>>();
    if output.json {
        let started = Some(state.transaction_start_time_ms.0).filter(|ms| *ms >= 0);
        let object = serde_json::json!({
            "transactional_id": id, "state": state.transaction_state, "coordinator": at.to_string(), "producer_id": state.producer_id.0,
            "producer_epoch": state.producer_epoch.0, "timeout_ms": state.transaction_timeout_ms, "started_ms": started, "partitions": parts,
        });
        outln!("{object}");
        return Ok(());
    }
    let rows = [
        ("transactional id", printable(id)),
        ("state", state.transaction_state),
        ("coordinator", at.to_string()),
        ("producer id", state.producer_id.0.to_string()),
        ("producer epoch", state.producer_epoch.0.to_string()),
        ("timeout", format!("{} ms", state.transaction_timeout_ms)),
        ("started", time::format(state.transaction_start_time_ms)),
        ("partitions", if parts.is_empty() { "-".to_owned() } else { parts.join(" ") }),
    ];
    columns(&rows.map(|(name, value)| vec![name.to_owned(), value]));
    Ok(())
}

/// Starts a producer with this id, as `kafka-transactions forceTerminateTransaction` does.
async fn fence(admin: &mut Admin, id: &str, confirm: Confirm) -> Result<()> {
    // A producer would create an id that does not exist.
    let at = admin.transaction_coordinator(id).await?;
    let before = state(admin, &at, id).await?;
    let (name, count) = (printable(id), partitions(&before).count());
    if !confirm.approve(&[format!(
        "`{name}`: this fences its producer, and aborts its open records in {count} partition(s)"
    )])? {
        return Ok(());
    }
    let mut config =
        Config::new(producer::Config::new(Common::new(admin.bootstrap().to_vec())), id);
    config.transaction_timeout =
        Duration::from_millis(before.transaction_timeout_ms.unsigned_abs().into());
    let mut client = Client::with_connector(
        TransactionalProducer::new(config, seed()),
        Clock::new(),
        "klamm-transaction",
        admin.connector().clone(),
    );
    if let Event::Failed(code) = client.event().await {
        return Err(refusal(&format!("cannot fence the producer of `{name}`"), code, None));
    }
    let outcome = match before.transaction_state.as_str() {
        "Ongoing" => "its transaction is aborted, unless it committed at the same moment",
        "PrepareCommit" => "its transaction was already committing, and is committed",
        "PrepareAbort" | "PrepareEpochFence" => "its transaction is aborted",
        _ => "it had no open transaction",
    };
    outln!("fenced the producer of `{name}`; {outcome}");
    Ok(())
}
