//! Ends a run by destroying its cluster. `klamm restore` fills a new node from the bucket as it was
//! at one moment of the load, although the restore is interrupted, the node crashes and the bucket
//! fails.

use super::host::{self, Host};
use super::{RESTART_DELAY, Runner, bucket, observe};
use crate::check::restore::Expected;
use crate::plan::Plan;
use crate::plan::{SECOND, TieringKnobs, nodes};
use crate::random::Random as _;
use crate::workload::script::{Script, requests};
use crate::world::bucket::Bucket;
use klamm_net::client::admin::Admin;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::api::fetch::{FetchRequest, PartitionData};
use klamm_protocol::wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use klamm_protocol::wire::batch::Batch;
use klamm_server::remote::restore;
use klamm_sys::clock::Clock;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// No plan has a node with this id.
const NODE: u32 = 1_001;
const ATTEMPTS: u32 = 30;
const PAUSE: Duration = Duration::from_millis(200);

impl Runner {
    pub(super) async fn restore(&mut self) -> Result<(), String> {
        let Some(((objects, expected), knobs)) =
            observe::oracle(|oracle| oracle.take_lost_bucket())?.zip(self.plan.tiering)
        else {
            return Ok(());
        };
        klamm_server::observer::install(None);
        for machine in self.machines() {
            self.madsim.kill(machine);
        }
        let knobs =
            TieringKnobs { outage: None, swap: None, damaged_at: None, full_at: None, ..knobs };
        let mut rng = rng::stream(self.plan.seed, "restore");
        let plan = Plan { tiering: Some(knobs), ..Plan::plain(self.plan.seed, 1) };
        let bucket = bucket::Client::of(Bucket::new(plan.seed, knobs, objects), &self.clock);
        let (sender, _events) = mpsc::unbounded_channel();
        let latency = self.latency(NODE, &sender);
        let disks = self.formatted(NODE, &latency, [(0, nodes::directory(NODE))].into_iter());
        let host = Arc::new(
            Host::new(&plan, NODE, disks, latency, sender).with_bucket(Some(bucket.clone())),
        );
        let machine = host::build(&self.madsim, &host);
        let crash_after = Duration::from_nanos(rng.random_range(0..4 * SECOND));
        let operator = self
            .madsim
            .create_node()
            .name("restore")
            .ip(IpAddr::V4(Ipv4Addr::new(10, 2, 0, 2)))
            .build();
        let clock = self.clock.clone();
        let task = operator.spawn(async move {
            restore_until_done(&*bucket, &clock, rng).await?;
            for partition in &expected {
                check(partition)
                    .await
                    .map_err(|what| format!("{}-{}: {what}", partition.topic, partition.index))?;
            }
            Ok(())
        });
        sleep(crash_after).await;
        self.madsim.kill(machine);
        host.crash(true);
        host.next_incarnation();
        sleep(Duration::from_nanos(RESTART_DELAY)).await;
        self.madsim.restart(machine);
        let verdict = task.await.expect("the operator is not killed");
        self.madsim.kill(machine);
        sleep(Duration::from_nanos(RESTART_DELAY)).await;
        host.release();
        verdict
    }
}

fn admin() -> Admin {
    Admin::new(vec![host::address(NODE)]).within(Duration::from_secs(5))
}

async fn restore_until_done(
    bucket: &dyn klamm_server::remote::Bucket,
    clock: &Clock,
    mut rng: Rng,
) -> Result<(), String> {
    let mut options = restore::Options::default();
    options.replication_factor = Some(1);
    options.configs =
        ["retention.ms", "retention.bytes"].map(|name| (name.to_owned(), "-1".to_owned())).into();
    let mut failure = String::new();
    for attempt in 0..ATTEMPTS {
        let mut admin = admin();
        let limit = if attempt < 3 { rng.random_range(0..3 * SECOND) } else { 600 * SECOND };
        let run = async {
            let plan = restore::plan(bucket, &mut admin, clock, &options).await?;
            restore::run(plan, bucket, &mut admin, &options, &|_| {}).await
        };
        match timeout(Duration::from_nanos(limit), run).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(why)) => failure = format!("{why:#}"),
            Err(_) => failure = "it does not end".to_owned(),
        }
        sleep(PAUSE).await;
    }
    Err(format!("it has failed {ATTEMPTS} times [{failure}]"))
}

/// Repeats a request, because the node may be down.
async fn ask<T>(
    admin: &mut Admin,
    request: klamm_protocol::Request,
    version: i16,
    result: fn(Response) -> Option<T>,
) -> Result<T, String> {
    for _ in 0..300 {
        if let Some(result) = admin.send(request.clone(), version).await.ok().and_then(result) {
            return Ok(result);
        }
        sleep(PAUSE).await;
    }
    Err(format!("{:?} does not succeed", request.api()))
}

async fn check(expected: &Expected) -> Result<(), String> {
    let mut admin = admin();
    let mut next = expected.offsets.start;
    let mut visible = Vec::new();
    loop {
        let data = fetch(&mut admin, expected, next).await?;
        if (data.error_code, data.log_start_offset..data.last_stable_offset)
            != (ErrorCode::NONE, expected.offsets.clone())
        {
            return Err(format!(
                "a fetch returned {} and the offsets {}..{}",
                data.error_code, data.log_start_offset, data.high_watermark
            ));
        }
        let batches = Batch::all(&requests::fetched_bytes(&data)).map_err(|why| why.to_string())?;
        let Some(last) = batches.last() else { break };
        next = last.header().next_offset();
        let mut is_visible = requests::visibility(&data);
        visible.extend(batches.iter().filter(|it| is_visible(it)).map(|it| *it.header()));
    }
    if expected.visible.as_ref().is_some_and(|all| *all != visible) {
        return Err("read_committed does not return exactly the committed records".to_owned());
    }
    for (group, offset) in &expected.groups {
        let topic = OffsetFetchRequestTopic {
            name: expected.topic.clone(),
            partition_indexes: vec![expected.index],
        };
        let request = OffsetFetchRequest {
            group_id: group.clone(),
            topics: Some(vec![topic]),
            ..Default::default()
        };
        let committed = |response| {
            let Response::OffsetFetch(response) = response else { return None };
            let partition =
                response.topics.first()?.partitions.first().filter(|it| it.error_code.is_none())?;
            response.error_code.is_none().then_some(partition.committed_offset)
        };
        let found = ask(&mut admin, request.into(), 7, committed).await?;
        if found != *offset {
            return Err(format!("a group resumes at offset {found} instead of {offset} [{group}]"));
        }
    }
    Ok(())
}

/// Waits for records, unless `offset` is the end.
async fn fetch(
    admin: &mut Admin,
    expected: &Expected,
    offset: Offset,
) -> Result<PartitionData, String> {
    let is_end = offset >= expected.offsets.end;
    let request = FetchRequest {
        isolation_level: 1,
        max_wait_ms: if is_end { 0 } else { 500 },
        ..Script::fetch_request((&expected.topic, expected.index.0), offset)
    };
    let served = |response| {
        let Response::Fetch(mut response) = response else { return None };
        let data = response.responses.pop()?.partitions.pop()?;
        let is_ready = data.error_code.is_none() && data.log_start_offset != Offset::UNKNOWN;
        (is_ready || data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE).then_some(data)
    };
    for _ in 0..100 {
        let data = ask(admin, request.clone().into(), 11, served).await?;
        if is_end
            || !data.error_code.is_none()
            || data.records.as_ref().is_some_and(|records| !records.is_empty())
        {
            return Ok(data);
        }
    }
    Err(format!("a fetch from offset {offset} returns nothing"))
}
