//! Reads back the segments whose local records are about to be deleted, and uploads them again if
//! they are missing or corrupt.

use super::writer::FailedChecks;
use super::{Attempt, Tiering, retention};
use crate::broker::context::Context;
use crate::broker::replica::ReplicaManager;
use klamm_log::remote::{RemoteFault, RemoteOutcome, RemoteSegment};
use klamm_protocol::probe;

impl Tiering {
    pub(super) fn start_checks(&mut self, cx: &mut Context, replicas: &ReplicaManager) {
        while self.has_room_for_transfer()
            && let Some(id) = self.check_queue.pop()
        {
            let Some(writer) = self.writers.get_mut(&id) else { continue };
            let Some(segment) = writer.next_check(replicas, id) else { continue };
            writer.is_checking = true;
            self.checks.insert(
                cx.remote(writer.dir.inspect(segment.name)),
                (Attempt { id, number: writer.attempt }, segment),
            );
        }
    }

    pub(super) fn on_checked(
        &mut self,
        cx: &mut Context,
        replicas: &mut ReplicaManager,
        (attempt, segment): (Attempt, RemoteSegment),
        outcome: RemoteOutcome,
    ) {
        let (id, may_write) = (attempt.id, self.owner.may_write(cx));
        let Some(writer) = self.current(attempt) else { return };
        let key = writer.dir.segment(segment.name);
        writer.is_checking = false;
        if !may_write {
            // The result may be from another bucket.
            return;
        }
        let first_unchecked = writer
            .checked_to
            .max(segment.base)
            .max(replicas.log(id).map_or(segment.base, |log| log.start()));
        let failed = FailedChecks {
            count: writer.failed_checks.count.saturating_add(1),
            until: first_unchecked.plus(1),
        };
        let defect = match outcome {
            Ok(reply) => reply.into_inspection().and_then(|found| found.matching(&segment)).err(),
            Err(fault @ RemoteFault::NotFound) => Some(fault.to_string()),
            Err(fault) => {
                // The next task interval repeats it.
                writer.check_until = writer.checked_to;
                writer.failed_checks = failed;
                let folder =
                    replicas.get(id).map(|partition| partition.folder()).unwrap_or_default();
                writer.error = format!("{folder}: cannot read back {key}: {fault}");
                return cx.report_bucket_error(&writer.error);
            }
        };
        let Some(defect) = defect else {
            writer.checked_to = segment.end;
            writer.suspect.take_if(|name| *name == segment.name);
            if segment.end >= writer.failed_checks.until {
                writer.failed_checks = FailedChecks::default();
            }
            return retention::delete_local(cx, replicas, id, writer);
        };
        // Retention may have deleted it meanwhile.
        if replicas.remote().manifest(id).is_some_and(|manifest| manifest.lists(segment.name)) {
            probe!("a segment is found missing or corrupt before its local records are deleted");
            writer.failed_checks = failed;
            writer.lost =
                (writer.suspect.replace(segment.name) == Some(segment.name)).then_some(segment);
            self.fail(cx, replicas, id, &format!("cannot read back {key}: {defect}"));
        }
    }
}
