//! Shared by the commands that connect to a cluster: the connection options, argument parsers and
//! error formatting.

use super::output::printable;
use crate::brokers::Connected;
use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use klamm_client::admin::Console;
pub(super) use klamm_client::admin::address;
use klamm_net::client::Connector;
use klamm_net::client::admin::{Admin, NoResponse};
use klamm_net::config::client;
use klamm_net::config::given::Given;
use klamm_protocol::Call;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::metadata::MetadataResponse;
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::ffi::OsString;
use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

/// How long a command that can show partial results waits for each broker.
const PARTIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command waits for a broker to accept a connection, or for a topic to appear.
pub(super) const REACH_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, Args)]
pub(super) struct Bootstrap {
    /// Bootstrap brokers: host:port,... [default: bootstrap.servers in the -F file,
    /// $KLAMM_BOOTSTRAP, or 127.0.0.1:9092]
    #[arg(
        short = 'b',
        long = "bootstrap",
        alias = "bootstrap-server",
        value_name = "BROKERS",
        global = true
    )]
    brokers: Option<String>,
    /// File with TLS and SASL settings: a Kafka client.properties, or a kcat configuration
    /// [default: $KLAMM_COMMAND_CONFIG]
    #[arg(short = 'F', long, value_name = "FILE", global = true)]
    command_config: Option<PathBuf>,
}

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

impl Bootstrap {
    /// Whether the command line has one of the options.
    pub(super) fn is_given(&self) -> bool {
        self.brokers.is_some() || self.command_config.is_some()
    }

    fn file(&self) -> Option<PathBuf> {
        self.command_config.clone().or_else(|| variable("KLAMM_COMMAND_CONFIG").map(PathBuf::from))
    }

    /// The properties in the file. Warns about each key in `unused`, which has the option to use
    /// instead. [`Self::admin`] reports errors.
    pub(super) fn properties(&self, unused: &[(&str, &str)]) -> Given {
        let readings =
            self.file().and_then(|file| client::readings(&file).ok()).unwrap_or_default();
        let given = readings.into_iter().find_map(Result::ok).unwrap_or_default();
        for (key, instead) in unused.iter().filter(|(key, _)| given.get(key).is_some()) {
            eprintln!("klamm: warning: ignoring `{key}` in the client's file; use {instead}");
        }
        given
    }

    pub(super) fn admin(&self) -> Result<Admin> {
        let file = self.file();
        let connector = file.as_deref().map(Connector::from_file).transpose();
        let connector = connector.map_err(anyhow::Error::msg)?.unwrap_or_default();
        let (of_file, of_variable) = (
            connector.bootstrap_servers(),
            variable("KLAMM_BOOTSTRAP").map(|it| it.to_string_lossy().into_owned()),
        );
        // What the command line names comes before the environment.
        let named = self.brokers.as_deref().or(of_file.filter(|_| self.command_config.is_some()));
        let brokers = named.or(of_variable.as_deref()).or(of_file).unwrap_or("127.0.0.1:9092");
        let parse = |part: &str| {
            let part = part.split_once("://").map_or(part, |(_, address)| address);
            let with_port = if part.contains(':') { part } else { &format!("{part}:9092") };
            with_port.parse::<Address>().with_context(|| {
                format!("bootstrap server `{part}` (`-b`, `bootstrap.servers` or $KLAMM_BOOTSTRAP)")
            })
        };
        let addresses: Vec<Address> = brokers
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
            .map(parse)
            .collect::<Result<_>>()?;
        if addresses.is_empty() {
            bail!(
                "the list of bootstrap servers is empty; expected HOST:PORT, such as localhost:9092"
            );
        }
        Ok(Admin::new(addresses).with_connector(connector).with_connect_timeout(REACH_TIMEOUT))
    }
}

/// Fails if no broker can be reached, or if a certificate or login is rejected. A producer or
/// consumer would retry that for minutes.
///
/// It waits briefly for a broker that is starting.
pub(super) async fn check_connection(admin: &mut Admin) -> Result<()> {
    let is_plaintext = admin.connector().is_plaintext();
    let may_pass = |why: &anyhow::Error| {
        is_plaintext || why.downcast_ref().is_some_and(NoResponse::has_unreachable_broker)
    };
    poll_until!(reach(), admin.metadata(Some(&[])).await, |it| !it.as_ref().is_err_and(may_pass))?;
    Ok(())
}

/// The wait for a broker that is starting, a new topic, or a coordinator that is loading.
pub(super) fn reach() -> Wait {
    Wait::every(Duration::from_millis(100)).for_at_most(REACH_TIMEOUT)
}

