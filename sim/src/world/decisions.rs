//! The random decisions of a run. Each is identified by its subject and its index among that
//! subject's decisions.
//!
//! Without a tape, each subject has its own random stream derived from the seed, so that one
//! subject's decisions do not shift another's. With a tape, decisions are read from it. Those that
//! it lacks are drawn as usual, and counted.

use crate::random::Random as _;
use crate::world::actor::{self, ClientId};
use crate::world::trace::Trace;
use klamm_protocol::ApiKey;
use klamm_protocol::rng::{self, Rng};
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::hash::BuildHasherDefault;
use std::sync::{Arc, Mutex, MutexGuard};

/// The subject of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    /// The latency of a message, in ns.
    Delay {
        /// The sender.
        from: ClientId,
        /// The receiver.
        to: ClientId,
        /// The kind of message.
        what: Message,
    },
    /// The additional latency on a slow link, in ns.
    Slow {
        /// The sender.
        from: ClientId,
        /// The receiver.
        to: ClientId,
    },
    /// The duration of a disk operation, in millionths of the usual one.
    Pace {
        /// The node's id.
        node: u32,
        /// The kind of operation.
        operation: &'static str,
    },
    /// Which unsynced data survives a power loss.
    Loss {
        /// The node's id.
        node: u32,
        /// The disk's index.
        disk: u32,
    },
    /// The completed part of a failed write, in millionths.
    Torn {
        /// The node's id.
        node: u32,
        /// The disk's index.
        disk: u32,
    },
    /// The node or nodes that a fault affects.
    Victim {
        /// The fault's planned time, in ns.
        at: u64,
    },
    /// The remaining parameters of a fault.
    FaultParameters {
        /// The fault's planned time, in ns.
        at: u64,
    },
    /// For how many ns a crashing process still accepts connections.
    Teardown {
        /// The node's id.
        node: u32,
    },
    /// Whether messages that a process sent are delivered after its crash: 1 if so.
    FinalDelivery {
        /// The node's id.
        node: u32,
    },
    /// Which node crashes soon after a restart, and when.
    FollowUpCrash {
        /// The node that restarted.
        node: u32,
    },
    /// Whether a node is shut down soon after its restart, and when.
    EarlyShutdown {
        /// The node that restarted.
        node: u32,
    },
    /// Which command an operator runs before a node starts, and when the power fails in it.
    OfflineCommand {
        /// The node's id.
        node: u32,
    },
    /// How the time of a crash is counted: 1 for disk operations, 0 for the broker's effects.
    CrashUnit {
        /// The node's id.
        node: u32,
    },
    /// Whether a node crashes while a metadata snapshot is written or replaces its log.
    Swap {
        /// The node's id.
        node: u32,
    },
    /// Whether a node crashes while it replaces segments with a cleaned one.
    Cleaning {
        /// The node's id.
        node: u32,
    },
    /// A reader's settings.
    Reader {
        /// The reader's index.
        number: u32,
    },
    /// Which node fails permanently after the cluster is healed, and how.
    FailOver,
}

/// The kind of a message, for the purpose of its latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// A connection request or its acceptance.
    Connect,
    /// The closing of a connection.
    Close,
    /// A request or its response.
    Api(ApiKey),
}

impl Message {
    /// Tapes name a delay by its API. Their format has names for these APIs, and `Envelope` for all
    /// others.
    pub(crate) fn of(api: ApiKey) -> Self {
        let is_named = matches!(api.number(), 0..=3 | 8..=16 | 18..=23 | 32..=35 | 37 | 42..=47 | 52..=60 | 62..=64 | 67..=70 | 73..=75 | 80..=82);
        Self::Api(if is_named { api } else { ApiKey::Envelope })
    }
}

/// Displays a client, or a node that acts as one.
struct Endpoint(ClientId);

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match actor::node_of(self.0) {
            Some(node) => write!(f, "node-{node}"),
            None => write!(f, "client-{}", self.0.0),
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connect => f.write_str("connect"),
            Self::Close => f.write_str("close"),
            Self::Api(api) => write!(f, "{api:?}"),
        }
    }
}

