//! The runtime of one incarnation of a process: its client state machines, their connections,
//! timers and wakers.
//!
//! Each machine numbers its own connections and calls. Outside the process, these ids carry the
//! machine's number in their high bits.

use crate::world::actor::{FromClient, ToClient};
use klamm_client::{Effect, Input};
use klamm_net::client::driver::Machine;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{CallId, ConnId};
use klamm_protocol::time::{Instant, Now};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// The number of low bits that hold a machine's own connection or call id.
const ID_BITS: u32 = 32;

/// A client state machine and its pending events.
pub(super) struct Slot<M: Machine> {
    machine: M,
    /// The time of the last input.
    now: Now,
    events: VecDeque<M::Event>,
}

/// A type-erased client state machine.
trait AnyMachine {
    fn handle_input(&mut self, now: Now, input: ToClient);
    fn poll(&mut self) -> Option<FromClient>;
    fn deadline(&self) -> Option<Instant>;
}

impl<M: Machine> AnyMachine for Slot<M> {
    fn handle_input(&mut self, now: Now, input: ToClient) {
        let input = match input {
            ToClient::Tick => Input::Tick,
            ToClient::Connected { conn } => Input::Connected { conn },
            ToClient::Closed { conn } => Input::Closed { conn },
            ToClient::Answer { call, response } => Input::Response { call, response },
        };
        self.now = now;
        self.machine.handle(now, input);
    }

    fn poll(&mut self) -> Option<FromClient> {
        loop {
            return Some(match self.machine.poll()? {
                Effect::Connect { conn, to } => FromClient::Connect { conn, to },
                Effect::Send { conn, call, version, request, expects_response: answered } => {
                    if !answered {
                        self.machine.handle(self.now, Input::Written { call });
                    }
                    FromClient::Send { conn, call, version, request, answered }
                }
                Effect::Close { conn, .. } => FromClient::Close { conn },
                Effect::Event(event) => {
                    self.events.push_back(event);
                    continue;
                }
            });
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.machine.deadline()
    }
}

/// All resources of a running process.
#[derive(Default)]
pub(super) struct ProcessRuntime {
    now: Now,
    next: u64,
    machines: SortedMap<u64, Rc<RefCell<dyn AnyMachine>>>,
    conns: SortedSet<ConnId>,
    timers: SortedSet<Instant>,
    waiting: Vec<Waker>,
    out: VecDeque<FromClient>,
}

impl ProcessRuntime {
    /// Numbers its machines after `next`, so that no number is reused across incarnations.
    pub(super) fn new(now: Now, next: u64) -> Self {
        Self { now, next, ..Self::default() }
    }

    pub(super) fn now(&self) -> Now {
        self.now
    }

    /// The counter from which machines are numbered.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// Routes an input to the machine that it belongs to.
    pub(super) fn handle_input(&mut self, now: Now, input: ToClient) {
        self.now = now;
        let number = match &input {
            ToClient::Tick => return self.tick(),
            ToClient::Connected { conn } => conn.0 >> ID_BITS,
            ToClient::Closed { conn } => {
                self.conns.remove(conn);
                conn.0 >> ID_BITS
            }
            ToClient::Answer { call, .. } => call.0 >> ID_BITS,
        };
        let local = |id: u64| id & ((1 << ID_BITS) - 1);
        self.dispatch(
            number,
            match input {
                ToClient::Tick => ToClient::Tick,
                ToClient::Connected { conn } => ToClient::Connected { conn: ConnId(local(conn.0)) },
                ToClient::Closed { conn } => ToClient::Closed { conn: ConnId(local(conn.0)) },
                ToClient::Answer { call, response } => {
                    ToClient::Answer { call: CallId(local(call.0)), response }
                }
            },
        );
    }

    fn tick(&mut self) {
        let now = self.now.at;
        self.timers.retain(|at| *at > now);
        let is_due = |machine: &Rc<RefCell<dyn AnyMachine>>| {
            machine.borrow().deadline().is_some_and(|at| at <= now)
        };
        let due: Vec<u64> = self
            .machines
            .iter()
            .filter(|(_, machine)| is_due(machine))
            .map(|(number, _)| *number)
            .collect();
        due.into_iter().for_each(|number| self.dispatch(number, ToClient::Tick));
        self.wake();
    }

    /// Passes an input to one machine and collects its effects.
    fn dispatch(&mut self, number: u64, input: ToClient) {
        if let Some(machine) = self.machines.get(&number).cloned() {
            machine.borrow_mut().handle_input(self.now, input);
            self.drain(number);
        }
    }

