//! A process of the application: starts, crashes as its seed decides, and starts anew.

mod client;
mod share;
mod shell;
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
use shell::Shell;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// What a process does, from its start on.
pub(crate) type Main = Box<dyn Fn(Process) -> Life>;
/// Whether processes may start.
pub(crate) type Gate = Box<dyn Fn() -> bool>;
type Life = Pin<Box<dyn Future<Output = ()>>>;

/// A process crashes so often at most.
const CRASHES_MAX: usize = 4;
/// It is looked so often whether the topics are there.
const LOOK: Duration = Duration::from_millis(50);

/// What a process has of the world: time, and clients of the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Process {
    shell: Rc<RefCell<Shell>>,
    seed: u64,
    at: Vec<Address>,
    life: u32,
}

impl Process {
    /// How often it has started, this time included.
    #[must_use]
    pub fn life(&self) -> u32 {
        self.life
    }

    /// The wall clock.
    #[must_use]
    pub fn time(&self) -> Timestamp {
        self.shell.borrow().now().wall
    }

    /// How long the world has been there.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.shell.borrow().now().at.0)
    }

    /// Goes on later.
    pub async fn sleep(&self, lasts: Duration) {
        let until = self.shell.borrow().now().at.after(lasts);
        poll_fn(|cx| {
            let mut shell = self.shell.borrow_mut();
            if shell.now().at >= until {
                return Poll::Ready(());
            }
            shell.wait(cx.waker(), Some(until));
            Poll::Pending
        })
        .await;
    }

    /// A producer with Kafka's defaults: idempotent, acks=all.
    #[must_use]
    pub fn producer(&self) -> Producer {
        self.producer_with(|_| {})
    }

    /// A producer for which `set` has changed what it wants.
    #[must_use]
    pub fn producer_with(&self, set: impl FnOnce(&mut producer::Config)) -> Producer {
        let mut config = producer::Config::new(self.common());
        set(&mut config);
        Producer::new(&self.shell, producer::Producer::new(config, self.another_seed()))
    }

    /// A transactional producer with Kafka's defaults. It fences all earlier producers with this
    /// id.
    #[must_use]
    pub fn transactional_producer(&self, transactional_id: &str) -> TransactionalProducer {
        self.transactional_producer_with(transactional_id, |_| {})
    }

    /// The same, after `set` has changed what it wants.
    #[must_use]
    pub fn transactional_producer_with(
        &self,
        transactional_id: &str,
        set: impl FnOnce(&mut producer::transactional::Config),
    ) -> TransactionalProducer {
        let mut config = producer::transactional::Config::new(
            producer::Config::new(self.common()),
            transactional_id,
        );
        set(&mut config);
        TransactionalProducer::new(
            &self.shell,
            producer::transactional::TransactionalProducer::new(config, self.another_seed()),
        )
    }

    /// A member of a group that reads committed records only, and leaves committing its offsets to
    /// a transaction. Otherwise as [`consumer`](Self::consumer).
    #[must_use]
    pub fn transactional_consumer(&self, group: &str) -> Consumer {
        self.consumer_with(|config| {
            (config.group, config.isolation) = (Some(group_config(group)), Isolation::ReadCommitted)
        })
    }

    /// A member of a group. Where nothing is committed it begins with the oldest record, it commits
    /// only when it is told to, and is given up after ten seconds of silence; all else is Kafka's
    /// default.
    #[must_use]
    pub fn consumer(&self, group: &str) -> Consumer {
        self.consumer_with(|config| config.group = Some(group_config(group)))
    }

    /// A consumer for which `set` has changed what it wants: without a group as it comes, it is to
    /// be told what to read.
    #[must_use]
    pub fn consumer_with(&self, set: impl FnOnce(&mut consumer::Config)) -> Consumer {
        let mut config =
            consumer::Config { reset: Reset::Earliest, ..consumer::Config::new(self.common()) };
        set(&mut config);
        Consumer::new(&self.shell, consumer::Consumer::new(config, self.another_seed()))
    }

    /// A member of a share group that subscribes to `topics`. Set the group's configs with
    /// [`World::group_config`](crate::app::World::group_config).
    #[must_use]
    pub fn share_consumer(&self, group: &str, topics: &[&str]) -> ShareConsumer {
        let config = klamm_client::share::Config::new(self.common(), group, topics.iter().copied());
        ShareConsumer::new(
            &self.shell,
            klamm_client::share::ShareConsumer::new(config, self.another_seed()),
        )
    }

    fn common(&self) -> Common {
        Common { auto_create_topics: false, ..Common::new(self.at.clone()) }
    }

    fn another_seed(&self) -> u64 {
        self.seed.wrapping_add(self.shell.borrow().next())
    }
}

