//! `meta.properties` and `partition.metadata`, in Kafka's formats.

use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, Uuid};
use std::fmt;

/// Who log directories belong to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// `cluster.id`
    pub cluster: String,
    /// `node.id`
    pub node: BrokerId,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of cluster {}", self.node, self.cluster)
    }
}

/// What a log directory says of itself (`meta.properties`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaProperties {
    /// Whose it is.
    pub owner: Identity,
    /// `directory.id`: a new one at each format.
    pub directory: Uuid,
}

impl MetaProperties {
    /// The file's name.
    pub const FILE: &str = "meta.properties";

    /// The file's text.
    #[must_use]
    pub fn encode(&self) -> String {
        let Identity { cluster, node } = &self.owner;
        format!(
            "#\nversion=1\ncluster.id={cluster}\nnode.id={node}\ndirectory.id={}\n",
            self.directory
        )
    }

    /// Reads the file's text.
    ///
    /// # Errors
    /// Which key is missing or has no sense.
    pub fn decode(text: &str) -> Result<Self, String> {
        let pairs: SortedMap<&str, &str> = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| line.split_once('='))
            .map(|(key, value)| (key.trim(), value.trim()))
            .collect();
        let get = |key: &str| {
            pairs.get(key).copied().ok_or_else(|| format!("{} has no {key}", Self::FILE))
        };
        if get("version")? != "1" {
            return Err(format!(
                "{} has unsupported version {}; expected 1",
                Self::FILE,
                get("version")?
            ));
        }
        let node = get("node.id")?
            .parse()
            .map_err(|_| format!("{}: node.id is not a number", Self::FILE))?;
        let directory = Uuid::parse(get("directory.id")?)
            .ok_or_else(|| format!("{}: directory.id is not a valid UUID", Self::FILE))?;
        Ok(Self {
            owner: Identity { cluster: get("cluster.id")?.to_owned(), node: BrokerId(node) },
            directory,
        })
    }
}

/// The text of `partition.metadata`.
pub(crate) fn encode_topic(topic: Uuid) -> String {
    format!("version: 0\ntopic_id: {topic}\n")
}

/// The topic id in `partition.metadata`.
pub(crate) fn decode_topic(text: &str) -> Option<Uuid> {
    Uuid::parse(text.lines().find_map(|line| line.strip_prefix("topic_id:"))?.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_read_back_and_name_what_is_missing() {
        let meta = MetaProperties {
            owner: Identity { cluster: "abc".into(), node: BrokerId(3) },
            directory: Uuid([9; 16]),
        };
        assert_eq!(MetaProperties::decode(&meta.encode()), Ok(meta.clone()));
        let cut = meta.encode().replace("node.id=3\n", "");
        assert_eq!(MetaProperties::decode(&cut), Err("meta.properties has no node.id".to_owned()));
        assert_eq!(decode_topic(&encode_topic(Uuid([5; 16]))), Some(Uuid([5; 16])));
    }
}
