//! One node of the model: the test kit's, with a memoized quorum and a canonical form.

use crate::canon::{Digest, Form, Treatment, Word};
use crate::memo::{Machine, Memo};
use klamm_metadata::quorum::Quorum;
use klamm_metadata::quorum::io::Action;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::CallId;
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use klamm_testkit::quorum::{Node, Process, Setup, replica};
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::hash::Hash;

#[derive(Clone)]
pub(super) struct Member {
    /// Its clock advances only when its timers fire. Since all paths are explored, they fire both
    /// early and late relative to other events.
    pub(super) node: Node<Memo<Quorum>>,
    /// The number of crashes, which identifies messages for an earlier incarnation.
    pub(super) incarnation: u64,
    /// Its outstanding calls.
    pub(super) open: SortedSet<CallId>,
    /// The cached canonical form. Any change to the node must clear it.
    pub(super) form: OnceCell<Form>,
}

/// The kinds of values that a node's form leaves for the model to resolve.
pub(super) const TOKEN: u8 = 1;
const CALL: u8 = 0;

impl Member {
    pub(super) fn new(i: usize, voters: usize) -> Self {
        // A leader announces itself to voters. Observers have to ask.
        let setup = Setup { discovers_leader: i >= voters, ..Setup::new(replica(i), voters) };
        Self {
            node: Node::new(setup),
            incarnation: 0,
            open: SortedSet::new(),
            form: OnceCell::new(),
        }
    }

    /// Its canonical form, except for the parts that depend on other nodes.
    pub(super) fn form(&self) -> &Form {
        self.form.get_or_init(|| self.compute_form())
    }

    fn compute_form(&self) -> Form {
        let mut digest = Digest::default();
        let mut rest: Vec<Word> = Vec::new();
        for word in self.node.quorum().form().iter().copied() {
            match word {
                Word::Text(text) => digest.wide(text),
                Word::Open(CALL, call) => {
                    digest.word(self.rank(CallId(call)).map_or(u64::MAX, |rank| rank as u64))
                }
                Word::Open(..) => rest.push(word),
            }
        }
        self.node.hash_state(&mut digest);
        rest.insert(0, Word::Text(digest.end()));
        rest
    }

    /// The index of this call among its outstanding calls.
    pub(super) fn rank(&self, call: CallId) -> Option<usize> {
        self.open.iter().position(|open| *open == call)
    }
}

impl Process for Memo<Quorum> {
    fn new(quorum: Quorum, now: Instant) -> Self {
        Memo::new(quorum, now)
    }

    fn restart(&mut self, quorum: Quorum, now: Instant) {
        self.replace(quorum, now);
    }

    fn step<A: Hash, T: Copy + 'static>(
        &mut self,
        now: Instant,
        input: &A,
        function: fn(&mut Quorum, Instant, &A) -> T,
        actions: &mut VecDeque<Action>,
    ) -> T {
        let (result, step) = Memo::step(self, now, input, function);
        actions.extend(step.effects.iter().cloned());
        result
    }
}

impl Machine for Quorum {
    type Effect = Action;
    /// Each takes about 4 KiB.
    const CACHE_CAPACITY: usize = 100_000;

    fn set_rng(&mut self, rng: Rng) {
        self.reseed(rng);
    }

    fn effect(&mut self) -> Option<Action> {
        self.poll_action()
    }

    fn take(word: &str) -> Treatment {
        match word {
            // The model writes no voter sets, and never calls DescribeQuorum.
            "config" | "rng" | "next_call" | "caught_up" => Treatment::Skip,
            "Instant" => Treatment::Instant,
            "next" => Treatment::Due,
            "CallId" => Treatment::Open(CALL),
            "seq" => Treatment::Open(TOKEN),
            // Save numbers. The bare bracket matches the tuples that wait for a save.
            "own" | "last_save" | "saved" | "number" | "(" => Treatment::Name(0),
            _ => Treatment::Plain,
        }
    }
}
