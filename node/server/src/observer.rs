//! Lets the simulator watch the drivers that run on its thread. Without the `sim` feature, drivers
//! never call an observer.

use klamm_core::broker::{Effect, Input, RecoveredNode, View};
use klamm_protocol::probe::IS_SIMULATED;
use std::cell::RefCell;

/// What a driver does with its broker.
#[derive(Clone, Copy, Debug)]
pub enum Activity<'a> {
    /// The broker is about to get this input.
    Input(&'a Input),
    /// The driver is about to start this effect.
    Effect(&'a Effect),
    /// All effects of the last input have been started.
    Settled {
        /// The driver's entries for connections.
        connections: usize,
        /// The appends for which it holds the memory of produce requests.
        appends: usize,
    },
    /// The broker was created from what the store has recovered.
    Recovered(&'a RecoveredNode),
}

type Observer = Box<dyn FnMut(View<'_>, Activity<'_>)>;

thread_local! {
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

/// Replaces this thread's observer.
pub fn install(observer: Option<Observer>) {
    OBSERVER.set(observer);
}

pub(crate) fn notify(view: View<'_>, activity: Activity<'_>) {
    if IS_SIMULATED {
        OBSERVER.with_borrow_mut(|observer| {
            observer.iter_mut().for_each(|observer| observer(view, activity))
        });
    }
}
