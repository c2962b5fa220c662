//! The workload and its history, shared by all clients of a run and its nemesis. Decides the order
//! of what happened: what is written first is first.

use super::share::ShareWorkload;
use klamm_checker::history::{Action, Completion, History, Process, Recorder, Stage};
use klamm_checker::workload::Workload;
use klamm_protocol::rng::{self, Rng};
use klamm_sys::clock::Clock;
use std::sync::{Mutex, MutexGuard};

pub(super) struct Operations {
    clock: Clock,
    state: Mutex<State>,
}

struct State {
    workload: Workload,
    /// If set, it chooses the operations.
    share: Option<ShareWorkload>,
    recorder: Recorder,
    rng: Rng,
    ended: Ended,
}

/// How many operations ended, and how.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ended {
    pub(super) ok: u64,
    pub(super) fail: u64,
    pub(super) info: u64,
}

impl Operations {
    pub(super) fn new(workload: Workload, shares: bool, clock: Clock, seed: u64) -> Self {
        let share = shares.then(ShareWorkload::default);
        let state = State {
            workload,
            share,
            recorder: Recorder::default(),
            rng: rng::stream(seed, "workload"),
            ended: Ended::default(),
        };
        Self { clock, state: Mutex::new(state) }
    }

    /// What this client does next, which has now begun; `None` when there is nothing left to do.
    pub(super) fn begin(&self, process: Process) -> Option<Action> {
        let mut state = self.state();
        let State { workload, share, recorder, rng, .. } = &mut *state;
        let action = match share {
            Some(share) => share.next(process, workload.is_deploying(process), rng),
            None => workload.next(process, rng),
        }?;
        recorder.invoke(self.time(), process, action.clone());
        Some(action)
    }

    /// Records the completion. Returns the process that continues: a new one if the outcome is
    /// unknown.
    pub(super) fn end(&self, process: Process, completion: Completion) -> Process {
        let mut state = self.state();
        let State { workload, share, recorder, ended, .. } = &mut *state;
        let op = recorder.complete(self.time(), process, completion);
        workload.completed(op);
        share.iter_mut().for_each(|share| share.completed(op));
        match op.stage {
            Stage::Ok => ended.ok += 1,
            Stage::Fail => ended.fail += 1,
            Stage::Info | Stage::Invoke => ended.info += 1,
        }
        if recorder.is_retired(process) { workload.successor(process) } else { process }
    }

    /// Notes what the nemesis did.
    pub(super) fn nemesis(&self, f: &str, value: &str) {
        self.state().recorder.nemesis(self.time(), f, value);
    }

    pub(super) fn deploy(&self) {
        self.state().workload.deploy();
    }

    /// Whether this process ends because it is replaced.
    pub(super) fn is_deploying(&self, process: Process) -> bool {
        self.state().workload.is_deploying(process)
    }

    pub(super) fn begin_last_phase(&self) {
        let State { workload, share, .. } = &mut *self.state();
        share.as_mut().map_or_else(|| workload.begin_last_phase(), ShareWorkload::begin_last_phase);
    }

    pub(super) fn ended(&self) -> Ended {
        self.state().ended
    }

    /// Takes the history, and leaves it empty.
    pub(super) fn take_history(&self) -> History {
        std::mem::take(&mut self.state().recorder).finish()
    }

    /// Called with the state locked, so that time never goes back from one line to the next.
    fn time(&self) -> u64 {
        self.clock.now().at.0
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }
}
