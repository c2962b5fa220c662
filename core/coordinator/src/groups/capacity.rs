//! Bounds the memory of groups. Every member and offset has an estimated size; a request that would
//! grow the total beyond its limit is refused.
//!
//! Requests that do not grow the state always pass, so groups that exceed a limit (because it was
//! lowered, or after a failover) keep working. Sizes include the group id once per record that
//! would be written, which also bounds the tombstones that deleting a group writes.

use super::Coordinator;
use super::consumer::ApiError;
use super::pending::pending_bytes;
use super::records::Event;
use super::shard::Shard;
use klamm_config::limits::{Limit, Limits, share_of_new};
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Now;

/// Estimated memory of a group without members and offsets.
pub(super) const GROUP_BYTES: usize = 1024;
/// Estimated memory of a member, without its strings and metadata.
pub(super) const MEMBER_BYTES: usize = 2048;
/// Estimated memory of an entry in a set or map: a subscribed topic, a protocol, a pending member
/// id or an assigned partition.
pub(super) const ENTRY_BYTES: usize = 64;
/// Estimated memory of a committed offset, without its strings.
pub(super) const OFFSET_BYTES: usize = 160;
/// Estimated memory of the map that holds a group's offsets for one topic.
pub(super) const TOPIC_BYTES: usize = 1024;

/// By how many bytes a request grows one group.
#[derive(Clone, Copy, Debug)]
pub(super) enum Growth {
    Members(usize),
    /// Assignments of members that were admitted.
    Assignments(usize),
    Offsets(usize),
}

impl Growth {
    /// Adds bytes that belong to members.
    pub(super) fn with_members(self, more: usize) -> Self {
        let (Self::Members(bytes) | Self::Assignments(bytes) | Self::Offsets(bytes)) = self;
        if more == 0 { self } else { Self::Members(bytes + more) }
    }
}

/// The limit that a request would exceed.
#[derive(Clone, Copy, Debug)]
pub(super) struct LimitExceeded {
    key: &'static str,
    limit: usize,
}

impl std::fmt::Display for LimitExceeded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({}) reached", self.key, self.limit)
    }
}

impl From<LimitExceeded> for ApiError {
    fn from(full: LimitExceeded) -> Self {
        Self::new(
            ErrorCode::GROUP_MAX_SIZE_REACHED,
            format!("The group cannot be created or grow: {full}."),
        )
    }
}

/// How many more bytes of stored state one response may copy. It is enough for any request without
/// duplicates.
pub(super) struct ResponseBudget(usize);

impl ResponseBudget {
    /// # Errors
    /// `INVALID_REQUEST` when it is used up.
    pub(super) fn take(&mut self, bytes: usize) -> Result<(), ErrorCode> {
        self.0 = self.0.checked_sub(bytes).ok_or(ErrorCode::INVALID_REQUEST)?;
        Ok(())
    }
}

impl Coordinator {
    /// Whether `group`, which need not exist yet, may grow.
    pub(super) fn check_capacity(
        &self,
        at: PartitionIndex,
        group: &str,
        growth: Growth,
    ) -> Result<(), LimitExceeded> {
        let (Growth::Members(more) | Growth::Assignments(more) | Growth::Offsets(more)) = growth;
        if more == 0 {
            return Ok(());
        }
        let entry = self.group_entry(at, group);
        let own = entry.map_or(0, |entry| match growth {
            Growth::Members(_) | Growth::Assignments(_) => entry.group.bytes(group),
            Growth::Offsets(_) => entry.offsets.bytes(group),
        });
        self.check_limit(Limit::GroupBytes, own + more)?;
        let (groups, bytes) = self.usage();
        if entry.is_none() {
            self.check_limit(Limit::Groups, groups + 1)?;
        }
        // A flood of new groups leaves room for existing ones to grow, and members that were
        // admitted still get their partitions.
        let limit = self.limits.get(Limit::GroupCoordinatorBytes);
        let usable = match growth {
            _ if entry.is_none() => share_of_new(limit),
            Growth::Members(_) | Growth::Offsets(_) => limit - limit / 8,
            Growth::Assignments(_) => limit,
        };
        if bytes + more > usable {
            Err(LimitExceeded { key: Limit::GroupCoordinatorBytes.key(), limit })
        } else {
            Ok(())
        }
    }

