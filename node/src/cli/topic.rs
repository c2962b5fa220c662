//! `klamm topic`: create, list, describe, grow, trim, delete, configure.

mod trim;

use super::ask::{Bootstrap, accept, briefly, run};
use super::configs::{self, TOPIC, pair};
use super::configure::Target;
use super::confirm::{Confirm, records};
use super::offsets::{self, Offsets};
use super::output::{Output, Table, ids, outln, printable};
use crate::brokers::Connected;
use crate::cli::failure::fail_if_any;
use anyhow::{Result, anyhow, bail};
use clap::{Args, Subcommand};
use klamm_client::admin::log_dirs::LogDirs;
use klamm_config::remote::ENABLE;
use klamm_net::client::admin::Admin;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::wire::api::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use klamm_protocol::wire::api::metadata::MetadataResponsePartition;
use serde_json::{Value, json};

/// `ConfigSource` of a value that the topic itself has.
const DYNAMIC_TOPIC: i8 = 1;
/// Configs of Kafka 3.9 that a topic may still have, although brokers no longer describe them.
const REMOVED_KEYS: [&str; 3] = [
    "message.downconversion.enable",
    "message.format.version",
    "message.timestamp.difference.max.ms",
];
/// How long a broker may take to have it done everywhere.
const TIMEOUT_MS: i32 = 30_000;

/// Create, list, describe, grow, trim, delete and configure topics
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  klamm topic create words -P 6
  klamm topic create prices -P 3 -c cleanup.policy=compact -c retention.ms=86400000
  klamm topic list
  klamm topic describe words
  klamm topic grow words -P 12
  klamm topic configure words --set retention.ms=3600000 --dry-run
  klamm topic configure words --unset max.message.bytes
  klamm topic trim words --before 2026-11-23 --dry-run
  klamm topic delete words

