//! The `acknowledge` operation of a share consumer. Its value is a JSON list with one entry for
//! each record of the preceding poll.

use super::{Action, Key, Offset, Op, Process, Stage};
use serde::{Deserialize, Serialize};

const NAME: &str = "acknowledge";

/// What a share consumer did with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Disposition {
    /// It sent no acknowledgement.
    Ignored,
    /// It asked for another delivery.
    Released,
    /// It sent an accept or a reject, which was not confirmed.
    Unconfirmed,
    /// The broker confirmed an accept or a reject.
    Confirmed,
}

/// One delivery of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledged {
    /// Its partition.
    pub key: Key,
    /// Its offset.
    pub offset: Offset,
    /// The broker that delivered it.
    pub broker: i32,
    /// When the fetch was sent, in the time of the history.
    pub fetched: u64,
    /// Whether its delivery count is the group's limit.
    pub is_last: bool,
    /// What the consumer did.
    pub disposition: Disposition,
}

impl Acknowledged {
    /// A delivery before the limit, which was ignored.
    #[must_use]
    pub fn new(key: Key, offset: Offset, broker: i32, fetched: u64) -> Self {
        Self { key, offset, broker, fetched, is_last: false, disposition: Disposition::Ignored }
    }

    /// The operation for these deliveries. Its invocation has none.
    #[must_use]
    pub fn action(all: &[Self]) -> Action {
        Action::Other {
            f: NAME.to_owned(),
            value: serde_json::to_string(all).expect("it is plain data"),
        }
    }

    /// Whether a client's action is this operation.
    #[must_use]
    pub fn is_action(action: &Action) -> bool {
        action.name() == NAME
    }

    /// The deliveries that an entry of a history completes. `None` for other entries.
    #[must_use]
    pub fn of(op: &Op) -> Option<Vec<Self>> {
        let Action::Other { f, value } = &op.action else { return None };
        if f != NAME || op.stage != Stage::Ok || op.process == Process::Nemesis {
            return None;
        }
        serde_json::from_str(value).ok()
    }

    /// Whether the group may be done with the record after this.
    #[must_use]
    pub fn may_complete(&self) -> bool {
        self.is_last
            || matches!(self.disposition, Disposition::Unconfirmed | Disposition::Confirmed)
    }
}
