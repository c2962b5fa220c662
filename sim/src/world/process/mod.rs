//! An application process, which crashes at times chosen by the seed and is then restarted.

mod client;
mod runtime;
mod share;
mod transactional;

pub use client::{Consumer, Producer, Received};
pub use share::ShareConsumer;
pub use transactional::TransactionalProducer;

use crate::random::Random as _;
use crate::world::actor::{Actor, FromClient, ToClient};
use klamm_client::consumer::{self, GroupConfig, Isolation, Reset};
use klamm_client::io::Common;
use klamm_client::producer;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::rng;
use klamm_protocol::time::{Instant, Now, Timestamp};
use runtime::ProcessRuntime;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// The entry point of a process.
pub(crate) type MainFn = Box<dyn Fn(Process) -> MainFuture>;
/// Whether processes may start.
pub(crate) type Gate = Box<dyn Fn() -> bool>;
type MainFuture = Pin<Box<dyn Future<Output = ()>>>;

/// The maximum number of crashes per process.
const CRASHES_MAX: usize = 4;
/// How often a process that is waiting to start checks whether the topics exist.
const START_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A process's handle to the simulation: provides clocks and creates clients. Cheap to clone.
///
/// By default the clients do not create topics. Declare them with
/// [`World::topic`](crate::app::World::topic).
#[derive(Clone)]
pub struct Process {
    runtime: Rc<RefCell<ProcessRuntime>>,
    seed: u64,
    addresses: Vec<Address>,
    incarnation: u32,
}

impl Process {
    /// The number of times that the process has started: 1 before its first crash.
    #[must_use]
    pub fn incarnation(&self) -> u32 {
        self.incarnation
    }

    /// The simulated wall-clock time.
    #[must_use]
    pub fn time(&self) -> Timestamp {
        self.runtime.borrow().now().wall
    }

    /// The simulated time since the start of the run.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.runtime.borrow().now().at.0)
    }

    /// Sleeps for the given amount of simulated time.
    pub async fn sleep(&self, duration: Duration) {
        let until = self.runtime.borrow().now().at.after(duration);
        poll_fn(|cx| {
            let mut runtime = self.runtime.borrow_mut();
            if runtime.now().at >= until {
                return Poll::Ready(());
            }
            runtime.wait(cx.waker(), Some(until));
            Poll::Pending
        })
        .await;
    }

    /// Creates a producer with Kafka's defaults: idempotent, with `acks=all`.
    #[must_use]
    pub fn producer(&self) -> Producer {
        self.producer_with(|_| {})
    }

    /// Creates a producer whose default configuration is modified by `configure`.
    #[must_use]
    pub fn producer_with(&self, configure: impl FnOnce(&mut producer::Config)) -> Producer {
        let mut config = producer::Config::new(self.common());
        configure(&mut config);
        Producer::new(&self.runtime, producer::Producer::new(config, self.next_seed()))
    }

    /// Creates a transactional producer with Kafka's defaults. It fences all earlier producers with
    /// the same transactional id.
    #[must_use]
    pub fn transactional_producer(&self, transactional_id: &str) -> TransactionalProducer {
        self.transactional_producer_with(transactional_id, |_| {})
    }

    /// Creates a transactional producer whose default configuration is modified by `configure`.
    #[must_use]
    pub fn transactional_producer_with(
        &self,
        transactional_id: &str,
        configure: impl FnOnce(&mut producer::transactional::Config),
    ) -> TransactionalProducer {
        let mut config = producer::transactional::Config::new(
            producer::Config::new(self.common()),
            transactional_id,
        );
        configure(&mut config);
        TransactionalProducer::new(
            &self.runtime,
            producer::transactional::TransactionalProducer::new(config, self.next_seed()),
        )
    }

    /// Like [`consumer`](Self::consumer), but with `isolation.level=read_committed`. Commit its
    /// offsets in a transaction, with [`TransactionalProducer::commit`].
    #[must_use]
    pub fn transactional_consumer(&self, group: &str) -> Consumer {
        self.consumer_with(|config| {
            (config.group, config.isolation) = (Some(group_config(group)), Isolation::ReadCommitted)
        })
    }

    /// Creates a consumer in `group`. It has Kafka's defaults, except for
    /// `auto.offset.reset=earliest`, `enable.auto.commit=false` and `session.timeout.ms=10000`.
    #[must_use]
    pub fn consumer(&self, group: &str) -> Consumer {
        self.consumer_with(|config| config.group = Some(group_config(group)))
    }

    /// Creates a consumer whose default configuration is modified by `configure`. Unless
    /// `configure` gives it a group, assign its partitions with [`Consumer::send_command`].
    #[must_use]
    pub fn consumer_with(&self, configure: impl FnOnce(&mut consumer::Config)) -> Consumer {
        let mut config =
            consumer::Config { reset: Reset::Earliest, ..consumer::Config::new(self.common()) };
        configure(&mut config);
        Consumer::new(&self.runtime, consumer::Consumer::new(config, self.next_seed()))
    }

    /// Creates a member of a share group that subscribes to `topics`. Set the group's configs with
    /// [`World::group_config`](crate::app::World::group_config).
    #[must_use]
    pub fn share_consumer(&self, group: &str, topics: &[&str]) -> ShareConsumer {
        let config = klamm_client::share::Config::new(self.common(), group, topics.iter().copied());
        ShareConsumer::new(
            &self.runtime,
            klamm_client::share::ShareConsumer::new(config, self.next_seed()),
        )
    }

    fn common(&self) -> Common {
        Common { auto_create_topics: false, ..Common::new(self.addresses.clone()) }
    }

    fn next_seed(&self) -> u64 {
        self.seed.wrapping_add(self.runtime.borrow().next())
    }
}