A command that deletes records counts them first, and asks if it runs on a terminal.")]
pub(super) struct Topic {
    #[command(flatten)]
    bootstrap: Bootstrap,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create topics
    Create {
        /// Topic names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Succeed if a topic exists, and leave it as it is
        #[arg(long)]
        if_not_exists: bool,
        /// Number of partitions [default: the broker's num.partitions]
        #[arg(short = 'P', long, value_name = "COUNT", default_value_t = -1, hide_default_value = true, allow_negative_numbers = true)]
        partitions: i32,
        /// Replication factor [default: the broker's default.replication.factor]
        #[arg(short = 'R', long, alias = "replication-factor", value_name = "COUNT", default_value_t = -1, hide_default_value = true, allow_negative_numbers = true)]
        replicas: i16,
        /// Set a topic config; may be repeated
        #[arg(short = 'c', long = "config", value_name = "KEY=VALUE")]
        configs: Vec<String>,
    },
    /// List topics
    List {
        /// Include internal topics
        #[arg(long)]
        internal: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Show a topic's partitions and configuration
    Describe {
        /// Topic names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Show all configs, including defaults
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Increase a topic's partition count
    Grow {
        /// Topic name
        name: String,
        /// New total number of partitions
        #[arg(short = 'P', long, value_name = "COUNT")]
        partitions: i32,
        /// Allow an internal topic. Its groups or transactions then lose their state
        #[arg(long)]
        internal: bool,
    },
    /// Delete the oldest records of a topic
    #[command(visible_alias = "delete-records")]
    Trim(trim::Trim),
    /// Delete topics and all their records
    Delete {
        /// Topic names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Allow internal topics, which hold the state of all groups and transactions
        #[arg(long)]
        internal: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Change a topic's configuration
    Configure {
        /// Topic name
        name: String,
        /// Set a topic config
        #[arg(long, value_name = "KEY=VALUE")]
        set: Vec<String>,
        /// Remove a topic config, reverting to the broker's default
        #[arg(long, value_name = "KEY")]
        unset: Vec<String>,
        /// Also remove keys that this release does not know
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}

impl Topic {
    pub(super) fn run(self) -> Result<()> {
        let mut admin = self.bootstrap.admin()?;
        run(async move {
            match self.action {
                Action::Create { names, if_not_exists, partitions, replicas, configs } => {
                    create(&mut admin, names, (partitions, replicas), &configs, if_not_exists).await
                }
                Action::List { internal, output } => list(&mut admin, internal, output).await,
                Action::Describe { names, all, output } => {
                    describe(&mut admin, &names, all, output).await
                }
                Action::Trim(trim) => trim.run(&mut admin).await,
                Action::Grow { name, partitions, internal } => {
                    grow(&mut admin, name, partitions, internal).await
                }
                Action::Delete { names, internal, confirm } => {
                    delete(&mut admin, names, internal, confirm).await
                }
                Action::Configure { name, set, unset, force, confirm } => {
                    configure(&mut admin, &name, (&set, &unset), force, confirm).await
                }
            }
        })
    }
}

async fn create(
    admin: &mut Admin,
    names: Vec<String>,
    (num_partitions, replication_factor): (i32, i16),
    configs: &[String],
    may_exist: bool,
) -> Result<()> {
    let configs = configs.iter().map(|text| {
        pair(text).map(|(name, value)| CreatableTopicConfig { name, value: Some(value) })
    });
    let configs: Vec<_> = configs.collect::<Result<_, _>>()?;
    let topic = |name| CreatableTopic {
        name,
        num_partitions,
        replication_factor,
        configs: configs.clone(),
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest {
        topics: names.into_iter().map(topic).collect(),
        timeout_ms: TIMEOUT_MS,
        validate_only: false,
    };
    let response = admin.call(request, 7).await?;
    let mut refused = Vec::new();
    for topic in response.topics {
        match accept(
            &format!("cannot create `{}`", topic.name),
            topic.error_code,
            topic.error_message.as_deref(),
        ) {
            Ok(()) => {
                outln!(
                    "created {} with {} partition(s), {} replica(s) each",
                    topic.name,
                    topic.num_partitions,
                    topic.replication_factor
                )
            }
            Err(_) if may_exist && topic.error_code == ErrorCode::TOPIC_ALREADY_EXISTS => {
                outln!("{} exists, and is unchanged", topic.name)
            }
            Err(why) => refused.push(format!("{why:#}")),
        }
    }
    fail_if_any(&refused)
}

async fn list(admin: &mut Admin, internal: bool, output: Output) -> Result<()> {
    let mut topics = admin.metadata(None).await?.topics;
    topics.shared_sort_by(|a, b| a.name.cmp(&b.name));
    let rows = topics.iter().filter(|topic| internal || !topic.is_internal).map(|topic| {
        [
            json!(topic.name),
            json!(topic.partitions.len()),
            json!(topic.partitions.first().map_or(0, |p| p.replica_nodes.len())),
        ]
    });
    output.list(
        &Table::new(["TOPIC", "PARTITIONS", "REPLICAS"], rows),
        "no topics yet; create one with `klamm topic create NAME`",
    );
    Ok(())
}

async fn describe(admin: &mut Admin, names: &[String], all: bool, output: Output) -> Result<()> {
    let metadata = admin.metadata(Some(names)).await?;
    let all_partitions = metadata.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|it| (topic.name.as_deref().unwrap_or_default(), it))
    });
    let parts: Vec<_> = all_partitions
        .clone()
        .map(|(name, it)| TopicPartition::new(name, it.partition_index.0))
        .collect();
    let (starts, ends) = offsets::known_bounds(admin, &parts).await?;
    let mut dirs = LogDirs::default();
    let has_responded = |id| {
        all_partitions
            .clone()
            .zip(&parts)
            .any(|((_, partition), part)| partition.leader_id == id && ends.contains_key(part))
    };
    for broker in metadata.brokers.iter().filter(|broker| has_responded(broker.node_id)) {
        // Sizes need a permission on the cluster, which a topic's owner may not have.
        drop(briefly(dirs.add(&mut Connected(admin), &metadata, broker)).await);
    }
    let mut objects = Vec::new();
    for mut topic in metadata.topics.clone() {
        let name = topic.name.unwrap_or_default();
        accept(&format!("`{name}`"), topic.error_code, None)?;
        topic.partitions.shared_sort_by_key(|p| p.partition_index);
        let mut table = partitions_table(&name, &topic.partitions, &starts, &ends, &dirs, output);
        let settings = configs::describe(admin, None, TOPIC, &name).await;
        if settings.as_ref().is_ok_and(|settings| configs::value(settings, ENABLE) == Some("true"))
        {
            table.append_columns(tiers(&name, &topic.partitions, &dirs));
        }
        let id = (topic.topic_id != Uuid::ZERO).then(|| topic.topic_id.to_string());
        if !output.json {
            outln!(
                "{name}: {} partition(s){}",
                topic.partitions.len(),
                id.as_ref().map(|id| format!(", id {id}")).unwrap_or_default()
            );
            table.print();
        }
        let mut settings = settings?;
        settings.retain(|s| all || s.config_source == DYNAMIC_TOPIC);
        if output.json {
            let settings: Value = settings.into_iter().map(|s| (s.name, s.value)).collect();
            let partitions = table.to_json();
            objects.push(
                json!({ "topic": name, "id": id, "partitions": partitions, "configs": settings }),
            );
        } else if !settings.is_empty() {
            outln!("settings:");
            for s in &settings {
                outln!("  {}={}", s.name, printable(s.value.as_deref().unwrap_or("")));
            }
        }
    }
    if output.json {
        outln!("{}", Value::Array(objects));
    }
    Ok(())
}

fn partitions_table(
    name: &str,
    partitions: &[MetadataResponsePartition],
    starts: &Offsets,
    ends: &Offsets,
    dirs: &LogDirs,
    output: Output,
) -> Table {
    let rows = partitions.iter().map(|p| {
        let part = TopicPartition::new(name, p.partition_index.0);
        let error = if output.json { Value::Null } else { json!(p.error_code.name()) };
        [
            json!(p.partition_index.0),
            if p.error_code.is_none() { json!(p.leader_id.0) } else { error },
            ids(&p.replica_nodes),
            ids(&p.isr_nodes),
            json!(starts.get(&part).map(|it| it.0)),
            json!(ends.get(&part).map(|it| it.0)),
            json!(dirs.sizes.get(&part)),
        ]
    });

    Table::new(["PARTITION", "LEADER", "REPLICAS", "ISR", "START", "END", "BYTES"], rows)
}

/// What the leaders of a tiered topic report.
fn tiers(name: &str, partitions: &[MetadataResponsePartition], dirs: &LogDirs) -> Table {
    let rows = partitions.iter().map(|p| {
        let tiers = dirs.tiers.get(&(TopicPartition::new(name, p.partition_index.0), p.leader_id));
        let numbers =
            tiers.map_or([-1; 3], |it| [it.local_start.0, it.uploaded_to.0, it.remote_bytes]);
        numbers.map(|number| json!((number >= 0).then_some(number)))
    });
    Table::new(["LOCAL START", "UPLOADED TO", "REMOTE BYTES"], rows)
}

/// Apache Kafka would carry out the request.
async fn refuse_internal(admin: &mut Admin, names: &[String], verb: &str) -> Result<()> {
    let topics = admin.metadata(Some(names)).await?.topics;
    let Some(name) =
        topics.into_iter().filter(|topic| topic.is_internal).find_map(|topic| topic.name)
    else {
        return Ok(());
    };
    Err(anyhow!(
        "cannot {verb} `{name}`: it is an internal topic, and groups or transactions would lose \
         their state; --internal allows it"
    ))
}

async fn grow(admin: &mut Admin, name: String, count: i32, allows_internal: bool) -> Result<()> {
    if !allows_internal {
        refuse_internal(admin, std::slice::from_ref(&name), "grow").await?;
    }
    let topic = CreatePartitionsTopic { name, count, assignments: None };
    let request = CreatePartitionsRequest {
        topics: vec![topic],
        timeout_ms: TIMEOUT_MS,
        validate_only: false,
    };
    let response = admin.call(request, 3).await?;
    for result in response.results {
        accept(
            &format!("cannot add partitions to `{}`", result.name),
            result.error_code,
            result.error_message.as_deref(),
        )?;
        outln!("{} has {count} partitions", result.name);
    }
    Ok(())
}

/// What the deletion of a topic destroys. Fails if there is no such topic.
async fn contents(admin: &mut Admin, name: &str) -> Result<String> {
    let parts = offsets::partitions(admin, name).await?;
    let (starts, ends) = offsets::known_bounds(admin, &parts).await?;
    let count = (starts.len() == parts.len() && ends.len() == parts.len())
        .then_some(offsets::distance(&starts, &ends));
    Ok(format!("{name}: this deletes {} in {} partition(s)", records(count), parts.len()))
}

async fn delete(
    admin: &mut Admin,
    names: Vec<String>,
    allows_internal: bool,
    confirm: Confirm,
) -> Result<()> {
    if !allows_internal {
        refuse_internal(admin, &names, "delete").await?;
    }
    let mut losses = Vec::new();
    for name in &names {
        match contents(admin, name).await {
            Ok(loss) => losses.push(loss),
            Err(why) if confirm.dry_run => return Err(why),
            // This broker may not know a new topic yet.
            Err(why) => losses.push(format!("{name}: cannot count its records: {why:#}")),
        }
    }
    if !confirm.approve(&losses)? {
        return Ok(());
    }
    let topics = names
        .iter()
        .map(|name| DeleteTopicState { name: Some(name.clone()), topic_id: Uuid::ZERO })
        .collect();
    // Each version reads one of the two lists.
    let request = DeleteTopicsRequest { topics, topic_names: names, timeout_ms: TIMEOUT_MS };
    let response = admin.call(request, 6).await?;
    let mut refused = Vec::new();
    for result in response.responses {
        let name = result.name.unwrap_or_default();
        match accept(
            &format!("cannot delete `{name}`"),
            result.error_code,
            result.error_message.as_deref(),
        ) {
            Ok(()) => outln!("deleted {name}"),
            Err(why) => refused.push(format!("{why:#}")),
        }
    }
    fail_if_any(&refused)
}

async fn configure(
    admin: &mut Admin,
    name: &str,
    (set, unset): (&[String], &[String]),
    force: bool,
    confirm: Confirm,
) -> Result<()> {
    if set.is_empty() && unset.is_empty() {
        bail!(
            "nothing to change; use `--set KEY=VALUE` or `--unset KEY` (`klamm topic describe \
             {name} --all` lists the keys)"
        );
    }
    let changes = configs::changes(set, unset)?;
    // The broker checks the keys that are set.
    let is_known =
        |key: &str| force || klamm_config::topic::key(key).is_some() || REMOVED_KEYS.contains(&key);
    configs::check_keys(admin, None, (TOPIC, name), &changes[set.len()..], is_known).await?;
    Target { kind: TOPIC, name, at: None }.configure(admin, &changes, confirm).await
}
