//! Probes mark rare branches, which simulation must reach; mutants put a historic bug back, which simulation must find.
//! Both are thread-local (a simulation runs on one thread) and compiled to nothing without the feature `sim`.

/// Marks a rare branch. The text is its name in the coverage table, unique in the code.
#[macro_export]
macro_rules! probe {
    ($name:literal) => {
        $crate::probe::hit($name)
    };
}

/// Makes a test fail unless the named probe is passed on this thread between here and the end of the block. `cargo sim coverage` takes such a
/// test for a seed, so it must also assert what the branch does. Without the feature `sim` there is no such macro: it could only do nothing.
#[cfg(feature = "sim")]
#[macro_export]
macro_rules! passes {
    ($name:literal $(,)?) => {
        let _passes = $crate::probe::Passes::new($name);
    };
}

/// Whether the named guard is taken away in this run: `if mutant!(TornTailKept) { … }`. Always false without the feature `sim`.
#[macro_export]
macro_rules! mutant {
    ($which:ident) => {
        $crate::probe::is_active($crate::probe::Mutation::$which)
    };
}

macro_rules! named_enum {
    ($(#[$attribute:meta])* $type:ident { $($(#[$doc:meta])* $which:ident = $name:literal,)* }) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $type { $($(#[$doc])* $which),* }

        impl $type {
            /// Every variant.
            pub const ALL: &[Self] = &[$(Self::$which),*];

            /// Its name on the command line and in tables.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$which => $name),* }
            }
        }
    };
}

