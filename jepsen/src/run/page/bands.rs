//! When each fault lasted, as the nemesis' notes in a history say.

use klamm_checker::history::{Action, History, Op, Process};
use std::collections::BTreeMap;

/// The nemesis' note between the two phases of a run.
pub(in crate::run) const LAST_PHASE: &str = "last-phase";

/// One fault, from its beginning to its end.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Band {
    pub(super) kind: String,
    pub(super) what: String,
    pub(super) from: u64,
    pub(super) until: u64,
}

/// What a history's notes say of its time.
pub(super) struct Times {
    pub(super) bands: Vec<Band>,
    /// When everything began to be read to its end.
    pub(super) last_phase: Option<u64>,
    pub(super) until: u64,
}

impl Times {
    pub(super) fn of(history: &History) -> Self {
        let ends = |op: &&Op| op.process == Process::Nemesis && op.action.name() == LAST_PHASE;
        let last_phase = history.ops().iter().find(ends).map(|op| op.time);
        Self {
            bands: bands(history),
            last_phase,
            until: history.ops().last().map_or(1, |op| op.time).max(1),
        }
    }
}

/// Every fault in the order of its end. One that never ended lasts to the end of the history.
fn bands(history: &History) -> Vec<Band> {
    let mut open: BTreeMap<&str, (u64, &str)> = BTreeMap::new();
    let mut bands = Vec::new();
    let band = |kind: &str, (from, what): (u64, &str), until| Band {
        kind: kind.to_owned(),
        what: what.to_owned(),
        from,
        until,
    };
    for op in history.ops().iter().filter(|op| op.process == Process::Nemesis) {
        let Action::Other { f, value } = &op.action else { continue };
        if let Some(kind) = f.strip_prefix("start-") {
            open.insert(kind, (op.time, value));
        } else if let Some((kind, begun)) =
            f.strip_prefix("stop-").and_then(|kind| Some((kind, open.remove(kind)?)))
        {
            bands.push(band(kind, begun, op.time));
        }
    }
    let end = history.ops().last().map_or(0, |op| op.time);
    bands.extend(open.into_iter().map(|(kind, begun)| band(kind, begun, end)));
    bands
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_checker::history::Recorder;

    #[test]
    fn a_fault_lasts_until_it_is_taken_back() {
        let mut recorder = Recorder::default();
        for (time, f) in
            [(1, "start-kill"), (2, "start-clock"), (5, "stop-kill"), (9, "something else")]
        {
            recorder.nemesis(time, f, "n1");
        }
        let band = |kind: &str, from, until| Band {
            kind: kind.to_owned(),
            what: "n1".to_owned(),
            from,
            until,
        };
        assert_eq!(bands(recorder.history()), [band("kill", 1, 5), band("clock", 2, 9)]);
    }
}
