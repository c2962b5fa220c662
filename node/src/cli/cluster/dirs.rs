//! The log directories that are stalled, slow or full.

use crate::cli::ask::address;
use crate::client::admin::Admin;
use klamm_core::broker::HEALTH_TOPIC;
use klamm_core::controller::DirCondition;
use klamm_core::protocol::{Request, Response};
use klamm_core::wire::api::describe_log_dirs::{DescribableLogDirTopic, DescribeLogDirsRequest, DescribeLogDirsResult};
use klamm_core::wire::api::metadata::MetadataResponse;
use std::time::Duration;

/// A broker that does not respond shows in the ISRs.
const TIMEOUT: Duration = Duration::from_secs(2);

/// One sentence for each directory that is not healthy. Apache Kafka and older releases report none.
pub(super) async fn problems(admin: &mut Admin, metadata: &MetadataResponse) -> Vec<String> {
    let mut problems = Vec::new();
    for broker in &metadata.brokers {
        let topics = Some(vec![DescribableLogDirTopic { topic: HEALTH_TOPIC.to_owned(), partitions: Vec::new() }]);
        let (at, request) = (address(broker), Request::DescribeLogDirs(DescribeLogDirsRequest { topics }));
        if let Ok(Ok(Response::DescribeLogDirs(response))) = tokio::time::timeout(TIMEOUT, admin.send_to(&at, request, 4)).await {
            let describe = |dir: &DescribeLogDirsResult| {
                Some(format!("log directory {} of broker {} is {}", dir.log_dir.escape_debug(), broker.node_id, problem(dir)?))
            };
            problems.extend(response.results.iter().filter_map(describe));
        }
    }
    problems
}

fn problem(dir: &DescribeLogDirsResult) -> Option<&'static str> {
    let code = dir.topics.iter().find(|topic| topic.name == HEALTH_TOPIC)?.partitions.first()?.partition_index.0;
    DirCondition::ALL
        .get(usize::try_from(code).ok()?)
        .filter(|condition| **condition != DirCondition::Healthy)
        .map(|condition| condition.name())
}
