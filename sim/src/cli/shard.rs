//! One machine's part of a sweep.

use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// The seeds whose remainder modulo `count` is `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shard {
    pub(super) index: u32,
    pub(super) count: u32,
}

impl Default for Shard {
    fn default() -> Self {
        Self { index: 0, count: 1 }
    }
}

impl Shard {
    pub(super) fn contains(self, number: u64) -> bool {
        number % u64::from(self.count) == u64::from(self.index)
    }

    /// How many of its seeds are below `end`.
    pub(super) fn count_below(self, end: u64) -> u64 {
        end.saturating_sub(self.index.into()).div_ceil(self.count.into())
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let shard = text.split_once('/').and_then(|(index, count)| {
            Some(Self { index: index.parse().ok()?, count: count.parse().ok()? })
        });
        shard
            .filter(|shard| shard.index < shard.count && shard.count <= 100_000)
            .ok_or("expected I/N with I from 0 to N-1 and N up to 100000, such as 0/4")
    }
}