/// The subject's name on a tape.
impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Delay { from, to, what } => {
                write!(f, "delay {} {} {what}", Endpoint(from), Endpoint(to))
            }
            Self::Slow { from, to } => write!(f, "slow {} {}", Endpoint(from), Endpoint(to)),
            Self::Pace { node, operation } => write!(f, "pace node-{node} {operation}"),
            Self::Loss { node, disk } => write!(f, "loss node-{node} disk-{disk}"),
            Self::Torn { node, disk } => write!(f, "torn node-{node} disk-{disk}"),
            Self::Victim { at } => write!(f, "victim {at}"),
            Self::FaultParameters { at } => write!(f, "strike {at}"),
            Self::Teardown { node } => write!(f, "door node-{node}"),
            Self::FinalDelivery { node } => write!(f, "last-words node-{node}"),
            Self::FollowUpCrash { node } => write!(f, "relay node-{node}"),
            Self::EarlyShutdown { node } => write!(f, "recall node-{node}"),
            Self::OfflineCommand { node } => write!(f, "offline node-{node}"),
            Self::Swap { node } => write!(f, "swap node-{node}"),
            Self::CrashUnit { node } => write!(f, "moment node-{node}"),
            Self::Cleaning { node } => write!(f, "cleaning node-{node}"),
            Self::Reader { number } => write!(f, "reader {number}"),
            Self::FailOver => f.write_str("fail-over"),
        }
    }
}

/// The first words of the names above.
#[rustfmt::skip]
pub(crate) const KINDS: [&str; 17] = [
    "delay", "slow", "pace", "loss", "torn", "victim", "strike", "door", "last-words", "relay", "recall", "swap", "moment", "cleaning", "reader",
    "fail-over", "offline",
];

/// The first word of a subject's name.
pub(crate) fn kind_of(name: &str) -> &str {
    name.split_once(' ').map_or(name, |(kind, _)| kind)
}

/// The decisions of each subject in order, by name. `None` is drawn at random.
pub type Decisions = BTreeMap<String, Vec<Option<u64>>>;

struct Stream {
    rng: Rng,
    defaults: Option<u64>,
    /// The number of decisions so far.
    count: usize,
    given: Vec<Option<u64>>,
    made: Vec<Option<u64>>,
}

struct State {
    seed: u64,
    /// A hash map, because it is used for each message and disk operation. Its order affects
    /// nothing.
    streams: HashMap<Subject, Box<Stream>, BuildHasherDefault<Trace>>,
    given: Option<Decisions>,
    /// The default for decisions that the tape lacks, by the first word of the subject's name.
    defaults: BTreeMap<String, u64>,
    is_recording: bool,
    missing: u64,
}

/// The source of all random decisions in one run. Clones share the state.
#[derive(Clone)]
pub struct Decider(Arc<Mutex<State>>);

impl fmt::Debug for Decider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Decider of seed {}", self.state().seed)
    }
}

impl Decider {
    fn new(
        seed: u64,
        given: Option<Decisions>,
        defaults: BTreeMap<String, u64>,
        is_recording: bool,
    ) -> Self {
        Self(Arc::new(Mutex::new(State {
            seed,
            streams: HashMap::default(),
            given,
            defaults,
            is_recording,
            missing: 0,
        })))
    }

    /// Draws all decisions from the seed.
    #[must_use]
    pub fn of_seed(seed: u64) -> Self {
        Self::new(seed, None, BTreeMap::new(), false)
    }

