//! A voter's durable election state: the latest epoch, its leader, and the vote cast in it. Stored
//! in Kafka's `quorum-state` file.

use super::voters::Replica;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Uuid};
use serde_json::{Map, Value};
use std::fmt::Write as _;

/// The durable election state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ElectionState {
    /// The latest known epoch.
    pub epoch: LeaderEpoch,
    /// The leader of `epoch`, if known. Once set, it stays set for the epoch.
    pub leader: Option<BrokerId>,
    /// The candidate that this node voted for in `epoch`.
    pub voted: Option<Replica>,
    /// The node has started with an empty log, and has not caught up with a leader since. Kafka
    /// ignores this field.
    pub is_catching_up: bool,
}

/// The error for an invalid `quorum-state` file.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct InvalidElectionState {
    /// The reason.
    pub why: String,
}

impl ElectionState {
    /// Encodes the file in Kafka's version 1 format.
    #[must_use]
    pub fn encode(&self) -> String {
        let id = |id: Option<BrokerId>| id.map_or(-1, |id| id.0);
        let voted = self.voted.map(|(id, _)| id);
        let directory = self.voted.map_or(Uuid::ZERO, |(_, directory)| directory);
        let flag = if self.is_catching_up { "\"klammCatchingUp\":true," } else { "" };
        let mut text = String::new();
        write!(
            text,
            "{{\"leaderId\":{},\"leaderEpoch\":{},\"votedId\":{},\"votedDirectoryId\":\"\
             {directory}\",{flag}\"data_version\":1}}",
            id(self.leader),
            self.epoch,
            id(voted)
        )
        .expect("writing to a string cannot fail");
        text
    }

    /// Decodes a file of version 0 or 1. Ignores unknown keys.
    pub fn decode(text: &str) -> Result<Self, InvalidElectionState> {
        let fields: Map<String, Value> =
            serde_json::from_str(text).map_err(|e| InvalidElectionState { why: e.to_string() })?;
        let number = |key: &str, missing: i32| match fields.get(key) {
            None => Ok(missing),
            Some(value) => {
                let number = value
                    .as_i64()
                    .or_else(|| value.as_str()?.parse().ok())
                    .and_then(|number| i32::try_from(number).ok());
                number.ok_or_else(|| InvalidElectionState {
                    why: format!("{key} is {value}, not a number"),
                })
            }
        };
        let id = |key| number(key, -1).map(|id| (id >= 0).then_some(BrokerId(id)));
        let epoch = number("leaderEpoch", -1)?;
        if epoch < 0 {
            return Err(InvalidElectionState { why: format!("leaderEpoch is {epoch}") });
        }
        let directory = fields
            .get("votedDirectoryId")
            .map_or(Some(Uuid::ZERO), |value| Uuid::parse(value.as_str()?));
        let directory = directory
            .ok_or_else(|| InvalidElectionState { why: "votedDirectoryId is not an id".into() })?;
        let is_catching_up = fields.get("klammCatchingUp") == Some(&Value::Bool(true));
        Ok(Self {
            epoch: LeaderEpoch(epoch),
            leader: id("leaderId")?,
            voted: id("votedId")?.map(|id| (id, directory)),
            is_catching_up,
        })
    }
}
