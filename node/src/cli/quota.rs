//! `klamm quota`: manage client quotas.

use super::ask::{Bootstrap, accept, ask_any, name, run};
use super::output::{Output, Table, outln, printable};
use anyhow::{Context as _, Result, bail};
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use klamm_metadata::security::quota::{
    CLIENT_ID, CONNECTION_CREATION_RATE, CONSUMER_BYTE_RATE, CONTROLLER_MUTATION_RATE, IP,
    PRODUCER_BYTE_RATE, REQUEST_PERCENTAGE, USER,
};
use klamm_net::client::admin::Admin;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::wire::api::alter_client_quotas::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use klamm_protocol::wire::api::describe_client_quotas::{self, DescribeClientQuotasRequest};
use klamm_protocol::wire::value::Float64;
use std::net::IpAddr;

const KEYS: [&str; 5] = [
    PRODUCER_BYTE_RATE,
    CONSUMER_BYTE_RATE,
    REQUEST_PERCENTAGE,
    CONTROLLER_MUTATION_RATE,
    CONNECTION_CREATION_RATE,
];

/// Set, list and delete client quotas
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm quota set --user alice producer_byte_rate=10000000 consumer_byte_rate=20000000
  klamm quota set --default-user request_percentage=20
  klamm quota set --user alice --client-id loader controller_mutation_rate=5
  klamm quota set --default-ip connection_creation_rate=50
  klamm quota list
  klamm quota delete --user alice producer_byte_rate

Rates are per second and per broker. The most specific quota applies, and the user is more \
                        significant than the client id.")]
pub(super) struct Quota {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Set quotas
    Set {
        #[command(flatten)]
        entity: Entity,
        /// Quotas to set
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = quota)]
        quotas: Vec<(String, f64)>,
    },
    /// List all quotas
    List {
        #[command(flatten)]
        output: Output,
    },
    /// Delete quotas
    Delete {
        #[command(flatten)]
        entity: Entity,
        /// Quotas to delete [default: all of the entity's]
        #[arg(value_name = "KEY", value_parser = PossibleValuesParser::new(KEYS))]
        keys: Vec<String>,
    },
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct Entity {
    /// A user
    #[arg(long, value_name = "NAME", value_parser = super::ask::user, conflicts_with = "default_user")]
    user: Option<String>,
    /// Each user that has no quota of its own
    #[arg(long)]
    default_user: bool,
    /// A client id
    #[arg(long, value_name = "ID", value_parser = name, conflicts_with = "default_client_id")]
    client_id: Option<String>,
    /// Each client id that has no quota of its own
    #[arg(long)]
    default_client_id: bool,
    /// An IP address
    #[arg(long, value_name = "ADDRESS", conflicts_with = "default_ip")]
    ip: Option<IpAddr>,
    /// Each IP address that has no quota of its own
    #[arg(long)]
    default_ip: bool,
}

impl Entity {
    /// Sorted by type.
    fn parts(self) -> Vec<EntityData> {
        let ip = self.ip.map(|ip| ip.to_string());
        let parts = [
            (CLIENT_ID, self.client_id, self.default_client_id),
            (IP, ip, self.default_ip),
            (USER, self.user, self.default_user),
        ];
        let named = parts.into_iter().filter(|(_, name, is_default)| name.is_some() || *is_default);
        named
            .map(|(kind, entity_name, _)| EntityData { entity_type: kind.to_owned(), entity_name })
            .collect()
    }
}

fn quota(text: &str) -> Result<(String, f64)> {
    let (key, value) = text
        .split_once('=')
        .filter(|(key, _)| KEYS.contains(key))
        .with_context(|| format!("the keys are {}", KEYS.join(", ")))?;
    Ok((
        key.to_owned(),
        value
            .parse()
            .ok()
            .filter(|value: &f64| value.is_finite())
            .context("expected a number, without a unit")?,
    ))
}

impl Quota {
    pub(super) fn run(self) -> Result<()> {
        let mut admin = self.bootstrap.admin()?;
        run(async move {
            match self.action {
                Action::Set { entity, quotas } => {
                    let ops = quotas.into_iter().map(|(key, value)| OpData {
                        key,
                        value: Float64::new(value),
                        remove: false,
                    });
                    alter(&mut admin, entity.parts(), ops.collect()).await
                }
                Action::List { output } => list(&mut admin, output).await,
                Action::Delete { entity, keys } => delete(&mut admin, entity.parts(), &keys).await,
            }
        })
    }
}

fn describe_entity(parts: &[EntityData]) -> String {
    let part = |part: &EntityData| {
        format!(
            "{}={}",
            printable(&part.entity_type),
            printable(part.entity_name.as_deref().unwrap_or("<default>"))
        )
    };
    parts.iter().rev().map(part).collect::<Vec<_>>().join(" ")
}

async fn alter(admin: &mut Admin, entity: Vec<EntityData>, ops: Vec<OpData>) -> Result<()> {
    let (who, entries) = (describe_entity(&entity), vec![EntryData { entity, ops: ops.clone() }]);
    let response =
        ask_any(admin, AlterClientQuotasRequest { entries, validate_only: false }).await?;
    let what = format!("cannot change the quotas of {who}");
    response
        .entries
        .iter()
        .try_for_each(|entry| accept(&what, entry.error_code, entry.error_message.as_deref()))?;
    for OpData { key, value, remove } in ops {
        if remove {
            outln!("deleted {key} of {who}")
        } else {
            outln!("set {key}={} for {who}", value.get())
        }
    }
    Ok(())
}

/// All quotas, with the parts of each entity sorted by type.
async fn describe(admin: &mut Admin) -> Result<Vec<describe_client_quotas::EntryData>> {
    let response = ask_any(admin, DescribeClientQuotasRequest::default()).await?;
    accept("cannot list quotas", response.error_code, response.error_message.as_deref())?;
    let mut entries = response.entries.unwrap_or_default();
    entries
        .iter_mut()
        .for_each(|entry| entry.entity.shared_sort_by(|a, b| a.entity_type.cmp(&b.entity_type)));
    Ok(entries)
}

async fn delete(admin: &mut Admin, entity: Vec<EntityData>, keys: &[String]) -> Result<()> {
    let set = describe(admin)
        .await?
        .into_iter()
        .filter(|entry| entry.entity == entity)
        .flat_map(|entry| entry.values);
    let deleted = set.filter(|quota| keys.is_empty() || keys.contains(&quota.key));
    let ops: Vec<_> =
        deleted.map(|quota| OpData { key: quota.key, value: quota.value, remove: true }).collect();
    if ops.is_empty() {
        bail!(
            "{} has no such quota; run `klamm quota list` to see the quotas",
            describe_entity(&entity)
        );
    }
    alter(admin, entity, ops).await
}

async fn list(admin: &mut Admin, output: Output) -> Result<()> {
    let mut quotas = Vec::new();
    for entry in describe(admin).await? {
        quotas.extend(
            entry
                .values
                .iter()
                .map(|it| (describe_entity(&entry.entity), it.key.clone(), it.value.get())),
        );
    }
    quotas.shared_sort_by(|a, b| (&a.0, &a.1).cmp(&(&b.0, &b.1)));
    // A whole number is shown without `.0`.
    let rows = quotas.into_iter().map(|(entity, key, value)| {
        [entity.into(), key.into(), value.to_string().parse().unwrap_or_default()]
    });
    output.list(
        &Table::new(["ENTITY", "QUOTA", "VALUE"], rows),
        "no quotas; set one with `klamm quota set`",
    );
    Ok(())
}