    /// Replays the `given` decisions. A missing one is taken from `defaults`, by the first word of
    /// the subject's name, or drawn from the seed. Records all decisions for [`Self::decisions`].
    #[must_use]
    pub(crate) fn of_tape(seed: u64, given: Decisions, defaults: BTreeMap<String, u64>) -> Self {
        Self::new(seed, Some(given), defaults, true)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// The next decision on `subject`: from the tape, or else from `draw`.
    pub fn decide(&self, subject: Subject, draw: impl FnOnce(&mut Rng) -> u64) -> u64 {
        self.state().decide(subject, draw)
    }

    /// A generator seeded by one decision, for choices that take many draws.
    pub fn rng(&self, subject: Subject) -> Rng {
        rng::stream(self.decide(subject, |rng| rng.random()), "of one decision")
    }

    /// A handle to the decisions of one subject.
    #[must_use]
    pub fn stream_of(&self, subject: Subject) -> DecisionStream {
        DecisionStream { decider: self.clone(), subject }
    }

    /// The decisions so far, if they were recorded.
    #[must_use]
    pub fn decisions(&self) -> Decisions {
        self.state()
            .streams
            .iter()
            .map(|(subject, stream)| (subject.to_string(), stream.made.clone()))
            .collect()
    }

    /// How many decisions the tape did not have.
    #[must_use]
    pub fn missing(&self) -> u64 {
        self.state().missing
    }
}

impl State {
    fn decide(&mut self, subject: Subject, draw: impl FnOnce(&mut Rng) -> u64) -> u64 {
        let (seed, given, defaults) = (self.seed, &mut self.given, &self.defaults);
        let stream = self.streams.entry(subject).or_insert_with(|| {
            let name = subject.to_string();
            let given = given.as_mut().and_then(|given| given.remove(&name)).unwrap_or_default();
            assert!(KINDS.contains(&kind_of(&name)), "KINDS lacks the kind of `{name}`");
            let defaults = defaults.get(kind_of(&name)).copied();
            Box::new(Stream {
                rng: rng::stream(seed, &name),
                defaults,
                count: 0,
                given,
                made: Vec::new(),
            })
        });
        // Draw even if the tape has a value, so that the missing decisions do not depend on the
        // given ones.
        let drawn = draw(&mut stream.rng);
        let written = stream.given.get(stream.count).copied().flatten().or(stream.defaults);
        stream.count += 1;
        self.missing += u64::from(given.is_some() && written.is_none());
        let decided = written.unwrap_or(drawn);
        if self.is_recording {
            stream.made.push(Some(decided));
        }
        decided
    }
}

/// The decisions of one subject.
#[derive(Clone, Debug)]
pub struct DecisionStream {
    decider: Decider,
    subject: Subject,
}

impl DecisionStream {
    /// A generator seeded by the next decision.
    pub fn rng(&self) -> Rng {
        self.decider.rng(self.subject)
    }

    /// A fraction of `all`, given in millionths by the next decision.
    pub(crate) fn fraction_of(&self, all: usize) -> usize {
        let millionths = self.decider.decide(self.subject, |rng| rng.random_range(0..=1_000_000));
        usize::try_from(all as u128 * u128::from(millionths.min(1_000_000)) / 1_000_000)
            .expect("a fraction fits its whole")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Subject = Subject::Teardown { node: 1 };
    const OTHER: Subject = Subject::Teardown { node: 2 };

    fn draws(decider: &Decider, subject: Subject, count: usize) -> Vec<u64> {
        (0..count).map(|_| decider.decide(subject, |rng| rng.random_range(0..1000))).collect()
    }

    #[test]
    fn subjects_have_independent_streams() {
        let (alone, beside) = (Decider::of_seed(7), Decider::of_seed(7));
        draws(&beside, OTHER, 3);
        assert_eq!(draws(&alone, ONE, 5), draws(&beside, ONE, 5));
        assert_ne!(draws(&alone, OTHER, 5), draws(&Decider::of_seed(8), OTHER, 5));
    }

    #[test]
    fn a_default_replaces_a_missing_decision() {
        let written = Decisions::from([("door node-1".to_owned(), vec![None, Some(5)])]);
        let decider = Decider::of_tape(7, written, BTreeMap::from([("door".to_owned(), 9)]));
        assert_eq!(
            (draws(&decider, ONE, 3), draws(&decider, OTHER, 1), decider.missing()),
            (vec![9, 5, 9], vec![9], 0)
        );
    }

    #[test]
    fn a_tape_is_replayed_and_missing_decisions_are_drawn_and_counted() {
        let first = Decider::of_tape(7, Decisions::new(), BTreeMap::new());
        let (made, of_other) = (draws(&first, ONE, 4), draws(&first, OTHER, 2));
        let mut tape = first.decisions();
        assert_eq!(tape["door node-1"], made.iter().map(|value| Some(*value)).collect::<Vec<_>>());
        let again = Decider::of_tape(8, tape.clone(), BTreeMap::new());
        assert_eq!(
            (draws(&again, OTHER, 2), draws(&again, ONE, 4), again.missing()),
            (of_other, made.clone(), 0)
        );
        tape.get_mut("door node-1").expect("recorded")[1] = None;
        let edited = Decider::of_tape(7, tape, BTreeMap::new());
        assert_eq!(
            (draws(&edited, ONE, 5)[..4].to_vec(), edited.missing()),
            (made, 2),
            "the same seed draws the same values"
        );
    }
}
