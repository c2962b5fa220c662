//! Begins transactions with ids that are never used again, so that only their timeout can end them.

use super::Context;
use crate::plan::Plan;
use crate::plan::transactions::INPUT;
use crate::workload::script::{Outcome, Script, ScriptActor, Transactor};
use crate::world::actor::Actor;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a transaction, and the time until the next. One is open during most failovers.
const TIMEOUT: Duration = Duration::from_secs(4);

pub(super) fn client(context: Context, plan: &Plan) -> Box<dyn Actor> {
    let shared = context.shared.clone();
    let brokers = plan.brokers().collect::<Vec<_>>();
    let main = move |script: Script| async move {
        for (number, source) in
            brokers.into_iter().cycle().enumerate().take_while(|_| !context.is_draining())
        {
            let has_begun = context.shared.borrow().topics_created
                && begin(&script, source, &format!("abandoned-{number}")).await.is_ok();
            script.sleep(if has_begun { TIMEOUT } else { TIMEOUT / 4 }).await;
        }
    };
    Box::new(ScriptActor::new(&shared, REQUEST_TIMEOUT, main))
}

/// It writes no record, which would hold back the other clients' `read_committed` consumers.
async fn begin(script: &Script, source: u32, id: &str) -> Outcome {
    let coordinator = script.coordinator(source, 1, id).await?;
    let producer = Transactor::init(script, coordinator, id, TIMEOUT).await?;
    producer.add(script, coordinator, INPUT).await.map(drop)
}
