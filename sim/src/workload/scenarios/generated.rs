//! A generated sequence of valid and invalid requests, whose responses the executable specification
//! checks in every field.

use super::Cluster;
use crate::random::Random as _;
use crate::workload::script::{Outcome, ScriptTransport};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::rng;
use klamm_protocol::time::Now;
use klamm_protocol::wire::api::alter_client_quotas::{EntryData, OpData};
use klamm_protocol::wire::api::describe_client_quotas::DescribeClientQuotasRequest;
use klamm_protocol::{ApiKey, Request, Response};
use klamm_spec::{Endpoint, LocalFuture, Sequence, Transport};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

/// No sequence takes longer.
const HOUR_MS: u64 = 3_600_000;

pub(super) async fn run(cluster: &Cluster) -> Outcome {
    let plan = &cluster.plan;
    let mut sequence = Sequence::new(plan.seed).for_simulation();
    // The specification does not cover the expiry of offsets and transactional ids.
    sequence.retain(&|_, area| area != "groups" || !plan.idles);
    if plan.transactions.is_some_and(|knobs| knobs.id_expiration_ms < HOUR_MS) {
        sequence.retain(&|_, area| area != "transactions");
        sequence.omit(ApiKey::TxnOffsetCommit);
    }
    // Only these plans expect the share coordinator's topic.
    sequence.retain(&|_, area| area != "share" || plan.share_group.is_some());
    remove_quotas(cluster).await?;
    let rng = &mut rng::stream(plan.seed, "restarts between steps");
    let before_steps = (0..rng.random_range(0..3)).map(|_| rng.random_range(30..=120)).collect();
    let transport = Restarting {
        inner: ScriptTransport::new(cluster.fork(), cluster.client, cluster.entry),
        cluster,
        before_steps,
        retried: RefCell::default(),
    };
    let report = sequence.run(&transport, "sim").await;
    let Some(failure) = report.failure().map(ToString::to_string) else { return Ok(()) };
    let (step, transcript) = (report.steps().pop().unwrap_or(0), report.transcript());
    let request =
        transcript.lines().rev().find_map(|line| line.strip_prefix("  > ")).unwrap_or_default();
    Err(format!("{} [step {step}: {request:.600}]", failure.lines().next().unwrap_or_default()))
}

/// A sequence skips fetch sessions and long polls if any client has a quota.
async fn remove_quotas(cluster: &Cluster) -> Outcome {
    let quotas = cluster.call(cluster.entry, DescribeClientQuotasRequest::default()).await?;
    for entry in quotas.entries.unwrap_or_default() {
        let values = entry.values.into_iter();
        let ops = values.map(|it| OpData { key: it.key, value: it.value, remove: true }).collect();
        cluster.alter_quotas(EntryData { entity: entry.entity, ops }).await?;
    }
    Ok(())
}

/// The transactional id of a write that failed because its broker could not ask the coordinator.
fn unverified_id(version: i16, request: &Request, response: &Response) -> Option<String> {
    match (request, response) {
        (Request::Produce(request), Response::Produce(response)) => {
            let results = || response.responses.iter().flat_map(|topic| &topic.partition_responses);
            let has = |code| results().any(|it| it.error_code == code);
            // Beside a write that succeeded, that error is about a sequence gap.
            let is_unverified = has(ErrorCode::NOT_ENOUGH_REPLICAS) && !has(ErrorCode::NONE);
            request.transactional_id.clone().filter(|_| is_unverified)
        }
        (Request::TxnOffsetCommit(request), Response::TxnOffsetCommit(response)) => {
            let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
            let code = if version < 2 {
                ErrorCode::COORDINATOR_NOT_AVAILABLE
            } else {
                ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            };
            results.any(|it| it.error_code == code).then(|| request.transactional_id.clone())
        }
        _ => None,
    }
}

/// Asks the runner to restart a node before some steps.
struct Restarting<'a> {
    inner: ScriptTransport,
    cluster: &'a Cluster,
    before_steps: Vec<usize>,
    /// The brokers and transactional ids for which a write was repeated.
    retried: RefCell<BTreeSet<(Option<Endpoint>, String)>>,
}

impl Transport for Restarting<'_> {
    fn client_id(&self) -> String {
        self.inner.client_id()
    }

    fn now(&self) -> Now {
        self.inner.now()
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<'_, ()> {
        self.inner.sleep(duration)
    }

    fn call(
        &self,
        to: Option<Endpoint>,
        version: i16,
        request: Request,
    ) -> LocalFuture<'_, Result<Response, String>> {
        Box::pin(async move {
            let response = self.inner.call(to.clone(), version, request.clone()).await?;
            let id =
                unverified_id(version, &request, &response).filter(|_| self.cluster.plan.nodes > 1);
            // A broker notices that an earlier fault has broken its connection to a coordinator
            // only when it next uses it.
            if id.is_some_and(|id| self.retried.borrow_mut().insert((to.clone(), id))) {
                self.inner.disconnect();
                return self.inner.call(to, version, request).await;
            }
            Ok(response)
        })
    }

    fn restart_before(&self, step: usize) -> Option<LocalFuture<'_, ()>> {
        let restart = async {
            self.inner.disconnect();
            // Coordinators commit their background writes meanwhile.
            self.sleep(self.cluster.bounds.slack).await;
            self.cluster.shared().borrow_mut().awaits_restart = true;
            self.cluster.await_restart().await;
        };
        self.before_steps.contains(&step).then(|| Box::pin(restart) as LocalFuture<'_, ()>)
    }
}
