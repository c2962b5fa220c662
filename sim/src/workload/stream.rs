//! A client that writes at a steady rate, without waiting for the cluster. It accepts any response;
//! the rules check what the nodes do.

use super::SharedState;
use super::script::{Outcome, Script, ScriptActor, produce_request, requests};
use crate::plan::bounds::REQUEST_TIMEOUT;
use crate::world::actor::Actor;
use klamm_protocol::wire::api::create_topics::CreateTopicsRequest;
use std::time::Duration;

/// Creates a topic through `entry`, and sends it `count` records with acks=0, one per `interval`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stream {
    pub(crate) topic: &'static str,
    pub(crate) entry: u32,
    pub(crate) replicas: i16,
    pub(crate) count: u32,
    pub(crate) interval: Duration,
}

impl Stream {
    pub(crate) fn client(self, shared: &SharedState) -> Box<dyn Actor> {
        Box::new(ScriptActor::new(shared, REQUEST_TIMEOUT, move |script| async move {
            drop(self.run(&script).await)
        }))
    }

    async fn run(self, script: &Script) -> Outcome {
        let topics = vec![requests::plain_topic(self.topic, 1, self.replicas)];
        let request = CreateTopicsRequest { topics, timeout_ms: 4_000, validate_only: false };
        script.call(self.entry, request).await?;
        script.sleep(Duration::from_secs(1)).await;
        let (leader, _) = script.leader(self.entry, (self.topic, 0)).await?;
        for _ in 0..self.count {
            script.send(leader, produce_request((self.topic, 0), 0, &script.record(8))).await?;
            script.sleep(self.interval).await;
        }
        Ok(())
    }
}
