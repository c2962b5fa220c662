//! A machine outside the cluster, on which a command takes no time and the power can fail.

use crate::plan::{LOG_DIRS, Plan, nodes};
use crate::random::Random as _;
use crate::world::decisions::Decider;
use crate::world::disk::{Cost, Disk, Latency};
use klamm_log::log::Recovered;
use klamm_log::log::repair::marker_path;
use klamm_protocol::id::DirId;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::wire::batch::Batch;
use klamm_server::bootstrap::identity::NamedDisk;
use klamm_store::{Identity, Opened, Options};
use klamm_sys::fs::AnyFs;
use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

/// How often the power fails in one command, at most.
const INTERRUPTIONS_MAX: u32 = 3;

enum Supply {
    Steady,
    /// It fails at one in so many writes and syncs.
    Failing(Box<Rng>, u32),
    Failed,
}

struct Power(Mutex<Supply>);

impl Power {
    fn supply(&self) -> MutexGuard<'_, Supply> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl Latency for Power {
    fn delay(&self, cost: Cost) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut supply = self.supply();
        let is_off = match (&mut *supply, cost) {
            (Supply::Steady, _) | (Supply::Failing(..), Cost::Read(_)) => false,
            (Supply::Failing(rng, odds), Cost::Meta) => rng.random_ratio(1, 8 * *odds),
            (Supply::Failing(rng, odds), _) => rng.random_ratio(1, *odds),
            (Supply::Failed, _) => true,
        };
        if is_off {
            *supply = Supply::Failed;
        }
        Box::pin(std::future::poll_fn(
            move |_| if is_off { Poll::Pending } else { Poll::Ready(()) },
        ))
    }
}

/// A log as a start finds it.
pub(super) struct Log {
    pub(super) state: Recovered,
    pub(super) batches: Vec<Batch>,
    /// A repair has marked it as incomplete.
    pub(super) is_marked: bool,
}

/// By directory and folder. An error says why the log does not open.
pub(super) type Logs = BTreeMap<(DirId, String), Result<Log, String>>;

pub(super) struct Machine {
    pub(super) disks: Vec<Disk>,
    pub(super) owner: Identity,
    pub(super) rng: Rng,
    options: Options,
    power: Arc<Power>,
    /// The power never fails.
    pub(super) is_reliable: bool,
}

impl Machine {
    /// The copy has no bit rot, and has lost what a power loss may take.
    pub(super) fn copy_of(plan: &Plan, node: u32, disks: &[Disk], seed: u64) -> Self {
        let mut machine = Self {
            disks: Vec::new(),
            owner: nodes::owner(node),
            rng: rng::stream(seed, "offline command"),
            options: Options { journal_bytes: plan.journal_bytes, ..nodes::store_options(plan) },
            power: Arc::new(Power(Mutex::new(Supply::Steady))),
            is_reliable: plan.offline_commands == 0,
        };
        machine.disks = disks.iter().map(|disk| machine.copy_disk(disk).crash(true)).collect();
        machine.disks.iter().for_each(|disk| _ = disk.restore(""));
        machine
    }

    pub(super) fn empty_disk(&mut self) -> Disk {
        Disk::new(Decider::of_seed(self.rng.random()), 0, 0, self.power.clone())
    }

    pub(super) fn copy_disk(&mut self, disk: &Disk) -> Disk {
        let copy = self.empty_disk();
        copy.restore_copy(disk.copy());
        copy
    }

    pub(super) fn copy_disks(&mut self) -> Vec<Disk> {
        self.disks.clone().iter().map(|disk| self.copy_disk(disk)).collect()
    }

    /// Gives a node's disks the contents of this machine's.
    pub(super) fn install(&self, disks: &[Disk]) {
        disks.iter().zip(&self.disks).for_each(|(disk, own)| disk.restore_copy(own.copy()));
    }

