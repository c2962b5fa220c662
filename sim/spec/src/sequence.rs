//! Draws, runs and shrinks sequences of actions.

use crate::checker::{encoded, errors, free_fields};
use crate::client::{Client, Exchange, Failure, Outcome};
use crate::draw::Draw;
use crate::generate::{self, AREAS, Action};
use crate::transport::{LocalFuture, Transport};
use klamm_protocol::ApiKey;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Uuid;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::Duration;

/// The steps that are drawn. A share group's step follows them.
const STEPS: usize = 120;

/// The steps that a seed gives. Each step has its own random stream, so removing one does not
/// change the decisions of the others.
#[derive(Clone, Debug)]
pub struct Sequence {
    seed: u64,
    steps: Vec<Step>,
    is_simulated: bool,
}

#[derive(Clone, Debug)]
struct Step {
    number: usize,
    area: &'static str,
    action: &'static Action,
}

impl Sequence {
    /// Draws a sequence. Each seed has its own frequencies of areas and actions.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let draw = Draw::new(seed, u64::MAX);
        let mut choices = Vec::new();
        for (area, weight, actions) in AREAS {
            let share = 100 * weight * draw.pick(&[1, 1, 4]);
            let total = actions.iter().map(|it| it.weight).sum::<usize>();
            for action in actions {
                choices.extend(std::iter::repeat_n(
                    (area, action),
                    (share * action.weight * draw.pick(&[0, 1, 1, 1, 1, 3])).div_ceil(total),
                ));
            }
        }
        let step = |number| {
            let (area, action) = *choices.get(draw.below(choices.len().max(1)))?;
            Some(Step { number, area, action })
        };
        let last = Step { number: STEPS + 1, area: "share", action: &generate::share::ACTIONS[0] };
        Self {
            seed,
            steps: (1..=STEPS).filter_map(step).chain([last]).collect(),
            is_simulated: false,
        }
    }

    /// Adds requests that a real cluster does not get. They give the consumer groups the longest
    /// session timeout, by configs that are not removed, and read the id of each automatically
    /// created topic.
    #[must_use]
    pub fn for_simulation(self) -> Self {
        Self { is_simulated: true, ..self }
    }

    /// Removes the steps that test this API.
    pub fn omit(&mut self, api: ApiKey) {
        self.steps.retain(|step| step.action.api != api);
    }

    /// Keeps the steps for whose number and area `keep` returns true.
    pub fn retain(&mut self, keep: &dyn Fn(usize, &str) -> bool) {
        self.steps.retain(|step| keep(step.number, step.area));
    }

    /// Runs the sequence and cleans up. Its resources are named `klamm-spec-{name}-…`, so `name`
    /// must be new to the cluster.
    // An unboxed future, and with it most of this crate, would be compiled by each crate that polls
    // it.
    pub fn run<'a>(
        &'a self,
        transport: &'a dyn Transport,
        name: &'a str,
    ) -> LocalFuture<'a, Report> {
        Box::pin(self.run_and_clean_up(transport, name))
    }

    async fn run_and_clean_up(&self, transport: &dyn Transport, name: &str) -> Report {
        let mut client = Client::new(transport, name);
        let mut outcome = client.connect().await;
        if outcome.is_ok() {
            outcome = self.run_steps(&mut client).await;
            match (&mut outcome, Box::pin(generate::clean_up(&mut client)).await) {
                (Err(Failure::Violation(why) | Failure::Undecided(why)), Err(also)) => {
                    *why += &format!("; the cleanup failed too: {also}")
                }
                (_, cleaned) => outcome = outcome.and(cleaned),
            }
        }
        if !client.brokers().is_empty() {
            outcome = outcome.and(client.disconnect().await);
        }
        let failure = outcome.err();
        Report {
            sequence: self.clone(),
            prefix: client.model().prefix.clone(),
            history: client.into_history(),
            failure,
        }
    }

    async fn run_steps(&self, client: &mut Client<'_>) -> Outcome {
        client.begin_step(self.seed, 0);
        if self.is_simulated {
            client.lengthen_sessions(&generate::GROUPS).await?;
        }
        Box::pin(generate::set_up(client)).await?;
        for step in &self.steps {
            if let Some(restart) = client.restart_before(step.number) {
                Box::pin(generate::restart(client, restart)).await?;
            }
            if client.model().cluster.versions(step.action.api).is_some() {
                client.begin_step(self.seed, step.number);
                (step.action.run)(client).await?;
                if self.is_simulated
                    && client.model().topics.values().any(|topic| topic.id == Uuid::ZERO)
                {
                    Box::pin(client.settle()).await?;
                }
            }
        }
        client.begin_step(self.seed, STEPS + 2);
        Box::pin(generate::conclude(client)).await
    }
}