    /// Whether these offsets may be held until their transaction ends.
    pub(super) fn check_pending_capacity(&self, events: &[Event]) -> Result<(), LimitExceeded> {
        let bytes = |event: &Event| match event {
            Event::Offset { group, topic, value: Some(value), .. } => {
                pending_bytes(group, topic) + value.metadata.len()
            }
            Event::Offset { .. } | Event::Group { .. } | Event::Consumer { .. } => 0,
        };
        self.check_limit(
            Limit::GroupCoordinatorBytes,
            self.usage().1 + events.iter().map(bytes).sum::<usize>(),
        )
    }

    fn check_limit(&self, limit: Limit, needed: usize) -> Result<(), LimitExceeded> {
        if needed > self.limits.get(limit) {
            Err(LimitExceeded { key: limit.key(), limit: self.limits.get(limit) })
        } else {
            Ok(())
        }
    }

    /// Applies changed memory limits.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Applies a changed `offsets.retention.minutes`.
    pub fn set_offsets_retention(&mut self, retention: std::time::Duration) {
        self.config.retention = retention;
    }

    /// What each loaded shard uses of the limits.
    pub fn used(&self) -> impl Iterator<Item = (Limit, usize)> {
        self.runtime.active_shards().flat_map(shard_usage)
    }

    /// Like [`Self::check_capacity`], but also logs a rejection.
    pub(super) fn admit(
        &mut self,
        now: Now,
        at: PartitionIndex,
        group: &str,
        growth: Growth,
    ) -> Result<(), LimitExceeded> {
        self.check_capacity(at, group, growth)
            .inspect_err(|full| self.warn_limit_reached(now, group, *full))
    }

    pub(super) fn warn_limit_reached(&mut self, now: Now, group: &str, full: LimitExceeded) {
        if self.warnings.allows(now.at) {
            let group = &group[..group.floor_char_boundary(256)];
            let text = format!(
                "rejecting new members or offsets of group {group:?}: {full}; delete unused \
                 groups or raise the limit"
            );
            self.runtime.warn(text);
        }
    }

    /// For one response: the stored state of each of these groups once, and some more for groups or
    /// partitions that are named repeatedly.
    pub(super) fn budget<'a>(&self, groups: impl Iterator<Item = &'a String>) -> ResponseBudget {
        let bytes = |id: &String| {
            self.group_entry(self.active_partition(id).ok()?, id)
                .map(|entry| entry.group.bytes(id) + entry.offsets.bytes(id))
        };
        ResponseBudget(
            groups.collect::<SortedSet<_>>().into_iter().filter_map(bytes).sum::<usize>()
                + (1 << 20),
        )
    }

    /// The number of groups and their estimated bytes.
    pub(super) fn usage(&self) -> (usize, usize) {
        self.runtime.active_shards().fold((0, 0), |(groups, bytes), shard| {
            (groups + shard.groups.len(), bytes + shard.bytes())
        })
    }
}

/// What a shard uses of the limits. It reads the size of each group, but no members or offsets.
pub(super) fn shard_usage(shard: &Shard) -> [(Limit, usize); 3] {
    let largest = shard
        .groups
        .iter()
        .map(|(id, entry)| entry.group.bytes(id).max(entry.offsets.bytes(id)))
        .max()
        .unwrap_or(0);
    [
        (Limit::Groups, shard.groups.len()),
        (Limit::GroupCoordinatorBytes, shard.bytes()),
        (Limit::GroupBytes, largest),
    ]
}
