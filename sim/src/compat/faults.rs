//! The exhaustive `Fault`, the `Plan` and `Tape` that hold it, and the functions that take them. The lists in this file never change.
//!
//! Each type converts into the current one without loss. In the other direction, a generated plan leaves out what these types cannot hold,
//! and reading a tape that has any of it is an error.

use crate::app::World;
use crate::cluster::mesh::Swaps;
use crate::plan::{CompactionKnobs, FetcherKnobs, GroupKnobs, MetadataKnobs, PatienceKnobs, ProducerKnobs, QuorumKnobs, TopicKnobs};
use crate::plan::{Traffic, Trim, current};
use crate::report::Recorder;
use crate::report::outcome::Outcome;
use crate::run::run_plan;
use crate::run::shrink::{Progress, Tried, shrink_tape};
use crate::run::tape::current::Tape as CurrentTape;
use crate::workload::{Book, dir_moves, minimum, moves, throttle, voters};
use crate::world::chance::{Chance, Decisions};
use klamm_core::config::Durability;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Defines an enum with some variants of the current one, and the conversions between the two.
macro_rules! released_enum {
    ($name:ident: $($variant:ident $(($value:ident: $of:ty))? $({ $($(#[$serde:meta])* $field:ident: $type:ty),* })?,)*) => {
        #[doc = concat!("The variants of [`current::", stringify!($name), "`] that the first release had.")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        #[allow(missing_docs, reason = "the current type has the documentation")]
        pub enum $name { $($variant $(($of))? $({ $($(#[$serde])* $field: $type),* })?),* }

        impl From<$name> for current::$name {
            fn from(released: $name) -> Self {
                match released {
                    $($name::$variant $(($value))? $({ $($field),* })? => Self::$variant $(($value))? $({ $($field: $field.into()),* })?),*
                }
            }
        }

        impl TryFrom<current::$name> for $name {
            type Error = current::$name;

            #[allow(unreachable_patterns, clippy::wildcard_enum_match_arm, reason = "new variants need no change here")]
            fn try_from(any: current::$name) -> Result<Self, Self::Error> {
                match any {
                    $(current::$name::$variant $(($value))? $({ $($field),* })? => {
                        Ok(Self::$variant $(($value))? $({ $($field: $field.try_into().or(Err(any))?),* })?)
                    })*
                    _ => Err(any),
                }
            }
        }
    };
}

released_enum! { Spoilt: Index, Producers, Epochs, Points, Highs, Metadata, }

released_enum! {
    Fault:
    Kill { after: u64, down: u64 },
    PowerLoss { after: u64, down: u64 },
    Restart { down: u64 },
    Pause(lasts: u64),
    PauseClient(lasts: u64),
    Cut(lasts: u64),
    Reset(count: u32),
    SlowDisk { factor: u32, lasts: u64 },
    FailSync,
    FailWrite,
    FailReads(count: u32),
    FillDisk { left: u64, lasts: u64, #[serde(default)] files: bool },
    FillSecondDisk { lasts: u64 },
    BreakDisk { lasts: u64 },
    ClockJump(by: i64),
    Rot { node: u32, pick: u64, #[serde(default)] misreads: u32 },
    Ambush { salt: Option<u64>, after: u64, down: u64, power: bool },
    OneWay(lasts: u64),
    Ring(lasts: u64),
    SlowLink { by: u64, lasts: u64 },
    Stall(lasts: u64),
    LateMetadata(lasts: u64),
    Laggards { lasts: u64, late: u64 },
    Refuse(lasts: u64),
    Drift(by: i64),
    KillMany { all: bool, power: bool, down: u64 },
    Wipe { down: u64 },
    WipeVoter { down: u64 },
    LoseSecondDisk { within: u64, down: u64 },
    Rolling { down: u64 },
    RebootInProposal { away: u64, down: u64, is_lost: bool },
    Spoil { what: Spoilt, pick: u64 },
    Garble { answers: u32, of_snapshots: bool },
    Relocate,
}

macro_rules! released_plan {
    ($($field:ident: $type:ty,)*) => {
        /// The fields and faults of [`current::Plan`] that the first release had.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(into = "current::Plan", try_from = "current::Plan")]
        #[allow(missing_docs, reason = "the current type has the documentation")]
        pub struct Plan {
            $(pub $field: $type,)*
            pub faults: Vec<(u64, Fault)>,
        }

        impl From<Plan> for current::Plan {
            fn from(plan: Plan) -> Self {
                let faults = plan.faults.into_iter().map(|(at, fault)| (at, fault.into())).collect();
                Self { $($field: plan.$field,)* faults, shares_topics: false, tiering: None }
            }
        }

        impl Plan {
            fn subset(plan: current::Plan) -> Self {
                let faults = plan.faults.into_iter().filter_map(|(at, fault)| Some((at, fault.try_into().ok()?))).collect();
                Self { $($field: plan.$field,)* faults }
            }
        }
    };
}

released_plan! {
    seed: u64, nodes: u32, controllers: u32, replication: i16, min_isr: u32, topics: Vec<TopicKnobs>, quorum: Option<QuorumKnobs>,
    patience: Option<PatienceKnobs>, reassign: Option<u64>, minimum: Option<u64>, racks: u32, disks: u32, move_dirs: Option<u64>,
    throttle: Option<u64>, session_ms: u64, lag_ms: u64, fetchers: Option<FetcherKnobs>, imbalance_s: u64, relay: u32, recall: u32,
    keys: u32, durability: Durability, segment_bytes: u32, tail_bytes: u64, index_interval: u64, index_run: usize, open_files: usize,
    codec: bool, delay: (u64, u64), producers: Vec<ProducerKnobs>, is_light: bool, readers: u32, trim: Option<Trim>, operator: Option<u64>,
    metadata: Option<MetadataKnobs>, groups: Vec<GroupKnobs>, idles: bool, fetch_sessions: Option<u32>, compaction: Option<CompactionKnobs>,
    look_at: Option<u64>, load: u64, absent: BTreeSet<u32>,
}

impl TryFrom<current::Plan> for Plan {
    type Error = String;

    fn try_from(plan: current::Plan) -> Result<Self, String> {
        let subset = Self::subset(plan.clone());
        if current::Plan::from(subset.clone()) == plan {
            Ok(subset)
        } else {
            Err("the plan has newer faults or settings; read it as `plan::current::Plan` or `tape::current::Tape`".to_owned())
        }
    }
}

/// A [tape](CurrentTape) with a [`Plan`] of the first release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "CurrentTape", try_from = "CurrentTape")]
#[allow(missing_docs, reason = "the current type has the documentation")]
pub struct Tape {
    pub about: String,
    pub mutant: Option<String>,
    pub breaks: Option<String>,
    pub plan: Plan,
    pub usual: BTreeMap<String, u64>,
    pub decisions: Decisions,
}

impl From<Tape> for CurrentTape {
    fn from(Tape { about, mutant, breaks, plan, usual, decisions }: Tape) -> Self {
        Self { about, mutant, breaks, plan: plan.into(), usual, decisions }
    }
}

impl TryFrom<CurrentTape> for Tape {
    type Error = String;

    fn try_from(tape: CurrentTape) -> Result<Self, String> {
        Plan::try_from(tape.plan.clone()).map(|_| Self::subset(tape))
    }
}

/// Defines methods that call those of the same name on the current type.
macro_rules! forward {
    ($current:ty: $(fn $name:ident(&self $(, $arg:ident: $type:ty)*) -> $result:ty;)*) => {$(
        #[doc = concat!("[`", stringify!($current), "::", stringify!($name), "()`]")]
        pub fn $name(&self $(, $arg: $type)*) -> $result {
            <$current>::from(self.clone()).$name($($arg),*)
        }
    )*};
    ($current:ty: $(fn $name:ident(self $(, $arg:ident: $type:ty)*) -> Self;)*) => {$(
        #[doc = concat!("[`", stringify!($current), "::", stringify!($name), "()`]")]
        #[must_use]
        pub fn $name(self $(, $arg: $type)*) -> Self {
            Self::subset(<$current>::from(self).$name($($arg),*))
        }
    )*};
}

impl Fault {
    /// [`current::Fault::name`]
    #[must_use]
    pub fn name(self) -> &'static str {
        current::Fault::from(self).name()
    }

    /// [`current::Fault::lasts`]
    #[must_use]
    pub fn lasts(self) -> Option<u64> {
        current::Fault::from(self).lasts()
    }

    /// [`current::Fault::words`]
    #[must_use]
    pub fn words(self) -> String {
        current::Fault::from(self).words()
    }
}

impl Plan {
    /// [`current::Plan::general`]
    #[must_use]
    pub fn general(seed: u64) -> Self {
        Self::subset(current::Plan::general(seed))
    }

    /// [`current::Plan::plain`]
    #[must_use]
    pub fn plain(seed: u64, nodes: u32) -> Self {
        Self::subset(current::Plan::plain(seed, nodes))
    }

    forward! { current::Plan:
        fn on(self, nodes: u32) -> Self;
        fn under(self, traffic: Traffic) -> Self;
        fn of_whole_nodes(self) -> Self;
        fn with_one_sender(self, records: u64) -> Self;
        fn quiet(self) -> Self;
    }

    forward! { current::Plan:
        fn validate(&self) -> Result<(), String>;
        fn rots(&self) -> bool;
        fn fills_anew(&self) -> bool;
        fn loses_a_copy(&self) -> bool;
        fn may_strand(&self) -> bool;
        fn consumer_session(&self) -> Option<Duration>;
        fn rack_of(&self, number: u32) -> Option<String>;
        fn nodes(&self) -> impl Iterator<Item = u32> + use<>;
        fn brokers(&self) -> impl Iterator<Item = u32> + use<>;
        fn voters(&self) -> impl Iterator<Item = u32> + use<>;
        fn first_voters(&self) -> Vec<u32>;
    }
}

impl Tape {
    fn subset(CurrentTape { about, mutant, breaks, plan, usual, decisions }: CurrentTape) -> Self {
        Self { about, mutant, breaks, plan: Plan::subset(plan), usual, decisions }
    }

    /// [`CurrentTape::of`]
    #[must_use]
    pub fn of(plan: Plan, mutant: Option<String>) -> Self {
        Self::subset(CurrentTape::of(plan.into(), mutant))
    }

    /// [`CurrentTape::decode`]
    ///
    /// # Errors
    /// The text is invalid, or has faults or settings that [`Plan`] cannot hold.
    pub fn decode(text: &str) -> Result<Self, String> {
        CurrentTape::decode(text)?.try_into()
    }

    /// [`CurrentTape::unknown_entries`]
    #[must_use]
    pub fn unknown_entries(&self) -> Vec<&str> {
        let own = |name| self.usual.keys().chain(self.decisions.keys()).map(String::as_str).find(|own| *own == name);
        let tape = CurrentTape::from(self.clone());
        tape.unknown_entries().into_iter().filter_map(own).collect()
    }

    forward! { CurrentTape:
        fn with(self, decisions: Decisions) -> Self;
        fn with_usual(self, kind: &str, value: u64) -> Self;
    }

    forward! { CurrentTape:
        fn chance(&self) -> Chance;
        fn encode(&self) -> String;
    }
}

/// Defines constructors that take a [`Plan`].
macro_rules! constructors {
    ($($owner:ty: fn $name:ident(plan $(, $arg:ident: $type:ty)*) -> $result:ty;)*) => {$(
        impl $owner {
            /// Creates it for a run of `plan`.
            #[must_use]
            pub fn $name(plan: &Plan $(, $arg: $type)*) -> $result {
                Self::of_plan(&plan.clone().into() $(, $arg)*)
            }
        }
    )*};
}

constructors! {
    Swaps: fn of(plan, chance: Chance) -> Option<Self>;
    dir_moves::DirMoves: fn new(plan, node: u32, every: Duration, book: Book) -> Self;
    minimum::Minimum: fn new(plan, every: Duration, book: Book) -> Self;
    moves::Moves: fn new(plan, every: Duration, book: Book) -> Self;
    throttle::Throttle: fn new(plan, rate: u64, book: Book) -> Self;
    voters::Voters: fn new(plan, knobs: QuorumKnobs, number: u32, book: Book) -> Self;
}

impl World {
    /// [`World::inject`] for a [`Fault`] of the first release.
    #[must_use]
    pub fn fault(self, at: Duration, fault: Fault) -> Self {
        self.inject(at, fault.into())
    }
}

/// [`current::Plan::run`] for a [`Plan`] of the first release.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    current::Plan::from(plan).run()
}

/// [`run_plan`] for a [`Plan`] of the first release.
#[must_use]
pub fn run_by(plan: Plan, chance: &Chance, recorder: &Recorder) -> Outcome {
    run_plan(plan.into(), chance, recorder)
}

/// Runs a [`Tape`] of the first release.
pub type Run<'a> = &'a (dyn Fn(&Tape) -> Tried + Sync);

/// [`shrink_tape`] for a [`Tape`] of the first release.
pub fn shrink(tape: Tape, tries_max: u32, run: Run<'_>, tell: &mut dyn FnMut(Progress, Option<&Tape>)) -> Option<Tape> {
    let run = |tape: &CurrentTape| run(&Tape::subset(tape.clone()));
    let mut tell = |progress, tape: Option<&CurrentTape>| tell(progress, tape.cloned().map(Tape::subset).as_ref());
    shrink_tape(tape.into(), tries_max, &run, &mut tell).map(Tape::subset)
}

#[cfg(madsim)]
pub(crate) mod madsim {
    use super::{Outcome, Plan, Recorder};
    use crate::run::madsim::run_plan;

    /// [`record`] without a recorder.
    #[must_use]
    pub fn run(plan: Plan) -> Outcome {
        record(plan, &Recorder::default())
    }

    /// [`run_plan`] for a [`Plan`] of the first release.
    #[must_use]
    pub fn record(plan: Plan, recorder: &Recorder) -> Outcome {
        run_plan(plan.into(), recorder)
    }
}
