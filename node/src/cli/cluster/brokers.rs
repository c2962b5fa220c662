//! The health of each broker: whether it responds, its alerts, and the log directories that are
//! stalled, slow or full.

use crate::cli::ask::address;
use klamm_core::broker::HEALTH_TOPIC;
use klamm_metadata::controller::DirCondition;
use klamm_net::client::admin::Admin;
use klamm_protocol::wire::api::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsRequest, DescribeLogDirsResult,
};
use klamm_protocol::wire::api::metadata::MetadataResponse;
use klamm_protocol::{Request, Response};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);

/// One sentence for each finding.
#[derive(Debug)]
pub(super) struct Findings {
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// Apache Kafka and older releases report no alerts, and nothing about their directories.
pub(super) async fn findings(admin: &mut Admin, metadata: &MetadataResponse) -> Findings {
    let (mut problems, mut warnings) = (Vec::new(), Vec::new());
    for broker in &metadata.brokers {
        let topics = Some(vec![DescribableLogDirTopic {
            topic: HEALTH_TOPIC.to_owned(),
            partitions: Vec::new(),
        }]);
        let (at, request) =
            (address(broker), Request::DescribeLogDirs(DescribeLogDirsRequest { topics }));
        let describe = |dir: &DescribeLogDirsResult| {
            Some(format!(
                "log directory {} of broker {} is {}",
                dir.log_dir.escape_debug(),
                broker.node_id,
                problem(dir)?
            ))
        };
        // A broker that has died stays in the ISRs until its session expires.
        match tokio::time::timeout(TIMEOUT, admin.send_to(&at, request, 4)).await {
            Ok(Ok(Response::DescribeLogDirs(response))) => {
                problems.extend(response.results.iter().filter_map(describe));
                for alert in response.klamm_alerts {
                    let list = if alert.is_error { &mut problems } else { &mut warnings };
                    // Several brokers can report one condition of the cluster.
                    if !list.contains(&alert.message) {
                        list.push(alert.message);
                    }
                }
            }
            Ok(Err(why)) => {
                problems.push(format!("broker {} does not respond: {why:#}", broker.node_id))
            }
            Ok(Ok(_)) | Err(_) => {
                problems.push(format!("broker {} does not respond", broker.node_id))
            }
        }
    }
    Findings { problems, warnings }
}

fn problem(dir: &DescribeLogDirsResult) -> Option<&'static str> {
    let code = dir
        .topics
        .iter()
        .find(|topic| topic.name == HEALTH_TOPIC)?
        .partitions
        .first()?
        .partition_index
        .0;
    DirCondition::ALL
        .get(usize::try_from(code).ok()?)
        .filter(|condition| **condition != DirCondition::Healthy)
        .map(|condition| condition.name())
}
