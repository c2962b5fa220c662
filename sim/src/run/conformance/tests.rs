use super::{LIMIT, simulate};
use crate::workload::script::ScriptTransport;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{Request, Response};
use klamm_spec::{Endpoint, Failure, LocalFuture, Report, Sequence, Transport};
use std::cell::Cell;
use std::time::Duration;

/// The fields in which a broker has a choice, by the end of their paths.
const FREE_FIELDS: &[&str] = &[
    // Texts, addresses and sizes.
    "error_message",
    "documentation",
    "client_host",
    "controller_id",
    "partition_size",
    "total_bytes",
    "usable_bytes",
    "log_dir",
    // Null or empty.
    "aborted_transactions",
    // The first response that shows a new id, time or placement.
    "InitProducerId.producer_id",
    "Fetch.session_id",
    "member_id",
    "topics.topic_id",
    "log_append_time_ms",
    "transaction_start_time_ms",
    "last_timestamp",
    "coordinator_epoch",
    "replica_nodes",
    "isr_nodes",
    // The next description checks these.
    "ConsumerGroupHeartbeat.member_epoch",
    "topic_partitions.topic_id",
    "topic_partitions.partitions",
    // Which of the available records are acquired, and how far the stored state trails.
    "acquired_records.first_offset",
    "acquired_records.last_offset",
    "DescribeShareGroupOffsets.groups.topics.partitions.start_offset",
    // With or without markers and aborted records.
    "partitions.lag",
    // A listing may have resources of others.
    "config_resources.resource_name",
];

#[test]
fn a_sequence_passes_and_altered_responses_are_rejected() {
    let (report, violations) =
        simulate(1, async |transport| Sequence::new(1).run(&transport, "test").await);
    assert_eq!((report.failure(), violations), (None, Vec::new()));
    let mut accepted = report.free_fields(250);
    assert!(!accepted.is_empty(), "no response was altered");
    accepted.retain(|path| !FREE_FIELDS.iter().any(|free| path.ends_with(free)));
    assert!(accepted.is_empty(), "the model does not check {accepted:#?}");
}

#[derive(Clone, Copy, PartialEq)]
enum Defect {
    /// Every third Produce or EndTxn loses its request or its response.
    Loss { is_reported: bool },
    /// Produce reports each offset but the first as one too high.
    WrongOffset,
}

struct Defective {
    inner: ScriptTransport,
    defect: Defect,
    writes: Cell<u32>,
    last_loss: Cell<Option<Instant>>,
}

impl Transport for Defective {
    fn client_id(&self) -> String {
        self.inner.client_id()
    }

    fn now(&self) -> Now {
        self.inner.now()
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<'_, ()> {
        self.inner.sleep(duration)
    }

    fn had_fault(&self, since: Instant) -> bool {
        self.defect == Defect::Loss { is_reported: true } && self.last_loss.get() >= Some(since)
    }

    fn call(
        &self,
        to: Option<Endpoint>,
        version: i16,
        request: Request,
    ) -> LocalFuture<'_, Result<Response, String>> {
        Box::pin(async move {
            if self.defect != Defect::WrongOffset
                && matches!(request, Request::Produce(_) | Request::EndTxn(_))
            {
                let count = self.writes.replace(self.writes.get() + 1);
                if count.is_multiple_of(3) {
                    if count.is_multiple_of(2) {
                        self.inner.call(to, version, request).await?;
                    }
                    self.last_loss.set(Some(self.now().at));
                    return Err("lost".into());
                }
            }
            let mut response = self.inner.call(to, version, request).await?;
            if let (Defect::WrongOffset, Response::Produce(body)) = (self.defect, &mut response) {
                let results = body.responses.iter_mut().flat_map(|it| &mut it.partition_responses);
                results.filter(|it| it.base_offset.0 > 0).for_each(|it| it.base_offset.0 += 1);
            }
            Ok(response)
        })
    }
}

fn run_with(defect: Defect) -> Report {
    let mut sequence = Sequence::new(2);
    sequence.retain(&|step, area| step <= 60 && ["logs", "transactions"].contains(&area));
    let client = async move |inner| {
        let transport =
            Defective { inner, defect, writes: Cell::default(), last_loss: Cell::default() };
        let report = sequence.run(&transport, "test").await;
        if defect == Defect::WrongOffset {
            report.shrink(&transport, "shrunk", LIMIT / 4).await
        } else {
            report
        }
    };
    simulate(2, client).0
}

#[test]
fn a_lost_response_is_allowed_only_with_a_fault() {
    assert_eq!(run_with(Defect::Loss { is_reported: true }).failure(), None);
    assert!(
        matches!(run_with(Defect::Loss { is_reported: false }).failure(), Some(Failure::Violation(why)) if why.contains("no response"))
    );
}

#[test]
fn a_wrong_offset_is_found_and_shrunk() {
    let report = run_with(Defect::WrongOffset);
    assert!(
        matches!(report.failure(), Some(Failure::Violation(why)) if why.contains("base_offset: expected")),
        "{:?}",
        report.failure()
    );
    assert!(report.steps().len() <= 2, "{:?}", report.steps());
}
