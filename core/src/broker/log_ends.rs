//! Converts a broker's log ends to and from `ReportLogEnds` (docs/internals/adr/0019 and 0027).

use klamm_metadata::controller::{Conflict, LogDefect, LogEnd};
use klamm_protocol::id::{Offset, PartitionId};
use klamm_protocol::wire::api::klamm::{ReportLogEndsRequest, ReportedLog};

/// The partitions in one request, which keeps it within `wire::limits`.
const REPORTS_MAX: usize = 200;

/// The requests for the log ends of one broker.
pub(super) fn encode(reports: &[LogEnd]) -> impl Iterator<Item = ReportLogEndsRequest> {
    reports.chunks(REPORTS_MAX).map(|ends| ReportLogEndsRequest {
        broker_id: ends[0].broker,
        incarnation_id: ends[0].incarnation,
        logs: ends.iter().map(encode_log).collect(),
    })
}

fn encode_log(end: &LogEnd) -> ReportedLog {
    let (defect, min_end_offset) = match end.defect {
        None => (ReportedLog::NONE, Offset::UNKNOWN),
        Some(LogDefect::Corrupt) => (ReportedLog::CORRUPT, Offset::UNKNOWN),
        Some(LogDefect::Repaired { min_end }) => (ReportedLog::REPAIRED, min_end),
    };
    ReportedLog {
        topic_id: end.partition.topic,
        partition_index: end.partition.index,
        leader_epoch: end.leader_epoch,
        last_epoch: end.last_epoch,
        end_offset: end.offset,
        defect,
        min_end_offset,
        conflict: match end.conflict {
            None => ReportedLog::NONE,
            Some(Conflict::LeaderIsBehind) => ReportedLog::LEADER_IS_BEHIND,
            Some(Conflict::Forked) => ReportedLog::FORKED,
        },
    }
}

/// Leaves out a log with an unknown defect or conflict, which must not be elected as an intact one.
pub(super) fn decode(request: &ReportLogEndsRequest) -> Vec<LogEnd> {
    let report = |log: &ReportedLog| {
        Some(LogEnd {
            partition: PartitionId { topic: log.topic_id, index: log.partition_index },
            broker: request.broker_id,
            incarnation: request.incarnation_id,
            leader_epoch: log.leader_epoch,
            last_epoch: log.last_epoch,
            offset: log.end_offset,
            defect: match log.defect {
                ReportedLog::NONE => None,
                ReportedLog::CORRUPT => Some(LogDefect::Corrupt),
                ReportedLog::REPAIRED => Some(LogDefect::Repaired { min_end: log.min_end_offset }),
                _ => return None,
            },
            conflict: match log.conflict {
                ReportedLog::NONE => None,
                ReportedLog::LEADER_IS_BEHIND => Some(Conflict::LeaderIsBehind),
                ReportedLog::FORKED => Some(Conflict::Forked),
                _ => return None,
            },
        })
    };
    request.logs.iter().filter_map(report).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::fixture::{ME, T0};
    use klamm_protocol::id::{LeaderEpoch, Uuid};

    const INTACT: LogEnd = LogEnd {
        partition: T0,
        broker: ME,
        incarnation: Uuid([4; 16]),
        leader_epoch: LeaderEpoch(1),
        last_epoch: LeaderEpoch(0),
        offset: Offset(5),
        defect: None,
        conflict: None,
    };

    #[test]
    fn each_log_keeps_its_end_its_defect_and_its_conflict() {
        let kinds = [
            INTACT,
            LogEnd { defect: Some(LogDefect::Repaired { min_end: Offset(3) }), ..INTACT },
            LogEnd { defect: Some(LogDefect::Corrupt), ..INTACT },
            LogEnd { conflict: Some(Conflict::LeaderIsBehind), ..INTACT },
            LogEnd { conflict: Some(Conflict::Forked), ..INTACT },
        ];
        let ends = kinds.repeat(50);
        let decoded: Vec<_> = encode(&ends).map(|request| decode(&request)).collect();
        assert_eq!(decoded, [&ends[..200], &ends[200..]]);
    }

    #[test]
    fn a_log_with_an_unknown_defect_or_conflict_is_left_out() {
        let log = encode_log(&INTACT);
        let logs =
            vec![ReportedLog { defect: 3, ..log.clone() }, ReportedLog { conflict: 3, ..log }];
        assert_eq!(decode(&ReportLogEndsRequest { logs, ..Default::default() }), []);
    }
}
