//! Writes what a restore needs besides the records, one object at a time.
//!
//! Each broker writes how far its uploads have come, and a group coordinator the offsets of its
//! partitions. The broker in charge writes the catalog. It does no harm if two brokers take
//! themselves for that one, or have old metadata: an older version of an object has a lower name.

use super::owner::BucketOwner;
use crate::broker::context::{Context, Operations};
use crate::broker::metadata::MetadataManager;
use crate::broker::replica::ReplicaManager;
use bytes::Bytes;
use klamm_config::remote::{self, ORIGIN, Origin, Owner, RemoteConfig, RemoteTopicId};
use klamm_config::{Key, Properties, Source, topic_keys};
use klamm_coordinator::groups::offsets::Offsets;
use klamm_log::remote::{
    Catalog, CatalogTopic, GroupOffset, RemoteOp, RemoteOutcome, SharedTopic, Uploaded, layout,
};
use klamm_metadata::controller::image::{Resource, ResourceKind, Topic};
use klamm_metadata::controller::{Change, Image};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, Offset, PartitionIndex, Ticket, Uuid};
use klamm_protocol::time::Instant;
use klamm_protocol::topic::name;
use klamm_protocol::topic::name::OFFSETS_TOPIC;
use std::time::Duration;

/// The topic configs whose cluster defaults a restore must keep, or it could delete records.
const DEFAULTS: [&Key; 5] = [
    topic_keys::CLEANUP_POLICY.key,
    topic_keys::LOCAL_RETENTION_BYTES.key,
    topic_keys::LOCAL_RETENTION_MS.key,
    topic_keys::RETENTION_BYTES.key,
    topic_keys::RETENTION_MS.key,
];
/// The pause after a catalog for each of its topics, so that encoding catalogs takes a small share
/// of the time.
const PAUSE_PER_TOPIC: Duration = Duration::from_micros(200);
/// After this many failed writes in a row, the bucket may be full.
const FAILURES_BEFORE_PURGE: u32 = 5;

/// The groups of a partition of `__consumer_offsets` with their offsets and the topics that they
/// read as share groups, if it is loaded.
pub(crate) type GroupOffsets<'a> =
    &'a dyn Fn(PartitionIndex) -> Option<Vec<(&'a str, &'a Offsets, SortedSet<Uuid>)>>;

#[derive(Clone, Copy, Debug)]
enum Document {
    Catalog,
    Groups(PartitionIndex),
}

#[derive(Clone, Debug)]
struct Version {
    document: Document,
    dir: String,
    name: String,
}

#[derive(Clone, Debug)]
enum Step {
    /// With the content, if the second copy follows.
    Put(Version, Option<Bytes>),
    /// Finds the other versions in its folder.
    List(Version),
    Prune(Document),
    /// One object, which is overwritten. An older version only claims less.
    PutUploads,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Publisher {
    writes: Operations<Step>,
    not_before: Instant,
    is_catalog_current: bool,
    catalog_not_before: Instant,
    /// The partition of `__consumer_offsets` to look at next, during a round.
    next_group_partition: Option<PartitionIndex>,
    groups_at: Instant,
    uploads_at: Instant,
    /// The leader epoch and high watermark at which each was written.
    written_groups: SortedMap<PartitionIndex, (LeaderEpoch, Offset)>,
    /// When everything is written again, which also removes versions whose writes took effect late.
    rewrite_at: Instant,
    /// Since the last successful write.
    failures: u32,
}

impl Publisher {
    pub(super) fn on_metadata_changed(&mut self, image: &Image, changes: &[Change]) {
        let is_listed = |change: &Change| match change {
            Change::TopicCreated { .. }
            | Change::TopicDeleted { .. }
            | Change::PartitionCreated { .. } => true,
            Change::Configured { resource } => {
                matches!(resource.kind, ResourceKind::Topic | ResourceKind::Broker)
            }
            Change::PartitionChanged { .. }
            | Change::ElrCleared { .. }
            | Change::HandoversRequested { .. }
            | Change::Other => false,
        };
        self.is_catalog_current &= !changes.iter().any(is_listed);
        // Another topic may have been tiered.
        let is_tiered = |resource: &Resource| {
            resource.kind == ResourceKind::Topic && image.remote_id(&resource.name).is_some()
        };
        if changes
            .iter()
            .any(|change| matches!(change, Change::Configured { resource } if is_tiered(resource)))
        {
            self.written_groups.clear();
        }
    }

    /// Returns whether it was due.
    pub(super) fn rewrite_if_due(&mut self, cx: &Context, config: &RemoteConfig) -> bool {
        let is_due = self.rewrite_at <= cx.now();
        if is_due {
            (self.rewrite_at, self.is_catalog_current) =
                (cx.now().after(config.orphan_interval), false);
            self.written_groups.clear();
        }
        is_due
    }

