//! `klamm topic`: create, list, describe, grow, trim, delete, configure.

use super::Failure;
use super::ask::{Bootstrap, accept, briefly, leader, run};
use super::configs::{self, TOPIC, pair};
use super::log_dirs::LogDirs;
use super::offsets;
use super::output::{Output, Table, ids, outln, printable};
use crate::client::admin::{Admin, unexpected_response};
use clap::{Args, Subcommand};
use klamm_core::client::TopicPartition;
use klamm_core::collections::SharedSort as _;
use klamm_core::error::ErrorCode;
use klamm_core::id::Uuid;
use klamm_core::protocol::{Request, Response};
use klamm_core::wire::api::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_core::wire::api::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use klamm_core::wire::api::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use klamm_core::wire::api::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use serde_json::{Value, json};

/// `ConfigSource` of a value that the topic itself has.
const DYNAMIC_TOPIC: i8 = 1;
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
  klamm topic configure words --set retention.ms=3600000 --unset cleanup.policy
  klamm topic trim words --before 2026-11-23 --dry-run
  klamm topic delete words")]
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
    },
    /// Delete the oldest records of a topic
    #[command(visible_alias = "delete-records")]
    Trim {
        /// Topic, or a single partition as TOPIC:PARTITION
        #[arg(value_name = "TOPIC")]
        place: String,
        /// Delete the records before this position: an offset, a time such as 2026-11-23T08:00:00Z, -7d, or latest
        #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
        before: String,
        /// Show the new log start offsets without deleting anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete topics and all their records
    Delete {
        /// Topic names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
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
    },
}

