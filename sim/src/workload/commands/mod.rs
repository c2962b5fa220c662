//! Clients that run the logic of the `klamm` commands, and check its results against the responses
//! that it has received.

mod lag;
mod reassign;
mod reset;
mod session;

use super::SharedState;
use super::script::{Outcome, ScriptActor};
use crate::plan::Plan;
use crate::plan::bounds::REQUEST_TIMEOUT;
use crate::random::Random as _;
use crate::world::actor::{BoxedActor, ClientId};
use klamm_protocol::rng::{self, Rng};
use session::Session;
use std::time::Duration;

const REASSIGN: ClientId = ClientId(750);
const RESET: ClientId = ClientId(751);
const LAG_MONITOR: ClientId = ClientId(635);

pub(super) fn clients(plan: &Plan, shared: &SharedState) -> Vec<(ClientId, BoxedActor)> {
    let mut all = Vec::new();
    if plan.commands.is_some() && plan.operator.is_some() {
        all.push(operator(RESET, plan, shared, reset::run));
        all.extend((plan.nodes > 1).then(|| operator(REASSIGN, plan, shared, reassign::run)));
    }
    if plan.has_lag_monitor && !plan.groups.is_empty() {
        all.push(client(LAG_MONITOR, plan, shared, lag::run));
    }
    all
}

/// A client that runs `main` once the topics exist. An error of `main` is a violation.
fn client(
    id: ClientId,
    plan: &Plan,
    shared: &SharedState,
    main: impl AsyncFnOnce(&mut Session, &Plan, &mut Rng) -> Outcome + 'static,
) -> (ClientId, BoxedActor) {
    let (plan, mut rng) = (plan.clone(), rng::stream(plan.seed, &format!("command {}", id.0)));
    let actor = ScriptActor::new(shared, REQUEST_TIMEOUT, move |script| async move {
        while !script.shared().borrow().topics_created {
            script.sleep(Duration::from_millis(500)).await;
        }
        let mut session = Session::new(&script, id, &plan);
        let violation = main(&mut session, &plan, &mut rng).await.err();
        script.shared().borrow_mut().violations.extend(violation);
    });
    (id, Box::new(actor))
}

/// Runs commands until the faults end. Some are interrupted, and run again with the same arguments.
fn operator(
    id: ClientId,
    plan: &Plan,
    shared: &SharedState,
    command: impl AsyncFn(&mut Session, &Plan, &mut Rng) -> Outcome + 'static,
) -> (ClientId, BoxedActor) {
    client(id, plan, shared, async move |session, plan, rng| {
        let every = Duration::from_nanos(plan.commands.expect("the plan has commands"));
        while !session.have_faults_ended() {
            session.script.sleep(every.mul_f64(rng.random_range(1.0..3.0))).await;
            if rng.random_ratio(1, 3) {
                session.begin(rng.random_range(1..10));
                command(session, plan, &mut rng.clone()).await?;
            }
            session.begin(usize::MAX);
            command(session, plan, rng).await?;
        }
        Ok(())
    })
}
