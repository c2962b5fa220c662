//! Asks a running cluster what replacing one of its nodes would break.

use super::Report;
use crate::cli::ask::address;
use crate::cli::program::Program;
use crate::client::admin::Admin;

impl Report {
    pub(super) async fn add_live(&mut self, admin: &mut Admin) -> Result<(), String> {
        let metadata = admin.metadata(None).await?;
        if let Some((ours, theirs)) = self.cluster.as_ref().zip(metadata.cluster_id.as_ref()).filter(|(ours, theirs)| ours != theirs) {
            return Err(format!("the directories belong to cluster {ours}, but the brokers to cluster {theirs}"));
        }
        for broker in &metadata.brokers {
            let (id, at) = (broker.node_id, address(broker));
            match Program::at(admin, &at).await? {
                program if program.is_supported() => self.served.push(format!("live: broker {id} runs {program}")),
                program => self.refused.push(format!("broker {id} runs {program}; klamm runs beside Kafka 3.9 to 4.3")),
            }
        }
        if self.delegation_tokens > 0 {
            self.refused.push(format!("{} delegation token(s) could not be used to log in; expire them first", self.delegation_tokens));
        }
        let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        if let lagging @ 1.. = partitions.filter(|it| it.isr_nodes.len() < it.replica_nodes.len()).count() {
            self.warnings.push(format!("{lagging} partition(s) are not in sync; stop no node before `klamm cluster health` succeeds"));
        }
        Ok(())
    }
}