fn group_config(group: &str) -> GroupConfig {
    GroupConfig {
        auto_commit: None,
        session_timeout: Duration::from_secs(10),
        ..GroupConfig::new(group)
    }
}

/// Wakes a process, by a flag.
#[derive(Debug)]
struct Bell(AtomicBool);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Where a process stands.
enum State {
    /// It starts then, if the topics are there.
    Down(Instant),
    Up(Life),
    /// Its `main` has returned.
    Over,
}

/// Runs one process.
pub(crate) struct Supervisor {
    main: Main,
    may_start: Gate,
    process: Process,
    state: State,
    /// When it crashes, and for how long it is down then; the next one last.
    crashes: Vec<(Instant, Duration)>,
    bell: Arc<Bell>,
    out: VecDeque<FromClient>,
}

impl Supervisor {
    /// One that crashes now and then before `until`, as `seed` has it.
    pub(crate) fn new(
        name: &str,
        main: Main,
        (seed, until): (u64, u64),
        at: Vec<Address>,
        may_start: Gate,
    ) -> Self {
        let mut rng = rng::stream(seed, &format!("process {name}"));
        let count = if until == 0 { 0 } else { rng.random_range(0..=CRASHES_MAX) };
        let crash = |_| {
            (Instant(rng.random_range(0..until)), Duration::from_millis(rng.random_range(1..5_000)))
        };
        let mut crashes: Vec<(Instant, Duration)> = (0..count).map(crash).collect();
        crashes.shared_sort_by(|one, other| other.cmp(one));
        let process = Process { shell: Rc::default(), seed: rng.random(), at, life: 0 };
        let bell = Arc::new(Bell(AtomicBool::new(false)));
        Self {
            main,
            may_start,
            process,
            state: State::Down(Instant::default()),
            crashes,
            bell,
            out: VecDeque::new(),
        }
    }

    fn start(&mut self, now: Now) {
        let shell = Shell::new(now, self.process.shell.borrow().next());
        self.process = Process {
            shell: Rc::new(RefCell::new(shell)),
            life: self.process.life + 1,
            ..self.process.clone()
        };
        self.state = State::Up((self.main)(self.process.clone()));
        self.bell.0.store(true, Ordering::Relaxed);
    }

    /// Ends the life, as `state` has it from now on.
    fn end(&mut self, state: State) {
        let shell = self.process.shell.clone();
        self.out.append(&mut shell.borrow_mut().die());
        self.state = state;
        // What it still says as it is dropped nobody hears.
        shell.borrow_mut().die();
    }

    /// Lets it go on until it waits for something to happen.
    fn go_on(&mut self) {
        let waker = Waker::from(self.bell.clone());
        while self.bell.0.swap(false, Ordering::Relaxed) {
            let State::Up(life) = &mut self.state else { return };
            if life.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return self.end(State::Over);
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
            State::Down(at) if at <= now.at && (self.may_start)() => self.start(now),
            State::Down(at) => self.state = State::Down(at.max(now.at.after(LOOK))),
            State::Up(_) => self.process.shell.borrow_mut().hear(now, input),
            State::Over => {}
        }
        self.go_on();
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.out.pop_front().or_else(|| self.process.shell.borrow_mut().poll())
    }

    fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::Down(at) => Some(at),
            State::Up(_) => self
                .process
                .shell
                .borrow()
                .deadline()
                .into_iter()
                .chain(self.crashes.last().map(|(at, _)| *at))
                .min(),
            State::Over => None,
        }
    }
}