    fn drain(&mut self, number: u64) {
        let Some(machine) = self.machines.get(&number).cloned() else { return };
        let conn_of = |conn: ConnId| ConnId(number << ID_BITS | conn.0);
        let call_of = |call: CallId| CallId(number << ID_BITS | call.0);
        while let Some(effect) = machine.borrow_mut().poll() {
            let effect = match effect {
                FromClient::Connect { conn, to } => {
                    self.conns.insert(conn_of(conn));
                    FromClient::Connect { conn: conn_of(conn), to }
                }
                FromClient::Close { conn } => {
                    self.conns.remove(&conn_of(conn));
                    FromClient::Close { conn: conn_of(conn) }
                }
                FromClient::Send { conn, call, version, request, answered } => FromClient::Send {
                    conn: conn_of(conn),
                    call: call_of(call),
                    version,
                    request,
                    answered,
                },
            };
            self.out.push_back(effect);
        }
        self.wake();
    }

    fn wake(&mut self) {
        self.waiting.drain(..).for_each(Waker::wake);
    }

    /// Takes the next output of the process.
    pub(super) fn poll(&mut self) -> Option<FromClient> {
        self.out.pop_front()
    }

    /// When the next tick is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let machines = self.machines.values().filter_map(|machine| machine.borrow().deadline());
        machines.chain(self.timers.first().copied()).min()
    }

    /// Terminates the process and returns its remaining output. As in an operating system, its
    /// connections are closed after the data already sent.
    pub(super) fn terminate(&mut self) -> VecDeque<FromClient> {
        self.machines.clear();
        let conns = std::mem::take(&mut self.conns);
        self.out.extend(conns.into_iter().map(|conn| FromClient::Close { conn }));
        std::mem::take(&mut self.out)
    }

    /// Registers `waker` to be woken on the next input, and at `until` at the latest.
    pub(super) fn wait(&mut self, waker: &Waker, until: Option<Instant>) {
        self.waiting.push(waker.clone());
        self.timers.extend(until);
    }
}

/// An application's handle to one of its machines. Dropping it removes the machine and closes its
/// connections.
pub(super) struct Handle<M: Machine> {
    runtime: Rc<RefCell<ProcessRuntime>>,
    number: u64,
    slot: Rc<RefCell<Slot<M>>>,
}

impl<M: Machine + 'static> Handle<M> {
    pub(super) fn new(runtime: &Rc<RefCell<ProcessRuntime>>, machine: M) -> Self {
        let slot = Rc::new(RefCell::new(Slot {
            machine,
            now: runtime.borrow().now,
            events: VecDeque::new(),
        }));
        let number = {
            let mut runtime = runtime.borrow_mut();
            runtime.next += 1;
            let number = runtime.next;
            runtime.machines.insert(number, slot.clone());
            number
        };
        let handle = Self { runtime: runtime.clone(), number, slot };
        handle.runtime.borrow_mut().dispatch(number, ToClient::Tick);
        handle
    }

    /// Sends a command to the machine.
    pub(super) fn send_command(&self, command: M::Command) {
        let mut runtime = self.runtime.borrow_mut();
        self.slot.borrow_mut().machine.handle(runtime.now, Input::App(command));
        runtime.drain(self.number);
    }

    /// Takes the next pending event, if any.
    pub(super) fn take_event(&self) -> Option<M::Event> {
        self.slot.borrow_mut().events.pop_front()
    }

    /// Waits for the next event.
    pub(super) async fn event(&self) -> M::Event {
        poll_fn(|cx| {
            let event = self.take_event();
            if event.is_none() {
                self.wait(cx.waker());
            }
            event.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    pub(super) fn inspect<T>(&self, inspect: impl FnOnce(&M) -> T) -> T {
        inspect(&self.slot.borrow().machine)
    }

    /// Registers `waker` to be woken on the next input.
    pub(super) fn wait(&self, waker: &Waker) {
        self.runtime.borrow_mut().wait(waker, None);
    }
}

impl<M: Machine> Drop for Handle<M> {
    fn drop(&mut self) {
        // The runtime is borrowed while the process terminates, and then releases everything
        // itself.
        let Ok(mut runtime) = self.runtime.try_borrow_mut() else { return };
        runtime.machines.remove(&self.number);
        let (first_id, number) = (self.number << ID_BITS, self.number);
        let conns: Vec<ConnId> = runtime
            .conns
            .range(ConnId(first_id)..)
            .take_while(|conn| conn.0 >> ID_BITS == number)
            .copied()
            .collect();
        for conn in conns {
            runtime.conns.remove(&conn);
            runtime.out.push_back(FromClient::Close { conn });
        }
    }
}
