//! The anomalies, both Jepsen's and klamm's extensions, and which of them a test allows.

use std::fmt;

use super::Options;

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal),* $(,)?) => {
        /// A kind of anomaly.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind { $($(#[$doc])* $kind),* }

        impl Kind {
            /// All kinds, with Jepsen's first.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Its name in Jepsen's style.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name),* }
            }
        }
    };
}

kinds! {
    /// One value is at two or more offsets of a key.
    Duplicate = "duplicate",
    /// One offset of a key holds two or more values.
    InconsistentOffsets = "inconsistent-offsets",
    /// A committed value was never read, although a later one of its key was.
    LostWrite = "lost-write",
    /// An acknowledged value was not read by the end of the test.
    Unseen = "unseen",
    /// A value whose send failed was read (aborted read).
    G1a = "G1a",
    /// A transaction read its own send.
    PrecommittedRead = "precommitted-read",
    /// A consumer skipped records between two polls.
    PollSkip = "poll-skip",
    /// A consumer's poll began at or before the end of its previous poll.
    NonmonotonicPoll = "nonmonotonic-poll",
    /// Records were skipped inside one operation.
    IntPollSkip = "int-poll-skip",
    /// Records came out of order, or twice, inside one operation.
    IntNonmonotonicPoll = "int-nonmonotonic-poll",
    /// A producer's send got an offset at or before that of its previous send.
    NonmonotonicSend = "nonmonotonic-send",
    /// The sends of one transaction are out of order.
    IntNonmonotonicSend = "int-nonmonotonic-send",
    /// Other producers' records are between two sends of one transaction.
    IntSendSkip = "int-send-skip",
    /// A cycle of write dependencies.
    G0 = "G0",
    /// A cycle of write dependencies and process order.
    G0Process = "G0-process",
    /// A cycle of write dependencies and real time.
    G0Realtime = "G0-realtime",
    /// A cycle of write and read dependencies: information flows in a circle.
    G1c = "G1c",
    /// A cycle of write and read dependencies and process order.
    G1cProcess = "G1c-process",
    /// A cycle of write and read dependencies and real time.
    G1cRealtime = "G1c-realtime",
    /// No operation could be related to any other: something is wrong with the test.
    EmptyTransactionGraph = "empty-transaction-graph",
    /// Extension: a value was read but never sent. Jepsen's checker throws on such a history.
    Phantom = "phantom",
    /// Extension: a record is not at exactly its acknowledged offset, or shares it with another.
    LinearOffset = "linear-offset",
    /// Extension: a send got an offset below one that existed before the send began.
    LinearAppend = "linear-append",
    /// Extension: a poll delivered a record before its send began.
    LinearFuture = "linear-future",
    /// Extension: a poll omitted a record of the range that it read.
    LinearGap = "linear-gap",
    /// Extension: a poll delivered a record from before its position.
    LinearRegress = "linear-regress",
    /// Extension: the latest leader returned an end offset that the log had passed before the
    /// request.
    LinearStale = "linear-stale",
    /// Extension: two members of a group owned one partition in the same generation.
    GroupOverlap = "group-overlap",
    /// Extension: a group skipped a record that no member received, or a share group one that no
    /// member acknowledged.
    GroupSkip = "group-skip",
    /// Extension: a member started before its group's committed offset, or received a record whose
    /// acknowledgement was confirmed.
    LostCommit = "lost-commit",
}

impl Kind {
    /// The anomaly of that name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    /// Whether Jepsen's checker has it. The others are extensions.
    #[must_use]
    pub fn is_jepsens(self) -> bool {
        self < Self::Phantom
    }

    /// Whether a test under these options is valid in spite of it.
    #[must_use]
    pub(super) fn is_allowed(self, options: &Options, subscribes: bool) -> bool {
        if options.allow.contains(&self) || (options.only_jepsens && !self.is_jepsens()) {
            return true;
        }
        match self {
            // Kafka does not isolate writes: other producers' records may be between those of a
            // transaction.
            Self::IntSendSkip | Self::G0 | Self::G0Process | Self::G0Realtime => true,
            // A rebalance between two polls may take a partition away and bring it back.
            Self::PollSkip | Self::NonmonotonicPoll => subscribes,
            // Without write isolation, cycles with write edges are expected.
            Self::G1c | Self::G1cProcess | Self::G1cRealtime => options.ww_deps,
            Self::Duplicate
            | Self::InconsistentOffsets
            | Self::LostWrite
            | Self::Unseen
            | Self::G1a
            | Self::PrecommittedRead
            | Self::IntPollSkip
            | Self::IntNonmonotonicPoll
            | Self::NonmonotonicSend
            | Self::IntNonmonotonicSend
            | Self::EmptyTransactionGraph
            | Self::Phantom
            | Self::LinearOffset
            | Self::LinearAppend
            | Self::LinearFuture
            | Self::LinearGap
            | Self::LinearRegress
            | Self::LinearStale
            | Self::GroupOverlap
            | Self::GroupSkip
            | Self::LostCommit => false,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
