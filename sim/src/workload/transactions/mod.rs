//! The transactional workload.
//!
//! ```text
//!   writers ──► txn-in ──► processors (consume, transform, produce) ──► txn-out
//!       └─────► txn-keyed                                    read_committed readers check all three
//! ```
//!
//! Writers commit, abort and abandon transactions, in both protocol versions. Every process crashes
//! now and then, rivals fence them, and some of their requests are duplicated. The [`Ledger`] has
//! the rules.

mod abandoner;
mod aborter;
mod downgrade;
mod duplicates;
mod ledger;
mod readers;
mod writers;

pub(crate) use ledger::Ledger;

use super::{SharedState, topics_created};
use crate::plan::Plan;
use crate::plan::transactions::TransactionKnobs;
use crate::random::Random as _;
use crate::world::actor::{Actor, ClientId};
use crate::world::process::{Process, Supervisor};
use duplicates::Duplicator;
use klamm_protocol::address::Address;
use klamm_protocol::rng::{self, Rng};
use std::time::Duration;

/// The id of the first client.
const FIRST: u32 = 640;
/// The id of the final reader.
const LAST_READER: u32 = 480;

/// The context of each process in the workload.
#[derive(Clone)]
struct Context {
    knobs: TransactionKnobs,
    shared: SharedState,
    seed: u64,
    /// Distinguishes the processes of one kind.
    number: u32,
    rack: Option<String>,
    has_consumer_protocol: bool,
    /// Whether retention deletes from the keyed topic.
    is_trimmed: bool,
}

impl Context {
    fn of(plan: &Plan, shared: &SharedState, number: u32) -> Option<Self> {
        Some(Self {
            knobs: plan.transactions?,
            shared: shared.clone(),
            seed: plan.seed,
            number,
            rack: plan.rack_of(number),
            has_consumer_protocol: plan.consumer_session().is_some(),
            is_trimmed: plan.trim.is_some_and(|trim| trim.retention.is_some()),
        })
    }

    fn rng(&self, it: &Process, role: &str) -> Rng {
        rng::stream(
            self.seed,
            &format!("transactional {role} {} in life {}", self.number, it.incarnation()),
        )
    }

    fn is_draining(&self) -> bool {
        self.shared.borrow().draining
    }

    /// Applies `act` to the ledger, and records its error as a violation.
    fn check(&self, act: impl FnOnce(&mut Ledger) -> Result<(), String>) {
        let shared = &mut *self.shared.borrow_mut();
        if let Err(what) = act(&mut shared.transactions) {
            shared.violations.push(format!("transactions: {what}"));
        }
    }

    fn spawn<F: Future<Output = ()> + 'static>(
        self,
        role: &str,
        until: u64,
        at: &[Address],
        main: fn(Process, Self) -> F,
    ) -> Box<dyn Actor> {
        let name = format!("{role} {}", self.number);
        let seed = self.seed;
        let percent = self.knobs.duplicates;
        let gate = topics_created(&self.shared);
        let main = Box::new(move |it| Box::pin(main(it, self.clone())) as _);
        let process = Supervisor::new(&name, main, (seed, until), at.to_vec(), gate);
        let rng = rng::stream(seed, &format!("duplicates of {name}"));
        Box::new(Duplicator::new(process, percent, rng))
    }
}

async fn pause(it: &Process, rng: &mut Rng, most: Duration) {
    it.sleep(most.mul_f64(rng.random())).await;
}

/// The clients that run during the load. Processes 2 and 3 of a kind are the rivals of 0 and 1.
pub(crate) fn clients(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
) -> Vec<(ClientId, Box<dyn Actor>)> {
    let count = plan.transactions.map_or(0, |knobs| if knobs.has_rivals { 4 } else { 2 });
    let contexts = |count| (0..count).filter_map(|number| Context::of(plan, shared, number));
    let writers =
        contexts(count).map(|context| context.spawn("writer", plan.load, at, writers::write));
    let processors = contexts(count.min(3))
        .map(|context| context.spawn("processor", plan.load, at, writers::process));
    let readers =
        contexts(2).map(|context| context.spawn("reader", 0, at, readers::read_continuously));
    let watcher =
        contexts(1).map(|context| context.spawn("offset watcher", 0, at, readers::watch_offsets));
    let aborter = contexts(1).map(|context| aborter::client(context, plan));
    let abandoner = contexts(1).map(|context| abandoner::client(context, plan));
    let operator = contexts(1)
        .filter(|context| context.knobs.is_downgraded)
        .map(|context| downgrade::client(context, plan));
    let all = readers.chain(writers).chain(processors).chain(watcher);
    (FIRST..).map(ClientId).zip(all.chain(aborter).chain(abandoner).chain(operator)).collect()
}

/// The final reader, which waits until all committed records are visible.
pub(crate) fn last_reader(
    plan: &Plan,
    at: &[Address],
    shared: &SharedState,
) -> Option<(ClientId, Box<dyn Actor>)> {
    Some((
        ClientId(LAST_READER),
        Context::of(plan, shared, 0)?.spawn("last reader", 0, at, readers::read_all),
    ))
}
