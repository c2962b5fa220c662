//! The actions that sequences consist of. An action draws its requests from the model's state, and
//! must work in every state, because shrinking removes the steps before it.

mod admin;
mod fetch;
mod groups;
mod logs;
mod produce;
pub(crate) mod share;
mod transactions;

use crate::client::{Client, Outcome, To};
use crate::model::TopicPartition;
use crate::transport::LocalFuture;
use klamm_protocol::ApiKey;
use klamm_protocol::id::{PartitionIndex, Uuid};

#[derive(Debug)]
pub(crate) struct Action {
    pub name: &'static str,
    /// The relative frequency within its area.
    pub weight: usize,
    /// The action is skipped on a cluster that lacks this API.
    pub api: ApiKey,
    pub run: for<'a> fn(&'a mut Client<'_>) -> LocalFuture<'a, Outcome>,
}

/// Lists actions as `weight Api function`.
macro_rules! actions {
    ($($weight:literal $api:ident $run:path),* $(,)?) => {
        &[$($crate::generate::Action {
            name: stringify!($run),
            weight: $weight,
            api: klamm_protocol::ApiKey::$api,
            run: |client| Box::pin($run(client)),
        }),*]
    };
}
use actions;

/// The name, the relative frequency and the actions of each area.
pub(crate) const AREAS: [(&str, usize, &[Action]); 4] = [
    ("logs", 4, logs::ACTIONS),
    ("transactions", 2, transactions::ACTIONS),
    ("groups", 4, groups::ACTIONS),
    ("admin", 2, admin::ACTIONS),
];

pub(crate) async fn set_up(client: &mut Client<'_>) -> Outcome {
    admin::set_up(client).await
}

pub(crate) async fn conclude(client: &mut Client<'_>) -> Outcome {
    Box::pin(groups::conclude(client)).await?;
    fetch::read_all(client).await
}

/// Awaits the restart of a node, and checks that everything is as before.
pub(crate) async fn restart(client: &mut Client<'_>, restart: LocalFuture<'_, ()>) -> Outcome {
    fetch::close_sessions(client).await?;
    client.update(|model| model.sessions.clear());
    restart.await;
    Box::pin(client.on_restarted()).await?;
    Box::pin(admin::after_restart(client)).await?;
    transactions::describe_transactions(client).await?;
    conclude(client).await
}

/// Removes what the sequence created. After a failure, the model may not know all of it.
pub(crate) async fn clean_up(client: &mut Client<'_>) -> Outcome {
    let acls = admin::remove_acls(client).await;
    let transactions = transactions::clean_up(client).await;
    let groups = groups::clean_up(client).await.and(Box::pin(share::clean_up(client)).await);
    admin::clean_up(client)
        .await
        .and(acls)
        .and(transactions)
        .and(groups)
        .and(fetch::close_sessions(client).await)
}

/// All areas draw from the same few names, so that their features meet.
const TOPICS: [&str; 3] = ["t0", "t1", "t2"];
pub(crate) const GROUPS: [&str; 2] = ["g0", "g1"];
const TRANSACTIONAL_IDS: [&str; 2] = ["p0", "p1"];

impl Client<'_> {
    fn name(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.model().prefix)
    }

    /// Draws a topic, which usually exists.
    fn topic(&self) -> String {
        let any = self.name(self.draw.pick(&TOPICS));
        let is_any = self.draw.chance(8);
        self.draw.any(self.model().topics.keys()).filter(|_| !is_any).cloned().unwrap_or(any)
    }

    /// The id of a topic. If it does not exist, an id that no topic has.
    fn topic_id(&self, name: &str) -> Uuid {
        self.model()
            .topics
            .get(name)
            .map_or(Uuid([name.bytes().last().unwrap_or(1); 16]), |topic| topic.id)
    }

    /// Draws a partition, which usually exists.
    fn partition(&self) -> TopicPartition {
        let topic = self.topic();
        let count = self.model().topics.get(&topic).map_or(1, |topic| topic.partitions.len());
        let index = if self.draw.chance(4) {
            count
        } else {
            self.draw.below(count).min(self.draw.below(count))
        };
        (topic, PartitionIndex(index as i32))
    }

    fn group(&self) -> String {
        self.name(self.draw.pick(&GROUPS))
    }

    fn transactional_id(&self) -> String {
        self.name(self.draw.pick(&TRANSACTIONAL_IDS))
    }

    /// Usually the right broker, and sometimes any.
    fn usually(&self, to: To) -> To {
        if self.draw.chance(95) { to } else { To::Any }
    }
}

/// Groups entries by topic, in the order of their first appearance.
fn by_topic<P, T>(
    entries: impl IntoIterator<Item = (String, P)>,
    topic: impl Fn(String, Vec<P>) -> T,
) -> Vec<T> {
    let mut topics: Vec<(String, Vec<P>)> = Vec::new();
    for (name, entry) in entries {
        match topics.iter_mut().find(|it| it.0 == name) {
            Some(known) => known.1.push(entry),
            None => topics.push((name, vec![entry])),
        }
    }
    topics.into_iter().map(|(name, entries)| topic(name, entries)).collect()
}
