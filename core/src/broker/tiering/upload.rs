//! Reads a partition's records from its log, which verifies them, and uploads them as segments.
//!
//! A partition reads one segment at a time, while earlier ones are in transit. All of them share a
//! window of at most `remote.log.upload.buffer.bytes`. It shrinks after a failure, so that uploads
//! over a slow link finish within their time limit.

use super::{Attempt, REQUESTS_MAX, Tiering, Timer};
use crate::broker::context::{Context, StoreOutcome};
use crate::broker::replica::ReplicaManager;
use klamm_log::log::aborted::AbortedTxn;
use klamm_log::log::segments::APPEND_RETENTION_MS;
use klamm_log::remote::layout::SegmentName;
use klamm_log::remote::segment::SegmentBuilder;
use klamm_log::remote::{RemoteOp, RemoteOutcome};
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::guard;
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{Offset, Ticket};
use klamm_protocol::time::Instant;
use std::time::Duration;

/// The pause while `remote.log.manager.copy.max.bytes.per.second` is exceeded.
const QUOTA_PAUSE: Duration = Duration::from_millis(100);
/// The window grows after an upload that took less than this.
const FAST_UPLOAD: Duration = Duration::from_secs(5);

/// A segment whose next batches the store is reading.
#[derive(Clone, Debug)]
pub(super) struct Load {
    attempt: Attempt,
    builder: SegmentBuilder,
    until: Offset,
    /// Of the batches being read. Taken before the read, like those of a fetch.
    aborted: Vec<AbortedTxn>,
    /// `Partition::life` when the read began.
    life: u32,
}

/// A segment in transit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Put {
    attempt: Attempt,
    name: SegmentName,
    bytes: u64,
    started: Instant,
}

impl Tiering {
    fn segment_bytes(&self) -> u64 {
        self.config.segment_bytes.min(self.window)
    }

    pub(super) fn has_room_for_transfer(&self) -> bool {
        let count = self.loads.len() + self.puts.len() + self.checks.len();
        let loading = (self.loads.len() as u64 + 1) * self.segment_bytes();
        let checking = self.checks.iter().map(|(_, (_, segment))| u64::from(segment.bytes));
        count == 0
            || (count < REQUESTS_MAX
                && loading
                    + self.puts.iter().map(|(_, put)| put.bytes).chain(checking).sum::<u64>()
                    <= self.window)
    }

    pub(super) fn start_uploads(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        while !self.upload_queue.order.is_empty() && self.has_room_for_transfer() {
            if replicas.remote().is_upload_quota_exceeded(cx) {
                return self.timers.set_at(cx.now().rounded_up(QUOTA_PAUSE), Timer::Resume);
            }
            let id = self.upload_queue.pop().expect("it is not empty");
            let Some(writer) = self.writers.get_mut(&id) else { continue };
            let Some(offsets) = writer.next_upload(cx, &self.config, replicas, id) else {
                continue;
            };
            writer.is_loading = true;
            let attempt = Attempt { id, number: writer.attempt };
            let builder = SegmentBuilder::new(offsets.start, self.config.block_bytes());
            self.load(cx, replicas, attempt, builder, offsets.end);
        }
    }

    fn load(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        attempt: Attempt,
        builder: SegmentBuilder,
        until: Offset,
    ) {
        let (log, life) = (
            replicas.log(attempt.id).expect("it leads"),
            replicas.table()[&attempt.id].incarnation,
        );
        let (aborted, listed_until) =
            log.producers().transactions().aborted().within(builder.end(), until);
        let max_bytes = u32::try_from(self.config.block_bytes()).expect("at most 1 MiB");
        let op =
            StoreOp::Load { log: log.id(), from: builder.end(), until: listed_until, max_bytes };
        self.loads.submit(cx, op, Load { attempt, builder, until, aborted, life });
    }

    pub(super) fn abandon_loads(&mut self, id: PartitionId) {
        self.loads.retain(|load| load.attempt.id != id);
    }

    pub(crate) fn awaits(&self, ticket: Ticket) -> bool {
        self.loads.contains(ticket)
    }

