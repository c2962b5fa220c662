//! Shared by the commands that connect to a cluster: the bootstrap option, error formatting and tables.

use super::Failure;
use clap::Args;
use klamm::client::admin::Admin;
use klamm_core::client::TopicPartition;
use klamm_core::client::io::Address;
use klamm_core::error::ErrorCode;
use klamm_core::wire::api::metadata::MetadataResponse;
use std::future::Future;

#[derive(Debug, Args)]
pub(super) struct Bootstrap {
    /// Bootstrap brokers: host:port,...
    #[arg(short = 'b', long = "bootstrap", value_name = "BROKERS", default_value = "127.0.0.1:9092")]
    brokers: String,
}

impl Bootstrap {
    pub(super) fn addresses(&self) -> Result<Vec<Address>, Failure> {
        let parse = |part: &str| {
            let (host, port) = part.rsplit_once(':').unwrap_or((part, "9092"));
            let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
            let port = port.parse().map_err(|_| vec![format!("`-b {part}`: expected HOST:PORT, such as localhost:9092")])?;
            Ok(Address { host, port })
        };
        self.brokers.split(',').map(str::trim).filter(|part| !part.is_empty()).map(parse).collect()
    }

    pub(super) fn admin(&self) -> Result<Admin, Failure> {
        Ok(Admin::new(self.addresses()?))
    }
}

/// Parses a group id, which may be empty. The protocol limits the length of a string.
pub(super) fn group_id(text: &str) -> Result<String, &'static str> {
    i16::try_from(text.len()).map(|_| text.to_owned()).map_err(|_| "an id has at most 32,767 bytes")
}

/// Parses a transactional id.
pub(super) fn transactional_id(text: &str) -> Result<String, &'static str> {
    if text.is_empty() { Err("a transactional id cannot be empty") } else { group_id(text) }
}

/// Runs `work` on this thread, and its connections on another: work that never pauses must not hold them up.
pub(super) fn run(work: impl Future<Output = Result<(), String>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|e| vec![format!("cannot start a thread: {e}")])?;
    runtime.block_on(work).map_err(|e| vec![e])
}

/// What a broker refused, in its own words where it gave some, and what may be done about it.
pub(super) fn refusal(what: &str, code: ErrorCode, message: Option<&str>) -> String {
    let words = message.filter(|words| !words.is_empty()).unwrap_or_else(|| code.message());
    let remedy = match code {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => "; run `klamm topic list` to see the existing topics",
        ErrorCode::TOPIC_ALREADY_EXISTS => "; inspect it with `klamm topic describe`, or add partitions with `klamm topic grow`",
        ErrorCode::INVALID_REPLICATION_FACTOR => "; `-R` must not exceed the number of brokers",
        ErrorCode::GROUP_ID_NOT_FOUND => "; run `klamm group list` to see the existing groups",
        ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::GROUP_AUTHORIZATION_FAILED | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => {
            "; ask the cluster administrator for permission"
        }
        ErrorCode::TRANSACTIONAL_ID_NOT_FOUND => "; run `klamm transaction list` to see the existing transactional ids",
        ErrorCode::INVALID_TRANSACTION_TIMEOUT => "; lower `--transaction-timeout`",
        ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::INVALID_TXN_STATE => {
            "; either the transaction timed out, or another producer started with the same transactional id"
        }
        ErrorCode::KAFKA_STORAGE_ERROR => "; check the broker's log for disk errors",
        code if code.is_retriable() => "; try again in a moment",
        ErrorCode::NON_EMPTY_GROUP | ErrorCode::UNKNOWN_MEMBER_ID => "; stop the group's consumers first",
        _ => "",
    };
    format!("{what}: {words} ({}){remedy}", code.name())
}

/// `Err` with the refusal unless `code` is none.
pub(super) fn accept(what: &str, code: ErrorCode, message: Option<&str>) -> Result<(), String> {
    if code.is_none() { Ok(()) } else { Err(refusal(what, code, message)) }
}

/// A name that a client chose, with its control characters escaped.
pub(super) fn printable(name: &str) -> String {
    name.chars().map(|c| if c.is_control() { c.escape_debug().to_string() } else { c.to_string() }).collect()
}

/// The address of a partition's leader.
pub(super) fn leader(metadata: &MetadataResponse, part: &TopicPartition) -> Result<Address, String> {
    let topic = metadata.topics.iter().find(|topic| topic.name.as_deref() == Some(&part.topic));
    let partition = topic.and_then(|topic| topic.partitions.iter().find(|p| p.partition_index == part.partition));
    let leader = partition.and_then(|p| metadata.brokers.iter().find(|broker| broker.node_id == p.leader_id));
    let Some(leader) = leader else {
        return Err(format!("{part} has no leader or does not exist; check with `klamm topic describe {}`", part.topic));
    };
    Ok(Address { host: leader.host.clone(), port: u16::try_from(leader.port).unwrap_or(0) })
}

/// Prints rows in columns; the first row is the heading.
pub(super) fn table(rows: &[Vec<String>]) {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0);
    let widths = (0..columns).map(width).collect::<Vec<_>>();
    for row in rows {
        let line = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect::<Vec<_>>().join("  ");
        println!("{}", line.trim_end());
    }
}