    /// Runs disk operations while the power holds.
    fn poll<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        while !matches!(*self.power.supply(), Supply::Failed) {
            if let Poll::Ready(done) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return Some(done);
            }
        }
        None
    }

    pub(super) fn complete<T>(&self, work: impl Future<Output = T>) -> T {
        self.poll(work).expect("the power fails only in `run`")
    }

    /// Repeats a command until it ends, and then cuts the power. `inspect` sees the disks after
    /// each interruption.
    pub(super) fn run<T>(
        &mut self,
        command: impl AsyncFn(&[NamedDisk]) -> T,
        mut inspect: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<T, String> {
        let mut interruptions = if self.is_reliable { INTERRUPTIONS_MAX } else { 0 };
        loop {
            if interruptions < INTERRUPTIONS_MAX {
                let odds = [4, 12, 40][self.rng.random_range(0..3)];
                let rng = rng::stream(self.rng.random(), "power");
                *self.power.supply() = Supply::Failing(Box::new(rng), odds);
            }
            let done = self.poll(command(&named(&self.disks)));
            *self.power.supply() = Supply::Steady;
            // Otherwise only the command was killed.
            let power = !self.is_reliable && (done.is_some() || self.rng.random_ratio(3, 4));
            self.disks = self.disks.iter().map(|disk| disk.crash(power)).collect();
            if let Some(done) = done {
                return Ok(done);
            }
            interruptions += 1;
            inspect(self)?;
        }
    }

    /// Opens the store on these disks, as a node's start does.
    pub(super) fn opener(&self) -> impl AsyncFn(&[NamedDisk]) -> Opened + use<> {
        let (owner, options) = (self.owner.clone(), self.options);
        async move |disks| {
            let dirs = (0..).map(DirId).zip(file_systems(disks)).collect();
            klamm_store::open(dirs, &owner, options).await
        }
    }

    /// The logs that a start would find now.
    ///
    /// # Errors
    /// A directory does not open.
    pub(super) fn logs(&mut self) -> Result<Logs, String> {
        let disks = self.copy_disks();
        let mut logs = Logs::new();
        for ((dir, found), disk) in
            self.complete(self.opener()(&named(&disks))).dirs.into_iter().zip(&disks)
        {
            for log in found.map_err(|why| format!("a directory does not open: {why}"))?.logs {
                let read = log.state.map(|state| read_log(disk, &log.name, state));
                logs.insert((dir, log.name), read.map_err(|why| why.to_string()));
            }
        }
        Ok(logs)
    }

    /// The logs, if earlier faults have left all of them usable.
    pub(super) fn intact_logs(&mut self) -> Option<BTreeMap<(DirId, String), Log>> {
        self.logs().ok()?.into_iter().map(|(name, log)| Some((name, log.ok()?))).collect()
    }
}

fn read_log(disk: &Disk, folder: &str, state: Recovered) -> Log {
    let segments = disk.contents(folder).into_iter().filter(|(path, _)| path.ends_with(".log"));
    let batches = segments.flat_map(|(_, bytes)| Batch::readable(&bytes).0).collect();
    Log { state, batches, is_marked: disk.content(&marker_path(folder)).is_some() }
}

pub(super) fn named(disks: &[Disk]) -> Vec<NamedDisk> {
    let disks = LOG_DIRS.into_iter().zip(disks);
    disks.map(|(path, disk)| (path.into(), AnyFs::new(disk.clone()))).collect()
}

pub(super) fn file_systems(disks: &[NamedDisk]) -> Vec<AnyFs> {
    disks.iter().map(|(_, fs)| fs.clone()).collect()
}

/// The contents of all files, except for the lock file.
pub(super) fn files(disks: &[Disk]) -> Vec<(String, Option<bytes::Bytes>)> {
    let of_disk = |disk: &Disk| {
        let paths = disk.files().into_iter().filter(|(path, _)| path != ".lock");
        paths.map(|(path, _)| (path.clone(), disk.content(&path))).collect::<Vec<_>>()
    };
    disks.iter().flat_map(of_disk).collect()
}