    /// The catalog should not list a topic whose objects are being deleted. But a full bucket takes
    /// no catalog until they are.
    pub(super) fn allows_purge(&self) -> bool {
        let is_writing = self.writes.iter().any(|(_, step)| {
            matches!(step, Step::Put(Version { document: Document::Catalog, .. }, _))
        });
        (self.is_catalog_current && !is_writing) || self.failures >= FAILURES_BEFORE_PURGE
    }

    /// Returns when to call it again.
    pub(super) fn write_uploads(
        &mut self,
        cx: &mut Context,
        config: &RemoteConfig,
        image: &Image,
        uploaded: &mut dyn FnMut(&Context) -> Vec<Uploaded>,
    ) -> Option<Instant> {
        if cx.now() < self.uploads_at.max(self.not_before) || self.writes.len() > 0 {
            return None;
        }
        let owner = image.last_remote_id()?.owner();
        self.uploads_at = cx.now().after(config.upload_interval.max(config.backoff));
        let rows = uploaded(cx);
        if !rows.is_empty() {
            let (key, content) = (
                format!("{}/{}", layout::uploads_dir(owner), cx.me()),
                vec![Uploaded::encode_all(&rows)],
            );
            self.writes.insert(
                cx.remote(RemoteOp::Put { key, content, is_exclusive: false }),
                Step::PutUploads,
            );
        }
        Some(self.uploads_at)
    }

    /// Starts the next write. Returns when to call it again, if that is not after its next request
    /// or task.
    pub(super) fn run(
        &mut self,
        cx: &mut Context,
        config: &RemoteConfig,
        metadata: &MetadataManager,
        replicas: &ReplicaManager,
        groups: GroupOffsets<'_>,
        bucket: &BucketOwner,
    ) -> Option<Instant> {
        let wants_catalog = !self.is_catalog_current && self.catalog_not_before <= cx.now();
        let wants_groups = self.next_group_partition.is_some() || self.groups_at <= cx.now();
        if !(wants_catalog || wants_groups) || self.writes.len() > 0 || cx.now() < self.not_before {
            return None;
        }
        let image = metadata.image();
        let owner = image.last_remote_id().map(RemoteTopicId::owner)?;
        if wants_catalog {
            self.catalog_not_before = cx
                .now()
                .after(config.backoff.max(PAUSE_PER_TOPIC.saturating_mul(image.counts().0 as u32)));
            if let Some(epoch) = metadata.applied_epoch(replicas)
                && bucket.is_in_charge(cx, image)
            {
                self.is_catalog_current = true;
                self.put(
                    cx,
                    Document::Catalog,
                    layout::catalog_dir(owner),
                    (epoch, metadata.applied()),
                    catalog(cx, image).encode(),
                );
                return Some(self.catalog_not_before);
            }
        }
        let begins_round = self.next_group_partition.is_none() && self.groups_at <= cx.now();
        if begins_round {
            (self.next_group_partition, self.groups_at) =
                (Some(PartitionIndex(0)), cx.now().after(config.upload_interval));
        }
        self.write_next_groups(cx, image, replicas, owner, groups);
        begins_round.then_some(self.groups_at)
    }

    fn write_next_groups(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &ReplicaManager,
        owner: Owner,
        groups: GroupOffsets<'_>,
    ) {
        let Some((from, topic)) = self.next_group_partition.take().zip(image.topic(OFFSETS_TOPIC))
        else {
            return;
        };
        let changed = topic.partitions.range(from..).find_map(|(&index, _)| {
            let version = replicas
                .leader(PartitionId { topic: topic.id, index })
                .map(|leader| (leader.epoch, leader.high_watermark()));
            Some((
                index,
                version.filter(|version| self.written_groups.get(&index) != Some(version))?,
                groups(index)?,
            ))
        });
        let Some((index, (epoch, high), groups)) = changed else { return };
        let mut rows = Vec::new();
        for (group, (name, partitions)) in groups
            .iter()
            .flat_map(|(group, offsets, _)| offsets.iter().map(move |topic| (group, topic)))
        {
            let Some((topic, remote)) = image.topic(name).zip(image.remote_id(name)) else {
                continue;
            };
            rows.extend(partitions.iter().filter(|(_, committed)| committed.is_of(topic.id)).map(
                |(&partition, committed)| GroupOffset {
                    group: (*group).to_owned(),
                    topic: remote,
                    partition,
                    offset: committed.offset,
                    metadata: committed.metadata.clone(),
                },
            ));
        }
        let mut shared = Vec::new();
        for (group, _, topics) in &groups {
            let topics = topics.iter().filter_map(|id| image.topic_by_id(*id));
            shared.extend(topics.map(|topic| SharedTopic {
                group: (*group).to_owned(),
                topic: topic.name.to_string(),
            }));
        }
        self.next_group_partition = Some(PartitionIndex(index.0 + 1));
        self.written_groups.insert(index, (epoch, high));
        let dir = format!("{}/{index}", layout::groups_dir(owner));
        self.put(
            cx,
            Document::Groups(index),
            dir,
            (epoch, high),
            GroupOffset::encode_all(rows.into_iter(), &shared),
        );
    }

