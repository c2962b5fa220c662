//! `klamm dev --chaos`: injects scheduled and triggered faults into the development cluster, one at
//! a time.
//!
//! The broker has no code for this. Faults come from proxies, from admin requests, from stopping
//! and starting nodes, and from the file system layer.

mod control;
mod fault;
mod leaders;
mod ports;
mod proxy;
mod schedule;
mod timeline;
mod trigger;

pub(super) use ports::Ports;
pub(in crate::cli) use trigger::Trigger;

use super::nodes::Nodes;
use crate::cli::output::outln;
use anyhow::{Result, anyhow};
use clap::Args;
use control::{Control, NoWebPages, QUEUED_MAX, Triggered, Until, Waiter};
use fault::Fault;
use klamm_protocol::id::BrokerId;
use klamm_protocol::topic::name::is_internal;
use leaders::Leaders;
use proxy::{Proxy, Responses};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use timeline::{Source, State, Timeline};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::sleep;

#[derive(Debug, Args)]
pub(super) struct Options {
    /// Inject leader changes, restarts, stalled disks, lost responses, delays and coordinator
    /// moves, and print their timeline
    #[arg(long, conflicts_with = "secure")]
    pub(super) chaos: bool,
    /// Seed of the fault schedule. It repeats the faults, but not the timing of clients [default:
    /// random]
    #[arg(long, value_name = "N", requires = "chaos", conflicts_with = "secure")]
    seed: Option<u64>,
    /// Inject only the faults that are triggered with `klamm chaos` or over HTTP
    #[arg(long, requires = "chaos", conflicts_with_all = ["seed", "secure"])]
    no_schedule: bool,
}

/// Why a fault did not finish.
enum Problem {
    Skipped(String),
    Failed(anyhow::Error),
    /// A node failed to stop or to start, which ends `klamm dev`.
    Fatal(anyhow::Error),
}

pub(super) struct Chaos {
    ports: Ports,
    brokers: i32,
    /// `None` without a schedule.
    seed: Option<u64>,
    proxies: Vec<Arc<Proxy>>,
    timeline: Arc<Timeline>,
    triggered: mpsc::Receiver<Triggered>,
}

impl Chaos {
    /// Opens the proxies and the control endpoint.
    pub(super) async fn listen(
        options: &Options,
        ports: Ports,
        brokers: i32,
        is_public: bool,
    ) -> Result<Self> {
        let random = || u64::from(getrandom::u32().expect("the system gives random bytes"));
        let seed = (!options.no_schedule).then(|| options.seed.unwrap_or_else(random));
        let mut proxies = Vec::new();
        for node in 1..=brokers {
            let address = if is_public {
                (std::net::Ipv4Addr::UNSPECIFIED, ports.proxy(node).port()).into()
            } else {
                ports.proxy(node)
            };
            proxies.push(Proxy::spawn(bind(address).await?, ports.behind_proxy(node)));
        }
        let (timeline, (queue, triggered)) = (Arc::new(Timeline::new()), mpsc::channel(QUEUED_MAX));
        let control = Arc::new(Control { seed, brokers, timeline: Arc::clone(&timeline), queue });
        tokio::spawn(crate::monitoring::http::serve(
            bind(ports.control()).await?,
            Arc::new(NoWebPages(control)),
        ));
        Ok(Self { ports, brokers, seed, proxies, timeline, triggered })
    }

    /// Injects faults until a node fails, and returns the reason.
    pub(super) async fn run(&mut self, nodes: &mut Nodes<'_>) -> anyhow::Error {
        outln!("chaos: control endpoint http://{}", self.ports.control());
        match self.seed {
            Some(seed) => outln!(
                "chaos: `--seed {seed}` repeats this schedule of faults, but not the timing of \
                 clients"
            ),
            None => outln!("chaos: no schedule; trigger faults with `klamm chaos`"),
        }
        let mut leaders = self.leaders();
        let ready = tokio::select! {
            biased;
            why = nodes.first_to_end() => Err(why),
            ready = leaders.wait_until_in_sync() => ready,
        };
        if let Err(why) = ready {
            return why;
        }
        drop(leaders);
        let brokers = self.brokers;
        let mut steps =
            self.seed.into_iter().flat_map(|seed| schedule::steps(seed, brokers)).peekable();
        loop {
            let pause = steps.peek().map(|(pause, _)| *pause);
            let (fault, waiter) = tokio::select! {
                biased;
                why = nodes.first_to_end() => return why,
                Some(Triggered { fault, waiter }) = self.triggered.recv() => (fault, Some(waiter)),
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => (steps.next().expect("it was peeked").1, None),
            };
            if let Err(why) = self.inject(&fault, waiter, nodes).await {
                return why;
            }
        }
    }