    pub(crate) fn on_stored(
        &mut self,
        cx: &mut Context,
        image: &Image,
        replicas: &mut ReplicaManager,
        ticket: Ticket,
        outcome: StoreOutcome,
    ) {
        let Some(Load { attempt, mut builder, until, aborted, life }) = self.loads.take(ticket)
        else {
            return;
        };
        let id = attempt.id;
        self.changed.insert(id);
        // The log was closed, or its start has passed these records.
        if !replicas.is_current(id, life)
            || replicas.log(id).is_none_or(|log| log.start() > builder.end())
        {
            if let Some(writer) = self.writers.get_mut(&id) {
                writer.is_loading = false;
            }
            return;
        }
        let verified = outcome.and_then(|stored| {
            let batches = if let Stored::Loaded(batches) = stored { batches } else { Vec::new() };
            replicas.find_corrupt_header(id, builder.end(), &batches).map_or(Ok(batches), Err)
        });
        let batches = match verified {
            Ok(batches) => batches,
            Err(fault) => {
                self.fail(cx, replicas, id, &format!("cannot read the records to upload: {fault}"));
                return replicas.on_read_fault(cx, image, id, &fault);
            }
        };
        builder.extend(&batches, &aborted);
        let has_room = builder.bytes() + self.config.block_bytes() <= self.segment_bytes();
        if !batches.is_empty() && builder.end() < until && has_room {
            return self.load(cx, replicas, attempt, builder, until);
        }
        self.put(cx, replicas, attempt, builder);
    }

    fn put(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        attempt: Attempt,
        builder: SegmentBuilder,
    ) {
        if self.owner.is_doubted() {
            return self.restart(cx, attempt.id);
        }
        let (Some(writer), Some(manifest)) =
            (self.writers.get_mut(&attempt.id), replicas.remote().manifest(attempt.id))
        else {
            return;
        };
        let written = replicas
            .log(attempt.id)
            .and_then(|log| log.segments().written_below(builder.end()))
            .unwrap_or(cx.wall());
        let name = SegmentName::new(manifest.term(), writer.next_number, written.min(cx.wall()));
        if name.written().0 > cx.wall().0.saturating_add(APPEND_RETENTION_MS) {
            // A clock that was ahead has dated this term's numbers.
            return self.restart(cx, attempt.id);
        }
        let (Some((segment, content)), Some(next_number)) =
            (builder.finish(name, cx.wall()), name.number.checked_add(1))
        else {
            // Compaction had left no batch there, or the term has used up its numbers.
            return self.restart(cx, attempt.id);
        };
        (writer.next_number, writer.is_loading) = (next_number, false);
        writer.uploads.push_back((segment, false));
        let op = RemoteOp::Put { key: writer.dir.segment(name), content, is_exclusive: false };
        self.puts.insert(
            cx.remote(op),
            Put { attempt, name, bytes: segment.bytes.into(), started: cx.now() },
        );
        replicas.remote_mut().charge_upload_quota(cx, segment.bytes.into());
    }

    pub(super) fn on_put(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaManager,
        put: Put,
        outcome: RemoteOutcome,
    ) {
        if outcome.is_err() {
            let in_transit = put.bytes + self.puts.iter().map(|(_, put)| put.bytes).sum::<u64>();
            self.window = (self.window.min(in_transit) / 2).max(self.config.block_bytes());
        } else if cx.now().since(put.started) < FAST_UPLOAD {
            self.window = (self.window + put.bytes.max(self.config.block_bytes()))
                .min(self.config.window_max());
        }
        let Some(writer) = self.current(put.attempt) else { return };
        match outcome {
            Ok(_) => {
                for (segment, is_complete) in &mut writer.uploads {
                    *is_complete |= segment.name == put.name;
                }
            }
            Err(fault) => {
                let why = format!("cannot write {}: {fault}", writer.dir.segment(put.name));
                guard!(UploadAwaitedForever, self.fail(cx, replicas, put.attempt.id, &why));
            }
        }
    }
}