    /// The name starts with the epoch, because a repair or an unclean election can lower the
    /// offset.
    fn put(
        &mut self,
        cx: &mut Context,
        document: Document,
        dir: String,
        (epoch, offset): (LeaderEpoch, Offset),
        content: Bytes,
    ) {
        let name = format!("{:010}-{:020}", epoch.0, offset.0);
        let op = RemoteOp::Put {
            key: format!("{dir}/{name}"),
            content: vec![content.clone()],
            is_exclusive: false,
        };
        self.writes
            .insert(cx.remote(op), Step::Put(Version { document, dir, name }, Some(content)));
    }

    /// Returns the end of the backoff after a failure.
    pub(super) fn on_remote(
        &mut self,
        cx: &mut Context,
        config: &RemoteConfig,
        ticket: Ticket,
        outcome: RemoteOutcome,
    ) -> Option<Instant> {
        match (self.writes.take(ticket)?, outcome) {
            (Step::Put(version, Some(content)), Ok(_)) => {
                let key = format!("{}/{}{}", version.dir, version.name, layout::COPY);
                self.writes.insert(
                    cx.remote(RemoteOp::Put { key, content: vec![content], is_exclusive: false }),
                    Step::Put(version, None),
                );
            }
            (Step::Put(version, None), Ok(_)) => {
                self.failures = 0;
                self.writes.insert(
                    cx.remote(RemoteOp::List { dir: version.dir.clone() }),
                    Step::List(version),
                );
            }
            (Step::List(Version { document, dir, name: own }), Ok(reply)) => {
                let names = reply.into_names();
                let newest = layout::newest(&names).next().map(|name| layout::version(name));
                if let Some(newest) = newest.filter(|newest| **newest > *own) {
                    cx.warn(format!(
                        "tiered storage: a restore would use {dir}/{newest} instead of this \
                         broker's {own}: its metadata lags, or the cluster was started from a \
                         backup"
                    ));
                }
                let older = names.iter().filter(|name| {
                    layout::is_version(name) && Some(layout::version(name)) != newest
                });
                let keys: Vec<String> = older.map(|name| format!("{dir}/{name}")).collect();
                if !keys.is_empty() {
                    self.writes.insert(cx.remote(RemoteOp::Delete { keys }), Step::Prune(document));
                }
            }
            (Step::Prune(_) | Step::PutUploads, Ok(_)) => {}
            (Step::PutUploads, Err(fault)) => {
                cx.report_bucket_error(&format!("cannot write the progress of uploads: {fault}"))
            }
            (
                Step::Put(Version { document, .. }, _)
                | Step::List(Version { document, .. })
                | Step::Prune(document),
                Err(fault),
            ) => {
                let what = match document {
                    Document::Catalog => {
                        self.is_catalog_current = false;
                        "the catalog of topics"
                    }
                    Document::Groups(index) => {
                        self.written_groups.remove(&index);
                        self.next_group_partition = Some(index);
                        "the offsets of groups"
                    }
                };
                cx.report_bucket_error(&format!("cannot write {what}: {fault}"));
                self.failures = self.failures.saturating_add(1);
                self.not_before =
                    cx.now().after(config.backoff.saturating_mul(4).min(config.backoff_max));
                return Some(self.not_before);
            }
        }
        None
    }
}

fn catalog(cx: &Context, image: &Image) -> Catalog {
    let default = |key: &Key| {
        let (value, source) = key.effective(&Properties::new(), image.layers(cx.config()));
        (source != Source::Default).then_some((key.name.to_owned(), value?.to_string()))
    };
    let describe = |topic: &Topic| {
        let mut configs = image.properties(&Resource::topic(&topic.name)).clone();
        configs.retain(|name, _| !remote::is_hidden(name));
        let replicas = topic
            .partitions
            .values()
            .next()
            .map_or(1, |first| first.replicas.len() - first.adding.len());
        CatalogTopic {
            name: topic.name.to_string(),
            partitions: topic.partitions.len().try_into().unwrap_or(i32::MAX),
            replication_factor: replicas.try_into().unwrap_or(i16::MAX),
            remote: image.remote_id(&topic.name),
            configs,
        }
    };
    let source =
        |(name, _)| match Origin::parse(image.properties(&Resource::topic(name)).get(ORIGIN)?)? {
            Origin::Restored { source, .. } => Some(source.owner()),
            Origin::Created | Origin::Altered { .. } => None,
        };
    Catalog {
        restored_from: image.tiered_topics().find_map(source),
        cluster: cx.config().cluster.clone(),
        time: cx.wall(),
        defaults: DEFAULTS.into_iter().filter_map(default).collect(),
        topics: image
            .topics()
            .filter(|topic| !name::is_internal(&topic.name))
            .map(describe)
            .collect(),
    }
}