/// Runs a step that the command can do without.
pub(super) async fn briefly<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| Err(anyhow!("no response within {} s", PARTIAL_TIMEOUT.as_secs()));
    tokio::time::timeout(PARTIAL_TIMEOUT, step).await.unwrap_or_else(late)
}

/// A user name, with or without the `User:` of a principal.
pub(super) fn user(text: &str) -> Result<String, &'static str> {
    name(
        text.split_once(':')
            .filter(|(kind, _)| kind.eq_ignore_ascii_case("User"))
            .map_or(text, |(_, user)| user),
    )
}

/// Sends a request to any broker, in the newest version that both support.
pub(super) async fn ask_any<C: Call>(admin: &mut Admin, request: C) -> Result<C::Response> {
    admin.call(request, i16::MAX).await
}

/// Parses a group id, which may be empty. The protocol limits the length of a string.
pub(super) fn group_id(text: &str) -> Result<String, &'static str> {
    i16::try_from(text.len()).map(|_| text.to_owned()).map_err(|_| "an id has at most 32,767 bytes")
}

/// Parses the name of a user or a resource.
pub(super) fn name(text: &str) -> Result<String, &'static str> {
    if (1..=32_000).contains(&text.len()) {
        Ok(text.to_owned())
    } else {
        Err("expected a name of 1 to 32,000 bytes")
    }
}

/// Parses a transactional id.
pub(super) fn transactional_id(text: &str) -> Result<String, &'static str> {
    if text.is_empty() { Err("a transactional id cannot be empty") } else { group_id(text) }
}

/// Runs `work` on this thread, and its connections on another: work that never pauses must not hold
/// them up.
pub(super) fn run(work: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .context("cannot start a thread")?;
    runtime.block_on(work)
}

/// What a broker refused, in its own words where it gave some, and what may be done about it.
pub(super) fn refusal(what: &str, code: ErrorCode, message: Option<&str>) -> anyhow::Error {
    let text = message.filter(|text| !text.is_empty()).unwrap_or_else(|| code.message());
    let remedy = match code {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
            "; run `klamm topic list` to see the existing topics"
        }
        ErrorCode::TOPIC_ALREADY_EXISTS => {
            "; inspect it with `klamm topic describe`, or add partitions with `klamm topic grow`"
        }
        ErrorCode::INVALID_REPLICATION_FACTOR => {
            "; `-R` must not exceed the number of brokers that are not cordoned"
        }
        ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE => {
            "; its first replica is offline or not in sync, as `klamm topic describe` shows"
        }
        ErrorCode::GROUP_ID_NOT_FOUND => "; run `klamm group list` to see the existing groups",
        ErrorCode::TOPIC_AUTHORIZATION_FAILED
        | ErrorCode::GROUP_AUTHORIZATION_FAILED
        | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
        | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => {
            "; ask the cluster administrator for permission (`klamm acl add`)"
        }
        ErrorCode::SECURITY_DISABLED => "; set `authorizer.class.name` on all nodes",
        ErrorCode::TRANSACTIONAL_ID_NOT_FOUND => {
            "; run `klamm transaction list` to see the existing transactional ids"
        }
        ErrorCode::INVALID_TRANSACTION_TIMEOUT => "; lower `--transaction-timeout`",
        ErrorCode::PRODUCER_FENCED
        | ErrorCode::INVALID_PRODUCER_EPOCH
        | ErrorCode::INVALID_TXN_STATE => {
            "; either the transaction timed out, or another producer started with the same \
             transactional id"
        }
        ErrorCode::KAFKA_STORAGE_ERROR => "; check the broker's log for disk errors",
        code if code.is_retriable() => "; try again in a moment",
        ErrorCode::NON_EMPTY_GROUP | ErrorCode::UNKNOWN_MEMBER_ID => {
            "; stop the group's consumers first"
        }
        _ => "",
    };
    anyhow!("{}: {} ({}){remedy}", printable(what), printable(text), code.name())
}

/// `Err` with the refusal unless `code` is none.
pub(super) fn accept(what: &str, code: ErrorCode, message: Option<&str>) -> Result<()> {
    if code.is_none() { Ok(()) } else { Err(refusal(what, code, message)) }
}

/// The address of a partition's leader.
pub(super) fn leader(metadata: &MetadataResponse, part: &TopicPartition) -> Result<Address> {
    klamm_client::admin::leader(metadata, part).map_err(anyhow::Error::msg)
}

impl Console for Connected<'_> {
    fn refusal(what: &str, code: ErrorCode, message: Option<&str>) -> anyhow::Error {
        refusal(what, code, message)
    }

    fn warn(message: &str) {
        eprintln!("klamm: warning: {message}");
    }

    fn format_time(time: Timestamp) -> String {
        super::time::format(time)
    }
}