/// Those before the semicolon are in both enums. New ones go after it.
macro_rules! mutants {
    ($($(#[$doc:meta])* $which:ident = $name:literal),*; $($later:tt)*) => {
        named_enum! {
            /// A guard that can be switched off, to check that simulation finds the resulting bug.
            #[non_exhaustive]
            Mutation { $($(#[$doc])* $which = $name,)* $($later)* }
        }

        named_enum! {
            /// The [`Mutation`]s of the first release. Programs may match it exhaustively, so it gets no new variants.
            Mutant { $($(#[$doc])* $which = $name,)* }
        }

        impl From<Mutant> for Mutation {
            fn from(mutant: Mutant) -> Self {
                match mutant { $(Mutant::$which => Self::$which),* }
            }
        }
    };
}

mutants! {
    /// Recovery trusts the last bytes of a log instead of scanning and cutting them.
    TornTailKept = "torn-tail-kept",
    /// Under fsync an append is acknowledged before its sync.
    FlushAckNone = "flush-ack-none",
    /// Only the last batch of a producer is remembered, instead of five (KAFKA-5494).
    WindowOne = "window-one",
    /// A missing producer snapshot is not replaced by a replay of the log.
    SnapshotLostNoReplay = "snapshot-lost-no-replay",
    /// A failed sync is taken for a success.
    FsyncErrorIgnored = "fsync-error-ignored",
    /// After a create or rename the directory is not synced.
    RenameNoDirsync = "rename-no-dirsync",
    /// A duplicate is answered with the newest batch's offset instead of its own.
    DupWrongOffset = "dup-wrong-offset",
    /// A fetch takes its bounds later than its data (KAFKA-7104).
    FetchMixedState = "fetch-mixed-state",
    /// The time index keeps entries of a part of the log that was cut.
    TimeIndexStale = "time-index-stale",
    /// A bumped producer epoch goes on with the old sequence (KIP-360).
    EpochBumpKeepsSeq = "epoch-bump-keeps-seq",
    /// A producer counts only what is in flight: it sends so much behind a batch in doubt that brokers no longer know that one again.
    SpanUnbounded = "span-unbounded",
    /// A vote is given before it is durable, and so perhaps twice in an epoch (KIP-595).
    VoteForgotten = "vote-forgotten",
    /// A leader that restarts goes on leading its epoch, though it lost the log's unsynced tail (KAFKA-10527).
    SameEpochLeader = "same-epoch-leader",
    /// A leader's high watermark passes records of older epochs before one of its own holds them (KIP-595).
    CommitOldEpoch = "commit-old-epoch",
    /// Observers, removed voters and a leader that is none count for the high watermark (KAFKA-16530, KIP-853).
    HwNotVoters = "hw-not-voters",
    /// A node on a new disk votes, and counts, as the voter that it was on its old one, whose votes it has forgotten (KIP-853).
    WipedVotesTwice = "wiped-votes-twice",
    /// Voters change again before the last change is committed, or before a record of the leader's own epoch is: two majorities without a common
    /// voter (Ongaro on raft-dev, 2015: "bug in single-server membership changes"; KIP-853).
    TwoChangesAtOnce = "two-changes-at-once",
    /// A controller does not compare partition epochs: it takes an ISR that was made from another state (KAFKA-14154).
    AlterpartNoEpoch = "alterpart-no-epoch",
    /// A broker joins an ISR by a request that was made for its former life (KIP-903).
    IsrStaleBroker = "isr-stale-broker",
    /// The last member stays in the ISR though it lost its tail, and leads again (KIP-966).
    LastReplicaStanding = "last-replica-standing",
    /// A broker that may have lost records stays in ISR and ELR (KIP-966).
    UncleanKeepsIsr = "unclean-keeps-isr",
    /// A broker that starts leads what its former life led, before it has registered (KIP-966).
    FormerLifeLeads = "former-life-leads",
    /// A broker that lost records and is stopped cleanly before it has registered, then counts as one that lost nothing (KIP-966).
    LossForgotten = "loss-forgotten",
    /// Leader epochs that recovery had no room to save count as saved.
    EpochsTakenForSaved = "epochs-taken-for-saved",
    /// A damaged copy is given up though the minimum needs it while another replica is on its way back.
    GivenUpInNeed = "given-up-in-need",
    /// A damaged log that was given up follows in the new epoch until the answer that grants it, and is emptied then.
    GivenUpFollows = "given-up-follows",
    /// A fenced or stopping broker joins an ISR (KIP-841).
    FencedInIsr = "fenced-in-isr",
    /// A preferred leader, or the end of a move, takes a replica that is not in sync (KIP-455).
    PreferredNotInIsr = "preferred-not-in-isr",
    /// A follower cuts its log to its own high watermark, which lags, instead of to where its epoch ended (KIP-101).
    TruncToHw = "trunc-to-hw",
    /// A leader that does not know the follower's epoch tells where the next one begins, as if that were the end of the asked one (KIP-279, KAFKA-6361).
    EpochUnknownFallback = "epoch-unknown-fallback",
    /// A cut leaves leader epochs behind that have no record any more (KAFKA-10706).
    EpochCacheNotCut = "epoch-cache-not-cut",
    /// A leader answers whoever names another epoch than its own (KIP-320).
    FetchWithoutEpoch = "fetch-without-epoch",
    /// The fetch offset of a follower that is told to cut counts as what it has (KAFKA-13141).
    DivergingMovesLeo = "diverging-moves-leo",
    /// Only the confirmed ISR counts for the high watermark while a change of it is under way (KIP-497).
    HwCommittedIsr = "hw-committed-isr",
    /// The high watermark is not looked at when a shrunk ISR is confirmed (KAFKA-13091).
    HwStuckAfterShrink = "hw-stuck-after-shrink",
    /// A follower joins the ISR at the high watermark, though that may lag behind the start of the leader's epoch (KAFKA-7128).
    IsrJoinBelowEpochStart = "isr-join-below-epoch-start",
    /// Something is committed though too few are in sync, so that whoever is eligible beside them does not have it (KIP-966).
    HwUnderMin = "hw-under-min",
    /// A leader is not told of the epochs that move as ELRs are cleared: it asks for its ISR from one that is out of date, for good (KIP-966).
    ElrClearedUntold = "elr-cleared-untold",
    /// A leader takes a smaller ISR from the controller's answer, ahead of the metadata by which it was decided: it may go by a minimum of before then.
    GrantedAhead = "isr-granted-ahead",
    /// The same of a larger ISR, which lets go what waited: by the minimum of now it may still be too small.
    GrownAhead = "isr-grown-ahead",
    /// Who is eligible beside the ISR stays so when `min.insync.replicas` is lowered, and more is committed without it (KIP-966).
    ElrOutlivesMinimum = "elr-outlives-minimum",
    /// A broker that lost records and is stopped cleanly while it reads its metadata, then counts as one that lost nothing (KIP-966).
    CleanWhileLoading = "clean-while-loading",
    /// A leader whose log is opened anew forgets what it had asked the controller for, and so whom that may have taken in (KIP-497).
    LedForgotten = "led-forgotten",
    /// A proposal that is refused, and of which an older copy may yet be granted, is asked for again and again instead of being taken back.
    ProposalNotTakenBack = "proposal-not-taken-back",
    /// A proposal that is asked for again names the registration under which a member fetched last, not the one under which it had caught up (KIP-903).
    ProposalNamesNewest = "proposal-names-newest",
    /// KAFKA-18723: what names an epoch that cannot be is read, copied and replicated, since no checksum covers it.
    RottenEpochTaken = "rotten-epoch-taken",
    /// A follower that begins behind all that an unclean leader had fetches from its own end again and again, and is told the same for ever.
    DivergedForEver = "diverged-for-ever",
    /// acks=all is answered when `min.insync.replicas` members have the records, instead of the whole ISR.
    AckMinIsrOnly = "ack-min-isr-only",
    /// acks=all is answered when the leader has written the records.
    AckBeforeHw = "ack-before-hw",
    /// Produce requests that still wait when a leadership ends are acknowledged.
    AckAfterStepdown = "ack-after-stepdown",
    /// A new leader tells a high watermark that may lag behind what was told before it (KIP-207).
    ElectServesLowHw = "elect-serves-low-hw",
    /// Consumers see what the leader has written, committed or not (KAFKA-725).
    ReadAboveHw = "read-above-hw",
    /// A follower takes up the leader's high watermark before it has cut what diverges (KAFKA-14704).
    HwBeforeTrunc = "hw-before-trunc",
    /// A follower shows clients all that it has written, committed or not (KIP-392).
    FollowerServesEnd = "follower-serves-end",
    /// A follower answers a client that names another leader epoch than its own (KIP-392, KIP-320).
    FollowerAnyEpoch = "follower-any-epoch",
    /// A follower takes in nothing of the answers of a leader that has no room for a fetch session (KIP-227).
    SessionlessForgotten = "sessionless-forgotten",
    /// A leader sends clients to a replica that is near, in sync or not, there or not (KAFKA-14372).
    PreferredNotInSync = "preferred-not-in-sync",
    /// Retention deletes records that are not committed yet.
    RetentionPastHw = "retention-past-hw",
    /// No producer snapshot is saved, and segments go all the same.
    DiscardUnremembered = "discard-unremembered",
    /// A log in a directory that went offline while it was void counts again when the directory is back.
    VoidForgotten = "void-forgotten",
    /// A log that was moved away from is forgotten as soon as it is gone, before the controller knows where the replica lies.
    MoveUntold = "move-untold",
    /// What a replica left in a directory that is offline counts beside its new log.
    OfflineLogCounts = "offline-log-counts",
    /// The last leader is elected with the new, empty log that it has on another disk (KIP-966).
    EmptiedLeads = "emptied-leads",
    /// A controller that is connected to and hung up on by a process that is being torn down asks no more, and waits for the broker's session to end.
    DialOnce = "dial-once",
    /// Calls to a controller that has fallen silent are waited out, though another one is elected: that one fences brokers that are well.
    FormerControllerAwaited = "former-controller-awaited",
    /// A node carries out metadata as soon as it is in its log, committed or not.
    ActBeforeCommit = "act-before-commit",
    /// A commit of an older generation is stored.
    StaleGenerationCommit = "stale-generation-commit",
    /// A static member that comes back shares the id of its former self, which so is not fenced (KAFKA-8500, KAFKA-8225).
    StaticNotFenced = "static-not-fenced",
    /// What a member says that it owned is believed, however old its generation (KAFKA-12984, KAFKA-13419).
    OwnedOfOldGeneration = "owned-of-old-generation",
    /// A commit is stored whoever sends it, and whatever its member epoch (KIP-848).
    StaleEpochCommit = "stale-epoch-commit",
    /// What a consumer was told to give up counts as given up with its next heartbeat, whatever that says (KIP-848).
    RevokedUnheard = "revoked-unheard",
    /// A static consumer takes the place of one that has not left it (KIP-848).
    UnreleasedReplaced = "unreleased-replaced",
    /// What a consumer holds is not written: the next coordinator takes it for free (KIP-848).
    HoldingUnwritten = "holding-unwritten",
    /// A coordinator that loads a consumer group waits for its members for ever (KIP-848).
    SessionsUnresumed = "sessions-unresumed",
    /// The epoch that targets are of is not written (KIP-848).
    TargetsUndated = "targets-undated",
    /// A join that was long on its way gives up for its sender what that one is still to give up (KAFKA-19233).
    LateJoinRevokes = "late-join-revokes",
    /// Offsets of groups that live or rebalance expire (KAFKA-8069, KAFKA-13636).
    OffsetsExpireLive = "offsets-expire-live",
    /// A coordinator that still loads a group answers that nothing was committed.
    LoadNotFinished = "load-not-finished",
    /// A controller that loses leadership keeps what it had planned, if a control batch was committed last (KAFKA-17608).
    RenounceNoSnapshot = "renounce-no-snapshot",
    /// An active controller's snapshot holds all that is planned, committed or not (KIP-630).
    SnapshotAboveHigh = "snapshot-above-high",
    /// A snapshot lacks which producer ids were given out (KIP-630).
    SnapshotForgetsIds = "snapshot-forgets-ids",
    /// A leader's snapshot is taken up, and the old log stays below it (KIP-630).
    SnapshotKeepsLog = "snapshot-keeps-log",
    /// A tombstone goes in the first cleaning that finds it (KAFKA-8522, KAFKA-4545).
    TombstoneEarly = "tombstone-early",
    /// The segments that a cleaning replaces go before the new one is sure to be there.
    SwapUnsure = "swap-unsure",
    /// A log is cleaned up to its end, committed or not.
    CleanPastHigh = "clean-past-hw",
    /// A cleaning takes the last batches of a producer away, by which it is remembered.
    CleanForgetsProducers = "clean-forgets-producers",
    /// What a cleaning takes from the disk is still shown from memory.
    CleanedShown = "cleaned-shown",
    /// A consumer is told its assignment once, though the answer may have reached nobody (KIP-848).
    ToldOnce = "told-once",
    /// The gaps of a cleaned log are noted when they are there: a crash before that leaves what looks like damage.
    GapsNotedLate = "gaps-noted-late",
    /// Clients are told nothing of where an epoch before the current one ended (KIP-320).
    EpochEndWrong = "epoch-end-wrong",
    /// Producers that are at work are forgotten, and those that are silent are not.
    ProducersForgotten = "producers-forgotten",
    /// Followers that lag are looked for once.
    LaggardsStay = "laggards-stay",
    /// What lies below a log's start is never taken from the disk.
    SegmentsStay = "segments-stay",
    /// A follower that waits for records is not woken when there are some.
    FollowersSleep = "followers-sleep",
    /// A batch in memory that is larger than a fetch asks for is never sent (KIP-74).
    LargeBatchStuck = "large-batch-stuck",
    /// Where a log begins is forgotten at each start.
    StartForgotten = "start-forgotten",
    /// The newest batches stay in memory for ever.
    TailsGrow = "tails-grow",
    /// A move ends before the new replicas are in sync (KIP-455).
    MoveEndsEarly = "move-ends-early",
    /// A consumer takes a failed look-up of committed offsets for "nothing is committed".
    LookupTakenForNone = "lookup-taken-for-none",
    /// A key goes to another partition while one has no leader.
    KeyByAvailable = "key-by-available",
    /// The offsets of a group that has just become empty expire by their last commits (KIP-211).
    EmptiedExpires = "emptied-expires",
    /// A topic that is made anew inherits the settings of the one before.
    SettingsOutlive = "settings-outlive-topic",
    /// A group is deleted though it has members.
    LivingDeleted = "living-group-deleted",
    /// New partitions of a topic get as many replicas as others have in sync.
    GrownWithFewer = "grown-with-fewer",
    /// Leaders go back to their preferred replicas once, and never again.
    BalancedOnce = "balanced-once",
    /// A broker that is stopped before it is in its cluster takes the replicas that it then reads of for new ones: it makes empty logs in the place of those
    /// in a directory that did not open.
    StoppedEarly = "stopped-early",
    /// A small file gets its name before its bytes are durable.
    RenameNoSync = "rename-no-sync",
    /// A follower takes in a batch whatever epoch it names, which no checksum covers.
    FetchedEpochTaken = "fetched-epoch-taken",
    /// A client goes on dialling the address that it first heard of a broker.
    AddressKept = "address-kept",
    /// A producer snapshot that cannot be read counts as one without producers.
    SpoiltProducersNone = "spoilt-producers-none",
    /// A file of leader epochs that cannot be read counts as an empty one.
    SpoiltEpochsNone = "spoilt-epochs-none",
    /// Records are committed on a replica before the controller knows in which directory it lies, as in Kafka: an empty log on a new disk may pass for it.
    UntoldCounts = "untold-counts";
    /// Recovery truncates at a corrupt batch above the recovery point, although the batch was synced, as Kafka does.
    CorruptionTakenForTorn = "corruption-taken-for-torn",
    /// A truncation leaves the durable bound above the new log end, so the log is reported as corrupt.
    BoundOutlivesTruncation = "bound-outlives-truncation",
    /// A voter that dropped its corrupt metadata log votes by what is left of it.
    RecoveringVoterVotes = "recovering-voter-votes",
    /// A leader commits records while replicas that the controller removed from the ISR are still eligible.
    IsrUnconfirmed = "isr-unconfirmed",
}

#[cfg(feature = "sim")]
mod on {
    use super::{Mutant, Mutation};
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;
    use std::rc::Rc;

    thread_local! {
        static HITS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
        static MUTANT: Cell<Option<Mutation>> = const { Cell::new(None) };
        static RECENT: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
        /// Apart from `HITS`, which a run takes away when it ends.
        static AWAITED: RefCell<Vec<Rc<str>>> = const { RefCell::new(Vec::new()) };
    }

    /// So many probes are kept for `drain_recent`.
    const RECENT_MAX: usize = 64;

    /// Counts one pass of the branch `name` on this thread.
    pub fn hit(name: &'static str) {
        HITS.with_borrow_mut(|hits| *hits.entry(name).or_default() += 1);
        AWAITED.with_borrow_mut(|awaited| awaited.retain(|probe| **probe != *name));
        RECENT.with_borrow_mut(|recent| {
            if recent.len() < RECENT_MAX {
                recent.push(name);
            }
        });
    }

    /// What [`passes!`](crate::passes) binds: panics when it is dropped, unless its probe was passed since it was made.
    #[derive(Debug)]
    #[must_use = "it looks for its probe until it is dropped"]
    pub struct Passes(Rc<str>);

    impl Passes {
        /// Awaits the probe `name` on this thread.
        pub fn new(name: &str) -> Self {
            let probe = Rc::from(name);
            AWAITED.with_borrow_mut(|awaited| awaited.push(Rc::clone(&probe)));
            Self(probe)
        }
    }

    impl Drop for Passes {
        fn drop(&mut self) {
            let passed = AWAITED.with_borrow_mut(|awaited| awaited.extract_if(.., |probe| Rc::ptr_eq(probe, &self.0)).count() == 0);
            // A second panic would abort, and hide the first.
            assert!(passed || std::thread::panicking(), "the test did not pass the probe {:?}", self.0);
        }
    }

    /// The probes passed on this thread since the last call, in order: what may strike just then looks here.
    pub fn drain_recent(each: impl FnMut(&'static str)) {
        RECENT.with_borrow_mut(|recent| recent.drain(..).for_each(each));
    }

    /// The passes counted on this thread since the last call, by probe.
    pub fn take_hits() -> BTreeMap<&'static str, u64> {
        HITS.with_borrow_mut(std::mem::take)
    }

    /// Takes one guard away on this thread (`None`: all guards stand).
    pub fn activate(mutation: Option<Mutation>) {
        MUTANT.set(mutation);
    }

    /// [`activate`] for a [`Mutant`].
    pub fn switch(mutant: Option<Mutant>) {
        activate(mutant.map(Mutation::from));
    }

    /// What a new thread calls first to go without the same guard as this one.
    pub fn inherit() -> impl Fn() + Copy + Send {
        let mutant = MUTANT.get();
        move || MUTANT.set(mutant)
    }

    /// Whether `mutation` is active on this thread.
    pub fn is_active(mutation: Mutation) -> bool {
        MUTANT.get() == Some(mutation)
    }
}

#[cfg(feature = "sim")]
pub use on::{Passes, activate, drain_recent, hit, inherit, is_active, switch, take_hits};

/// Counts nothing without the feature `sim`.
#[cfg(not(feature = "sim"))]
#[inline(always)]
pub fn hit(_: &'static str) {}

/// There is nothing to be taken over without the feature `sim`.
#[cfg(not(feature = "sim"))]
pub fn inherit() -> impl Fn() + Copy + Send {
    || {}
}

/// Nothing is passed without the feature `sim`.
#[cfg(not(feature = "sim"))]
#[inline(always)]
pub fn drain_recent(_: impl FnMut(&'static str)) {}

/// Every guard stands without the feature `sim`.
#[cfg(not(feature = "sim"))]
#[inline(always)]
#[must_use]
pub fn is_active(_: Mutation) -> bool {
    false
}

/// [`is_active`] for a [`Mutant`].
#[must_use]
pub fn is_on(mutant: Mutant) -> bool {
    is_active(mutant.into())
}

// Not by the macros: `cargo sim coverage` would take these names for probes of the product.
#[cfg(test)]
mod tests {
    use super::{Passes, hit, take_hits};

    #[test]
    fn a_test_that_passes_its_probe_succeeds_whoever_takes_the_counts() {
        let _both = (Passes::new("a branch"), Passes::new("a branch"));
        hit("a branch");
        assert_eq!(take_hits().get("a branch"), Some(&1));
    }

    #[test]
    #[should_panic(expected = "the test did not pass the probe \"a branch\"")]
    fn a_test_that_passes_only_other_probes_fails() {
        let _passes = Passes::new("a branch");
        hit("another branch");
    }

    #[test]
    #[should_panic(expected = "the test did not pass the probe \"a branch\"")]
    fn a_pass_before_the_guard_was_made_does_not_count() {
        let _earlier = Passes::new("a branch");
        hit("a branch");
        let _passes = Passes::new("a branch");
    }

    #[test]
    #[should_panic(expected = "its own failure")]
    fn a_test_that_fails_anyway_keeps_its_own_message() {
        let _passes = Passes::new("a branch");
        panic!("its own failure");
    }
}