impl Topic {
    pub(super) fn run(self) -> Result<(), Failure> {
        let mut admin = self.bootstrap.admin()?;
        run(async move {
            match self.action {
                Action::Create { names, if_not_exists, partitions, replicas, configs } => {
                    create(&mut admin, names, (partitions, replicas), &configs, if_not_exists).await
                }
                Action::List { internal, output } => list(&mut admin, internal, output).await,
                Action::Describe { names, all, output } => describe(&mut admin, &names, all, output).await,
                Action::Trim { place, before, dry_run } => trim(&mut admin, &place, &before, dry_run).await,
                Action::Grow { name, partitions } => grow(&mut admin, name, partitions).await,
                Action::Delete { names } => delete(&mut admin, names).await,
                Action::Configure { name, set, unset } => configure(&mut admin, name, &set, unset).await,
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
) -> Result<(), String> {
    let configs = configs.iter().map(|text| pair(text).map(|(name, value)| CreatableTopicConfig { name, value: Some(value) }));
    let configs: Vec<_> = configs.collect::<Result<_, _>>()?;
    let topic = |name| CreatableTopic { name, num_partitions, replication_factor, configs: configs.clone(), ..CreatableTopic::default() };
    let request = CreateTopicsRequest { topics: names.into_iter().map(topic).collect(), timeout_ms: TIMEOUT_MS, validate_only: false };
    let response = admin.send(Request::CreateTopics(request), 7).await?;
    let Response::CreateTopics(response) = response else { return Err(unexpected_response(&response)) };
    let mut refused = Vec::new();
    for topic in response.topics {
        match accept(&format!("cannot create `{}`", topic.name), topic.error_code, topic.error_message.as_deref()) {
            Ok(()) => {
                outln!("created {} with {} partition(s), {} replica(s) each", topic.name, topic.num_partitions, topic.replication_factor)
            }
            Err(_) if may_exist && topic.error_code == ErrorCode::TOPIC_ALREADY_EXISTS => outln!("{} exists, and is unchanged", topic.name),
            Err(why) => refused.push(why),
        }
    }
    if refused.is_empty() { Ok(()) } else { Err(refused.join("\n")) }
}

async fn list(admin: &mut Admin, internal: bool, output: Output) -> Result<(), String> {
    let mut topics = admin.metadata(None).await?.topics;
    topics.shared_sort_by(|a, b| a.name.cmp(&b.name));
    let rows = topics.iter().filter(|topic| internal || !topic.is_internal).map(|topic| {
        [json!(topic.name), json!(topic.partitions.len()), json!(topic.partitions.first().map_or(0, |p| p.replica_nodes.len()))]
    });
    output.list(&Table::new(["TOPIC", "PARTITIONS", "REPLICAS"], rows), "no topics yet; create one with `klamm topic create NAME`");
    Ok(())
}

async fn describe(admin: &mut Admin, names: &[String], all: bool, output: Output) -> Result<(), String> {
    let (metadata, mut objects, mut dirs) = (admin.metadata(Some(names)).await?, Vec::new(), LogDirs::default());
    let all_partitions =
        metadata.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.as_deref().unwrap_or_default(), it)));
    let parts: Vec<_> = all_partitions.clone().map(|(name, it)| TopicPartition::new(name, it.partition_index.0)).collect();
    let (starts, ends) = offsets::known_bounds(admin, &parts).await?;
    let has_responded =
        |id| all_partitions.clone().zip(&parts).any(|((_, partition), part)| partition.leader_id == id && ends.contains_key(part));
    for broker in metadata.brokers.iter().filter(|broker| has_responded(broker.node_id)) {
        // Sizes need a permission on the cluster, which a topic's owner may not have.
        drop(briefly(dirs.add(admin, &metadata, broker)).await);
    }
    for mut topic in metadata.topics.clone() {
        let name = topic.name.unwrap_or_default();
        accept(&format!("`{name}`"), topic.error_code, None)?;
        topic.partitions.shared_sort_by_key(|p| p.partition_index);
        let rows = topic.partitions.iter().map(|p| {
            let part = TopicPartition::new(name.as_str(), p.partition_index.0);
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
        let table = Table::new(["PARTITION", "LEADER", "REPLICAS", "ISR", "START", "END", "BYTES"], rows);
        let id = (topic.topic_id != Uuid::ZERO).then(|| topic.topic_id.to_string());
        if !output.json {
            outln!("{name}: {} partition(s){}", topic.partitions.len(), id.as_ref().map(|id| format!(", id {id}")).unwrap_or_default());
            table.print();
        }
        let mut settings = configs::describe(admin, None, TOPIC, &name).await?;
        settings.retain(|s| all || s.config_source == DYNAMIC_TOPIC);
        if output.json {
            let settings: Value = settings.into_iter().map(|s| (s.name, s.value)).collect();
            objects.push(json!({ "topic": name, "id": id, "partitions": table.to_json(), "configs": settings }));
        } else if !settings.is_empty() {
            outln!("settings:");
            settings.iter().for_each(|s| outln!("  {}={}", s.name, printable(s.value.as_deref().unwrap_or(""))));
        }
    }
    if output.json {
        outln!("{}", Value::Array(objects));
    }
    Ok(())
}

async fn trim(admin: &mut Admin, place: &str, before: &str, dry_run: bool) -> Result<(), String> {
    if super::time::parse(before).is_some_and(|time| time > crate::clock::Clock::new().now().wall) {
        return Err(format!("`--before {before}` is in the future; to delete all records, use `--before latest`"));
    }
    let parts = offsets::partitions(admin, place).await?;
    let bounds = offsets::bounds(admin, &parts).await?;
    let wanted = offsets::resolve(admin, &bounds, "--before", before).await?;
    if let Some((part, offset)) = wanted.iter().find(|(part, offset)| offset.0 < 0 || **offset > bounds.1[*part]) {
        return Err(format!("offset {offset} is not in {part}, which ends at {}; nothing was deleted", bounds.1[part]));
    }
    let metadata = admin.metadata(Some(&Vec::from_iter(parts.first().map(|part| part.topic.to_string())))).await?;
    if let Some(part) = parts.first().filter(|_| dry_run) {
        let settings = configs::describe(admin, None, TOPIC, &part.topic).await.unwrap_or_default();
        if settings.iter().any(|it| it.name == "cleanup.policy" && it.value.as_deref().is_some_and(|policy| policy.trim() == "compact")) {
            return accept(&format!("cannot delete records of {part}"), ErrorCode::POLICY_VIOLATION, Some("the topic is only compacted"));
        }
    }
    for (part, offset) in wanted {
        let (start, offset) = (bounds.0[&part], offset.max(bounds.0[&part]));
        if !dry_run {
            let partitions = vec![DeleteRecordsPartition { partition_index: part.partition, offset }];
            let request = DeleteRecordsRequest {
                topics: vec![DeleteRecordsTopic { name: part.topic.to_string(), partitions }],
                timeout_ms: TIMEOUT_MS,
            };
            let response = admin.send_to(&leader(&metadata, &part)?, Request::DeleteRecords(request), 2).await?;
            let Response::DeleteRecords(response) = response else { return Err(unexpected_response(&response)) };
            let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
            results.try_for_each(|result| accept(&format!("cannot delete records of {part}"), result.error_code, None))?;
        }
        outln!("{part}: the log start offset {} from {start} to {offset}", if dry_run { "would move" } else { "moved" });
    }
    Ok(())
}

async fn grow(admin: &mut Admin, name: String, count: i32) -> Result<(), String> {
    let topic = CreatePartitionsTopic { name, count, assignments: None };
    let request = CreatePartitionsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, validate_only: false };
    let response = admin.send(Request::CreatePartitions(request), 3).await?;
    let Response::CreatePartitions(response) = response else { return Err(unexpected_response(&response)) };
    for result in response.results {
        accept(&format!("cannot add partitions to `{}`", result.name), result.error_code, result.error_message.as_deref())?;
        outln!("{} has {count} partitions", result.name);
    }
    Ok(())
}

async fn delete(admin: &mut Admin, names: Vec<String>) -> Result<(), String> {
    let topics = names.iter().map(|name| DeleteTopicState { name: Some(name.clone()), topic_id: Uuid::ZERO }).collect();
    // Each version reads one of the two lists.
    let request = DeleteTopicsRequest { topics, topic_names: names, timeout_ms: TIMEOUT_MS };
    let response = admin.send(Request::DeleteTopics(request), 6).await?;
    let Response::DeleteTopics(response) = response else { return Err(unexpected_response(&response)) };
    let mut refused = Vec::new();
    for result in response.responses {
        let name = result.name.unwrap_or_default();
        match accept(&format!("cannot delete `{name}`"), result.error_code, result.error_message.as_deref()) {
            Ok(()) => outln!("deleted {name}"),
            Err(why) => refused.push(why),
        }
    }
    if refused.is_empty() { Ok(()) } else { Err(refused.join("\n")) }
}

async fn configure(admin: &mut Admin, name: String, set: &[String], unset: Vec<String>) -> Result<(), String> {
    if set.is_empty() && unset.is_empty() {
        return Err(format!(
            "nothing to change; use `--set KEY=VALUE` or `--unset KEY` (`klamm topic describe {name} --all` lists the keys)"
        ));
    }
    configs::alter(admin, None, TOPIC, std::slice::from_ref(&name), &configs::changes(set, &unset)?).await?;
    outln!("configured {name}");
    Ok(())
}
