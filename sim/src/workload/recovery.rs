//! After the faults end, polls a node's metadata until the cluster has recovered: every broker is
//! registered and unfenced, every partition has a leader, and all replicas are in sync.

use super::script::{Client, requests};
use klamm_explore::show;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::metadata::MetadataResponse;
use std::time::Duration;

/// The pause between requests.
const PAUSE: Duration = Duration::from_millis(300);

/// `brokers` is the expected number of brokers.
pub(super) async fn run(mut client: Client, brokers: usize) {
    while !client.shared().borrow().missing.is_empty() {
        client.turn(PAUSE).await;
        if let Ok(response) = client.call_with_version(9, requests::all_metadata()).await {
            client.shared().borrow_mut().missing = missing(brokers, &response);
        }
    }
}

/// Describes what has not recovered yet.
fn missing(brokers: usize, response: &MetadataResponse) -> Vec<String> {
    let mut missing = Vec::new();
    if response.brokers.len() != brokers {
        let there: Vec<i32> = response.brokers.iter().map(|broker| broker.node_id.0).collect();
        missing.push(format!(
            "Metadata lists the brokers {}, expected {brokers} brokers",
            show::list(there)
        ));
    }
    for topic in &response.topics {
        let name = topic.name.as_deref().unwrap_or_default();
        for partition in &topic.partitions {
            let (isr, replicas): (SortedSet<_>, SortedSet<_>) =
                (partition.isr_nodes.iter().collect(), partition.replica_nodes.iter().collect());
            if partition.error_code != ErrorCode::NONE || isr != replicas {
                missing.push(format!(
                    "{name}-{} has not recovered [{}, leader {}, replicas {}, ISR {}]",
                    partition.partition_index,
                    partition.error_code,
                    partition.leader_id,
                    show::list(replicas),
                    show::list(isr)
                ));
            }
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::missing;
    use klamm_protocol::error::ErrorCode;
    use klamm_protocol::id::BrokerId;
    use klamm_protocol::wire::api::metadata::{
        MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    };

    fn cluster(isr: &[i32], error_code: ErrorCode) -> MetadataResponse {
        let ids = |all: &[i32]| all.iter().map(|id| BrokerId(*id)).collect();
        let broker =
            |id: &i32| MetadataResponseBroker { node_id: BrokerId(*id), ..Default::default() };
        let partition = MetadataResponsePartition {
            error_code,
            replica_nodes: ids(&[2, 1]),
            isr_nodes: ids(isr),
            ..Default::default()
        };
        let topic = MetadataResponseTopic { partitions: vec![partition], ..Default::default() };
        MetadataResponse {
            brokers: [1, 2].iter().map(broker).collect(),
            topics: vec![topic],
            ..Default::default()
        }
    }

    #[test]
    fn a_recovered_cluster_has_all_brokers_and_full_isrs() {
        assert!(missing(2, &cluster(&[1, 2], ErrorCode::NONE)).is_empty());
        assert_eq!(missing(3, &cluster(&[1, 2], ErrorCode::NONE)).len(), 1);
        assert_eq!(missing(2, &cluster(&[2], ErrorCode::NONE)).len(), 1);
        assert_eq!(missing(2, &cluster(&[1, 2], ErrorCode::LEADER_NOT_AVAILABLE)).len(), 1);
    }
}