fn group_config(group: &str) -> GroupConfig {
    GroupConfig {
        auto_commit: None,
        session_timeout: Duration::from_secs(10),
        ..GroupConfig::new(group)
    }
}

/// A waker that sets a flag.
#[derive(Debug)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

enum State {
    /// Starts at this time, or later if the topics do not exist yet.
    Down(Instant),
    Up(MainFuture),
    /// Its `main` has returned.
    Finished,
}

/// Runs one process.
pub(crate) struct Supervisor {
    main: MainFn,
    can_start: Gate,
    process: Process,
    state: State,
    /// The time and downtime of each remaining crash, with the next one last.
    crashes: Vec<(Instant, Duration)>,
    wake_flag: Arc<WakeFlag>,
    out: VecDeque<FromClient>,
}

impl Supervisor {
    /// Creates a supervisor whose process crashes at random times before `until`.
    pub(crate) fn new(
        name: &str,
        main: MainFn,
        (seed, until): (u64, u64),
        addresses: Vec<Address>,
        can_start: Gate,
    ) -> Self {
        let mut rng = rng::stream(seed, &format!("process {name}"));
        let count = if until == 0 { 0 } else { rng.random_range(0..=CRASHES_MAX) };
        let crash = |_| {
            (Instant(rng.random_range(0..until)), Duration::from_millis(rng.random_range(1..5_000)))
        };
        let mut crashes: Vec<(Instant, Duration)> = (0..count).map(crash).collect();
        crashes.shared_sort_by(|one, other| other.cmp(one));
        let process =
            Process { runtime: Rc::default(), seed: rng.random(), addresses, incarnation: 0 };
        let wake_flag = Arc::new(WakeFlag(AtomicBool::new(false)));
        Self {
            main,
            can_start,
            process,
            state: State::Down(Instant::default()),
            crashes,
            wake_flag,
            out: VecDeque::new(),
        }
    }

    fn start(&mut self, now: Now) {
        let runtime = ProcessRuntime::new(now, self.process.runtime.borrow().next());
        self.process = Process {
            runtime: Rc::new(RefCell::new(runtime)),
            incarnation: self.process.incarnation + 1,
            ..self.process.clone()
        };
        self.state = State::Up((self.main)(self.process.clone()));
        self.wake_flag.0.store(true, Ordering::Relaxed);
    }

    /// Terminates the current incarnation and enters `state`.
    fn end(&mut self, state: State) {
        let runtime = self.process.runtime.clone();
        self.out.append(&mut runtime.borrow_mut().terminate());
        self.state = state;
        // Discard any output that its destructors produced.
        runtime.borrow_mut().terminate();
    }

    /// Polls the process until it blocks.
    fn run_until_blocked(&mut self) {
        let waker = Waker::from(self.wake_flag.clone());
        while self.wake_flag.0.swap(false, Ordering::Relaxed) {
            let State::Up(main) = &mut self.state else { return };
            if main.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return self.end(State::Finished);
            }
        }
    }
}

impl Actor for Supervisor {
    fn handle(&mut self, now: Now, input: ToClient) {
        while let Some((_, down)) = self.crashes.pop_if(|(at, _)| *at <= now.at) {
            if matches!(self.state, State::Up(_)) {
                self.end(State::Down(now.at.after(down)));
            }
        }
        match self.state {
            State::Down(at) if at <= now.at && (self.can_start)() => self.start(now),
            State::Down(at) => self.state = State::Down(at.max(now.at.after(START_CHECK_INTERVAL))),
            State::Up(_) => self.process.runtime.borrow_mut().handle_input(now, input),
            State::Finished => {}
        }
        self.run_until_blocked();
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.out.pop_front().or_else(|| self.process.runtime.borrow_mut().poll())
    }

    fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::Down(at) => Some(at),
            State::Up(_) => self
                .process
                .runtime
                .borrow()
                .deadline()
                .into_iter()
                .chain(self.crashes.last().map(|(at, _)| *at))
                .min(),
            State::Finished => None,
        }
    }
}