    /// Applies a fault, records it, and responds to its trigger. Fails only if a node does.
    async fn inject(
        &self,
        fault: &Fault,
        mut waiter: Option<Waiter>,
        nodes: &mut Nodes<'_>,
    ) -> Result<()> {
        let source = if waiter.is_some() { Source::Trigger } else { Source::Schedule };
        let started = self.timeline.record(source, State::Started, fault, fault.to_string());
        let in_effect = || {
            if let Some(waiter) = waiter.take_if(|waiter| waiter.until == Until::InEffect) {
                drop(waiter.reply.send(started));
            }
        };
        let result = self.apply(fault, nodes, in_effect).await;
        let (state, message) = match &result {
            Ok(message) => (State::Finished, message.clone()),
            Err(Problem::Skipped(why)) => (State::Skipped, why.clone()),
            Err(Problem::Failed(why) | Problem::Fatal(why)) => (State::Failed, format!("{why:#}")),
        };
        let ended = self.timeline.record(source, state, fault, message);
        if let Some(waiter) = waiter {
            drop(waiter.reply.send(ended));
        }
        if let Err(Problem::Fatal(why)) = result { Err(why) } else { Ok(()) }
    }

    /// A fault with a duration calls `in_effect` when that duration begins.
    async fn apply(
        &self,
        fault: &Fault,
        nodes: &mut Nodes<'_>,
        in_effect: impl FnOnce(),
    ) -> Result<String, Problem> {
        let hold = async |duration_ms| {
            in_effect();
            sleep(Duration::from_millis(duration_ms)).await;
        };
        match *fault {
            Fault::LeaderChange { topic: None } => {
                self.move_leaders("the application's topics", |topic| !is_internal(topic)).await
            }
            Fault::LeaderChange { topic: Some(ref name) } => {
                if !self.leaders().has_topic(name).await.map_err(Problem::Failed)? {
                    return Err(Problem::Skipped(format!("topic {name:?} does not exist")));
                }
                self.move_leaders(&format!("topic {name:?}"), |topic| topic == name).await
            }
            Fault::CoordinatorMove {} => {
                self.move_leaders("the coordinators' topics", is_internal).await
            }
            Fault::Restart { broker, duration_ms } => {
                self.restart(broker, nodes, hold(duration_ms)).await
            }
            Fault::StallDisk { broker, duration_ms } => {
                let stall = nodes.stall_disks(index_of(broker));
                hold(duration_ms).await;
                drop(stall);
                self.restore(broker).await
            }
            Fault::FillDisk { broker, duration_ms } => {
                nodes.set_disks_full(index_of(broker), true);
                hold(duration_ms).await;
                nodes.set_disks_full(index_of(broker), false);
                self.restore(broker).await
            }
            Fault::LostResponses { broker, duration_ms } => {
                self.disturb(broker, Responses::Discarded, hold(duration_ms)).await;
                let broken: usize = self.proxies.iter().map(|proxy| proxy.take_broken()).sum();
                Ok(format!("closed {broken} connection(s) that lost responses"))
            }
            Fault::Delay { broker, duration_ms, delay_ms } => {
                self.disturb(
                    broker,
                    Responses::Delayed(Duration::from_millis(delay_ms)),
                    hold(duration_ms),
                )
                .await;
                Ok("responses are no longer delayed".to_owned())
            }
        }
    }

    async fn move_leaders(
        &self,
        topics: &str,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<String, Problem> {
        match self.leaders().rotate(is_selected).await.map_err(Problem::Failed)? {
            0 => Err(Problem::Skipped(format!(
                "found no partition of {topics} with a second in-sync replica"
            ))),
            moved => Ok(format!("changed the leader of {moved} partition(s) of {topics}")),
        }
    }

    async fn restart(
        &self,
        broker: i32,
        nodes: &mut Nodes<'_>,
        offline: impl Future<Output = ()>,
    ) -> Result<String, Problem> {
        let at = index_of(broker);
        nodes.stop_one(at).await.map_err(Problem::Fatal)?;
        offline.await;
        nodes.start_again(at).await.map_err(Problem::Fatal)?;
        self.restore(broker).await
    }

    async fn restore(&self, broker: i32) -> Result<String, Problem> {
        let mut leaders = self.leaders();
        leaders.wait_until_in_sync().await.map_err(Problem::Failed)?;
        // Otherwise the broker would lead nothing, and later faults on it would affect no client.
        leaders.restore(BrokerId(broker)).await.map_err(Problem::Failed)?;
        Ok(format!("broker {broker} is online and in sync"))
    }

    /// Changes the responses of one broker, or of all, while `during` runs.
    async fn disturb(
        &self,
        broker: Option<i32>,
        responses: Responses,
        during: impl Future<Output = ()>,
    ) {
        let selected =
            (1..).zip(&self.proxies).filter(|(id, _)| broker.is_none_or(|only| only == *id));
        selected.for_each(|(_, proxy)| proxy.set(responses));
        during.await;
        self.proxies.iter().for_each(|proxy| proxy.set(Responses::Forwarded));
    }

    /// New connections for each fault, since a restart closes the old ones.
    fn leaders(&self) -> Leaders {
        Leaders::new(self.ports, self.brokers)
    }
}

fn index_of(broker: i32) -> usize {
    usize::try_from(broker - 1).expect("the broker id was checked")
}

async fn bind(address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address).await.map_err(|e| {
        anyhow!("cannot listen on {address}: {e}; stop the process that uses it, or set --port")
    })
}
