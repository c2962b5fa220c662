//! The objects that let a bucket restore its cluster: the catalog of topics, the offsets of groups,
//! and how far the uploads have come. Each is a line of JSON and a line with its checksum.

use super::UNKNOWN_FORMAT;
use bytes::Bytes;
use klamm_config::Properties;
use klamm_config::remote::{Owner, RemoteTopicId};
use klamm_protocol::id::{Offset, PartitionIndex};
use klamm_protocol::time::Timestamp;
use serde_json::{Value, json};

const VERSION: i64 = 1;

/// A cluster's topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catalog {
    /// The cluster id.
    pub cluster: String,
    /// When it was written.
    pub time: Timestamp,
    /// The folder from which one of its topics was restored.
    pub restored_from: Option<Owner>,
    /// The cluster's own defaults for the topic configs that delete records.
    pub defaults: Properties,
    /// All but the internal topics.
    pub topics: Vec<CatalogTopic>,
}

/// A topic in a [`Catalog`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogTopic {
    /// Its name.
    pub name: String,
    /// Its number of partitions.
    pub partitions: i32,
    /// Its replication factor.
    pub replication_factor: i16,
    /// Its folder, if it is tiered.
    pub remote: Option<RemoteTopicId>,
    /// Its own configs.
    pub configs: Properties,
}

/// A committed offset of a tiered partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    /// The group id.
    pub group: String,
    /// The topic.
    pub topic: RemoteTopicId,
    /// The partition.
    pub partition: PartitionIndex,
    /// The next offset to read.
    pub offset: Offset,
    /// What the client stored with it.
    pub metadata: String,
}

/// A topic that a share group reads. The group's positions are in the share coordinators, and are
/// not in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedTopic {
    /// The group id.
    pub group: String,
    /// The topic's name. It need not be tiered.
    pub topic: String,
}

/// The bucket has all records that were appended to a partition by some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uploaded {
    /// The topic.
    pub topic: RemoteTopicId,
    /// The partition.
    pub partition: PartitionIndex,
    /// The time.
    pub by: Timestamp,
}

impl Uploaded {
    /// Writes the object of one broker.
    pub fn encode_all(all: &[Self]) -> Bytes {
        let rows: Vec<Value> =
            all.iter().map(|it| json!([it.topic.to_string(), it.partition.0, it.by.0])).collect();
        encode(&json!({"version": VERSION, "uploaded": rows}))
    }

    /// Reads the object of one broker.
    ///
    /// # Errors
    /// It is corrupt, or of a newer format.
    pub fn decode_all(content: &[u8]) -> Result<Vec<Self>, String> {
        let row = |it: &Value| {
            let topic = RemoteTopicId::parse(it[0].as_str()?)?;
            Some(Self {
                topic,
                partition: PartitionIndex(number(&it[1])?),
                by: Timestamp(number(&it[2])?),
            })
        };
        decode(content, |it| it["uploaded"].as_array()?.iter().map(row).collect())
    }
}

impl Catalog {
    /// Writes a catalog object.
    pub fn encode(&self) -> Bytes {
        let topic = |it: &CatalogTopic| {
            json!({
                "name": it.name,
                "partitions": it.partitions,
                "replication_factor": it.replication_factor,
                "folder": it.remote.map(|id| id.to_string()),
                "configs": it.configs,
            })
        };
        let topics: Vec<Value> = self.topics.iter().map(topic).collect();
        let mut all = json!({"version": VERSION, "cluster": self.cluster, "time": self.time.0, "defaults": self.defaults, "topics": topics});
        if let Some(source) = self.restored_from {
            all["restored_from"] = source.to_string().into();
        }
        encode(&all)
    }

    /// Reads a catalog object.
    ///
    /// # Errors
    /// It is corrupt, or of a newer format.
    pub fn decode(content: &[u8]) -> Result<Self, String> {
        let topic = |it: &Value| {
            Some(CatalogTopic {
                name: text(&it["name"])?,
                partitions: number(&it["partitions"])?,
                replication_factor: number(&it["replication_factor"])?,
                remote: if it["folder"].is_null() {
                    None
                } else {
                    Some(RemoteTopicId::parse(it["folder"].as_str()?)?)
                },
                configs: properties(&it["configs"])?,
            })
        };
        decode(content, |it| {
            Some(Self {
                cluster: text(&it["cluster"])?,
                time: Timestamp(number(&it["time"])?),
                restored_from: it["restored_from"].as_str().and_then(Owner::parse),
                defaults: properties(&it["defaults"])?,
                topics: it["topics"].as_array()?.iter().map(topic).collect::<Option<_>>()?,
            })
        })
    }
}

impl GroupOffset {
    /// Writes the object of one partition of `__consumer_offsets`.
    pub fn encode_all(offsets: impl Iterator<Item = Self>, shared: &[SharedTopic]) -> Bytes {
        let rows: Vec<Value> = offsets
            .map(|it| {
                json!([it.group, it.topic.to_string(), it.partition.0, it.offset.0, it.metadata])
            })
            .collect();
        let shared: Vec<Value> = shared.iter().map(|it| json!([it.group, it.topic])).collect();
        encode(&json!({"version": VERSION, "offsets": rows, "share": shared}))
    }

    /// Reads the object of one partition of `__consumer_offsets`.
    ///
    /// # Errors
    /// It is corrupt, or of a newer format.
    pub fn decode_all(content: &[u8]) -> Result<Vec<Self>, String> {
        let row = |it: &Value| {
            Some(Self {
                group: text(&it[0])?,
                topic: RemoteTopicId::parse(it[1].as_str()?)?,
                partition: PartitionIndex(number(&it[2])?),
                offset: Offset(number(&it[3])?),
                metadata: text(&it[4])?,
            })
        };
        decode(content, |it| it["offsets"].as_array()?.iter().map(row).collect())
    }
}

impl SharedTopic {
    /// Reads the same object as [`GroupOffset::decode_all`]. Those of earlier releases list none.
    ///
    /// # Errors
    /// It is corrupt, or of a newer format.
    pub fn decode_all(content: &[u8]) -> Result<Vec<Self>, String> {
        let row = |it: &Value| Some(Self { group: text(&it[0])?, topic: text(&it[1])? });
        decode(content, |it| it["share"].as_array().into_iter().flatten().map(row).collect())
    }
}

fn checksum_line(line: &[u8]) -> String {
    format!("\n{}\n", json!({"crc32c": crc32c::crc32c(line)}))
}

fn encode(document: &Value) -> Bytes {
    let line = document.to_string();
    let checksum = checksum_line(line.as_bytes());
    (line + &checksum).into()
}

fn decode<T>(content: &[u8], read: impl FnOnce(&Value) -> Option<T>) -> Result<T, String> {
    let (line, rest) =
        content.split_at(content.iter().position(|byte| *byte == b'\n').unwrap_or(0));
    if rest != checksum_line(line).as_bytes() {
        return Err("checksum mismatch".to_owned());
    }
    let document = serde_json::from_slice::<Value>(line).ok().filter(|it| it["version"] == VERSION);
    document.as_ref().and_then(read).ok_or_else(|| UNKNOWN_FORMAT.to_owned())
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn number<T: TryFrom<i64>>(value: &Value) -> Option<T> {
    value.as_i64()?.try_into().ok()
}

fn properties(value: &Value) -> Option<Properties> {
    value.as_object()?.iter().map(|(name, value)| Some((name.clone(), text(value)?))).collect()
}
