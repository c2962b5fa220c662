//! The health of each broker: whether it responds, its alerts, and the log directories that are
//! stalled, slow or full.

use crate::cli::ask::address;
use klamm_core::broker::legacy;
use klamm_metadata::controller::DirCondition;
use klamm_net::client::admin::Admin;
use klamm_protocol::wire::api::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResult};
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
        let mut request = DescribeLogDirsRequest { klamm_wants_health: true, ..Default::default() };
        legacy::ask_for_dir_conditions(&mut request);
        let (at, request) = (address(broker), Request::DescribeLogDirs(request));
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
    let code = legacy::dir_condition(dir).unwrap_or(dir.klamm_condition);
    let condition = DirCondition::from_code(code)?;
    (condition != DirCondition::Healthy).then(|| condition.name())
}