/// The result of one run of a sequence.
pub struct Report {
    sequence: Sequence,
    prefix: String,
    history: Vec<Exchange>,
    failure: Option<Failure>,
}

impl Report {
    /// Why the sequence did not pass.
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// The numbers of the steps that were run.
    #[must_use]
    pub fn steps(&self) -> Vec<usize> {
        let last = self.history.last().map_or(0, |it| it.step);
        self.sequence.steps.iter().map(|it| it.number).filter(|number| *number <= last).collect()
    }

    /// The API and the error codes of each checked response.
    #[must_use]
    pub fn responses(&self) -> Vec<(ApiKey, Vec<ErrorCode>)> {
        self.history
            .iter()
            .filter_map(|it| {
                Some((it.request.api(), errors(it.call.version, it.response.as_ref().ok()?)))
            })
            .collect()
    }

    /// Tests the model itself: alters each API's largest response of up to `max_bytes`, and returns
    /// the fields in which that is accepted.
    #[must_use]
    pub fn free_fields(&self, max_bytes: usize) -> BTreeSet<String> {
        let mut all: Vec<_> =
            self.history.iter().filter_map(|it| Some((it, it.response.as_ref().ok()?))).collect();
        all.retain(|(it, response)| encoded(it.call.version, response).len() <= max_bytes);
        all.sort_by_cached_key(|(it, response)| {
            (response.api(), Reverse(encoded(it.call.version, response).len()))
        });
        all.dedup_by_key(|(_, response)| response.api());
        all.iter()
            .flat_map(|(it, response)| free_fields(&it.before, &it.request, &it.call, response))
            .collect()
    }

    /// The checked requests and their responses, with the prefix removed from names.
    #[must_use]
    pub fn transcript(&self) -> String {
        let mut text = String::new();
        for Exchange { step, call, request, response, .. } in &self.history {
            let action = self
                .sequence
                .steps
                .iter()
                .find(|it| it.number == *step)
                .map_or(if *step == 0 { "set_up" } else { "conclude" }, |it| it.action.name);
            let response = response.as_ref().map_or_else(Clone::clone, |it| format!("{it:?}"));
            let _ = writeln!(
                text,
                "step {step} ({action}), broker {}, v{}\n  > {request:?}\n  < {response}",
                call.broker, call.version
            );
        }
        text.replace(&self.prefix, "")
    }

    /// Removes steps as long as the same API's response is rejected, for at most `limit`. `name` is
    /// as for [`Sequence::run`].
    pub async fn shrink(mut self, transport: &dyn Transport, name: &str, limit: Duration) -> Self {
        let deadline = transport.now().at.after(limit);
        let (mut size, mut runs) = (self.steps().len() / 2, 0);
        while size > 0 && self.violated_api().is_some() {
            let before = self.steps();
            for removed in before[..before.len().saturating_sub(1)].rchunks(size) {
                if transport.now().at >= deadline {
                    return self;
                }
                let (mut shorter, kept) = (self.sequence.clone(), self.steps());
                shorter.retain(&|number, _| kept.contains(&number) && !removed.contains(&number));
                runs += 1;
                let report = shorter.run(transport, &format!("{name}-{runs}")).await;
                if report.violated_api() == self.violated_api() {
                    self = report;
                }
            }
            size = if size == 1 && self.steps().len() < before.len() { 1 } else { size / 2 };
        }
        self
    }

    fn violated_api(&self) -> Option<ApiKey> {
        self.history
            .last()
            .filter(|_| matches!(self.failure, Some(Failure::Violation(_))))
            .map(|it| it.request.api())
    }
}
