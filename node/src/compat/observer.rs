//! The released observer.

use crate::server::observer::{Activity, install};
use klamm_core::broker::View;
use klamm_core::broker::io::{Effect, Input};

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

/// The released form of [`install`].
#[inline]
pub fn set(observer: Option<Observer>) {
    let Some(mut observer) = observer else { return install(None) };
    install(Some(Box::new(move |view, activity| match activity {
        Activity::Input(input) => Input::from_current(input.clone()).iter().for_each(|input| observer(view, Step::Input(input))),
        Activity::Effect(effect) => Effect::from_current(effect.clone()).iter().for_each(|effect| observer(view, Step::Effect(effect))),
        Activity::Settled { connections } => observer(view, Step::Settled { connections }),
        Activity::Recovered(_) => {}
    })));
}
