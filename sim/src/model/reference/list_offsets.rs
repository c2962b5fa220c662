//! ListOffsets: the ends of a log, and lookups by time.

use super::log::{Log, Logs, is_compacted};
use super::{Moment, Responder, records_of};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
};
use klamm_spec::reads::{self, EARLIEST, LATEST, MAX_TIMESTAMP};
use std::ops::{Range, RangeInclusive};

pub(super) fn check_list_offsets(
    logs: &Logs,
    sent_at: Moment,
    request: &ListOffsetsRequest,
    response: &ListOffsetsResponse,
    responder: &impl Responder,
) -> Verdict {
    if request.replica_id.0 != -1 {
        return Ok(());
    }
    for topic in &request.topics {
        // Denied topics come last in a response.
        let results =
            response.topics.iter().filter(|it| it.name == topic.name).flat_map(|it| &it.partitions);
        let result_for = |index| {
            results.clone().find(|it| it.partition_index == index && it.error_code.is_none())
        };
        for (wanted, result) in
            topic.partitions.iter().filter_map(|it| Some((it, result_for(it.partition_index)?)))
        {
            let Some(id) =
                responder.partition(&topic.name, Default::default(), wanted.partition_index)
            else {
                continue;
            };
            let (log, starts) = (logs.of(id), logs.starts(responder.node(), id, sent_at));
            let known = if request.isolation_level == 0 && responder.leads(id).is_some() {
                log.as_of(sent_at).end()
            } else {
                Offset::UNKNOWN
            };
            let lookup = Lookup { log, starts, known, is_compacted: is_compacted(&topic.name) };
            lookup
                .check(wanted.timestamp, result)
                .map_err(|what| format!("{}-{}: {what}", topic.name, id.index))?;
        }
    }
    Ok(())
}

struct Lookup<'a> {
    log: Log<'a>,
    /// The replica's log start offsets during the request.
    starts: RangeInclusive<Offset>,
    /// The records below were readable throughout.
    known: Offset,
    is_compacted: bool,
}

impl Lookup<'_> {
    fn check(&self, time: Timestamp, result: &ListOffsetsPartitionResponse) -> Verdict {
        let found = result.offset;
        let kept = *self.starts.end();
        self.log
            .check_end_offset(if time.0 == LATEST { self.known } else { Offset::UNKNOWN }, found)?;
        let better = match (time.0, found == Offset::UNKNOWN) {
            (EARLIEST, _) => (!self.starts.contains(&found)).then_some(kept),
            (0.., true) => self.first_at(time, kept..self.known),
            (0.. | MAX_TIMESTAMP, false) => {
                self.check_record(time, result)?;
                if time.0 == MAX_TIMESTAMP {
                    self.first_at(Timestamp(result.timestamp.0 + 1), kept..self.known.max(found))
                } else {
                    self.first_at(time, kept..found)
                }
            }
            // This includes no largest timestamp, which is right while its record is uncommitted.
            _ => None,
        };
        better.map_or(Ok(()), |better| {
            Err(format!(
                "ListOffsets for timestamp {} returned offset {found} instead of {better}",
                time.0
            ))
        })
    }

    fn check_record(&self, time: Timestamp, result: &ListOffsetsPartitionResponse) -> Verdict {
        let found = result.offset;
        let start = *self.starts.start();
        if found < start {
            return Err(format!(
                "ListOffsets by time returned the deleted offset {found} [the log starts at \
                 {start}]"
            ));
        }
        let record =
            self.log.at(found).into_iter().flat_map(records_of).find(|it| it.offset == found);
        if result.timestamp < time || record.is_none_or(|it| it.timestamp != result.timestamp) {
            return Err(format!(
                "ListOffsets for timestamp {} returned offset {found} with the wrong timestamp {}",
                time.0, result.timestamp.0
            ));
        }
        Ok(())
    }

    /// The first record of the range that is at least as recent, unless compaction may have removed
    /// it.
    fn first_at(&self, time: Timestamp, offsets: Range<Offset>) -> Option<Offset> {
        let batches = self
            .log
            .batches_from(offsets.start)
            .take_while(|it| it.header().base_offset < offsets.end && !self.is_compacted);
        let records = batches.filter(|it| it.header().max_timestamp >= time).flat_map(records_of);
        reads::first_at(time, &offsets, records.map(|it| (it.offset, it.timestamp, ())))
            .map(|it| it.0)
    }
}
