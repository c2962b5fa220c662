//! Share sessions in which each fetch accepts the records of the one before.

use super::Client;
use super::connection::{Broker, Connection};
use anyhow::Result;
use klamm_protocol::wire::api::share_fetch::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ShareFetchRequest,
};

const ACCEPT: i8 = 1;
/// Java's `max.poll.records`.
const MAX_RECORDS: i32 = 500;

#[derive(clap::Args)]
pub(super) struct Options {
    topic: String,
    group: String,
    /// Members that have joined the group. Each fetches from one partition.
    members: Vec<String>,
}

impl Options {
    pub(super) async fn clients(&self, broker: &Broker) -> Result<Vec<Member>> {
        let topic = broker.topic(&self.topic).await?;
        let mut clients = Vec::new();
        for (member, &partition_index) in self.members.iter().zip(topic.partitions.iter().cycle()) {
            let partitions = vec![FetchPartition { partition_index, ..Default::default() }];
            let request = ShareFetchRequest {
                group_id: Some(self.group.clone()),
                member_id: Some(member.clone()),
                max_wait_ms: 20,
                min_bytes: 1,
                max_bytes: 1 << 20,
                max_records: MAX_RECORDS,
                batch_size: MAX_RECORDS,
                topics: vec![FetchTopic { topic_id: topic.id, partitions }],
                ..Default::default()
            };
            clients.push(Member { connection: broker.connect().await?, request });
        }
        Ok(clients)
    }
}

pub(super) struct Member {
    connection: Connection,
    request: ShareFetchRequest,
}

impl Client for Member {
    async fn step(&mut self) -> Result<u64> {
        let response = self.connection.call(self.request.clone()).await?;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let (mut accepted, mut records) = (Vec::new(), 0);
        for acquired in partitions.flat_map(|partition| &partition.acquired_records) {
            let (first_offset, last_offset) = (acquired.first_offset, acquired.last_offset);
            let acknowledge_types = vec![ACCEPT];
            accepted.push(AcknowledgementBatch { first_offset, last_offset, acknowledge_types });
            records += u64::try_from(last_offset.since(first_offset) + 1)?;
        }
        self.request.share_session_epoch += 1;
        self.request.topics[0].partitions[0].acknowledgement_batches = accepted;
        Ok(records)
    }
}
