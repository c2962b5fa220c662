//! Lets the simulator watch the drivers that run on its thread. Without the `sim` feature, drivers never call an observer.

use klamm_core::broker::View;
use klamm_core::broker::io::{Effect, Input};
use std::cell::RefCell;

/// What a driver does with its broker.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Step<'a> {
    /// The broker is about to get this input. A produce request is shown without its records.
    Input(&'a Input),
    /// The driver is about to start this effect.
    Effect(&'a Effect),
    /// All effects of the last input have been started.
    Settled {
        /// The driver's entries for connections.
        connections: usize,
    },
}

type Observer = Box<dyn FnMut(View<'_>, Step<'_>)>;

thread_local! {
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

/// Replaces this thread's observer.
pub fn set(observer: Option<Observer>) {
    OBSERVER.set(observer);
}

pub(crate) fn notify(view: View<'_>, step: Step<'_>) {
    if cfg!(feature = "sim") {
        OBSERVER.with_borrow_mut(|observer| observer.iter_mut().for_each(|observer| observer(view, step)));
    }
}
