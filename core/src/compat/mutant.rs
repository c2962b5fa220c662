//! The exhaustive enum of mutants, and the functions that take it.

use crate::probe::{self, Mutation};

macro_rules! released {
    ($($which:ident,)*) => {
        /// The [`Mutation`]s of the first release. Programs may match it exhaustively, so it gets no new variants.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutant {
            $(#[doc = concat!("[`Mutation::", stringify!($which), "`]")] $which),*
        }

        impl Mutant {
            /// Every variant.
            pub const ALL: &[Self] = &[$(Self::$which),*];

            /// Its name on the command line and in tables.
            #[must_use]
            pub fn name(self) -> &'static str {
                Mutation::from(self).name()
            }
        }

        impl From<Mutant> for Mutation {
            fn from(mutant: Mutant) -> Self {
                match mutant { $(Mutant::$which => Self::$which),* }
            }
        }
    };
}

released! {
    TornTailKept, FlushAckNone, WindowOne, SnapshotLostNoReplay, FsyncErrorIgnored, RenameNoDirsync, DupWrongOffset, FetchMixedState,
    TimeIndexStale, EpochBumpKeepsSeq, SpanUnbounded, VoteForgotten, SameEpochLeader, CommitOldEpoch, HwNotVoters, WipedVotesTwice,
    TwoChangesAtOnce, AlterpartNoEpoch, IsrStaleBroker, LastReplicaStanding, UncleanKeepsIsr, FormerLifeLeads, LossForgotten,
    EpochsTakenForSaved, GivenUpInNeed, GivenUpFollows, FencedInIsr, PreferredNotInIsr, TruncToHw, EpochUnknownFallback, EpochCacheNotCut,
    FetchWithoutEpoch, DivergingMovesLeo, HwCommittedIsr, HwStuckAfterShrink, IsrJoinBelowEpochStart, HwUnderMin, ElrClearedUntold,
    GrantedAhead, GrownAhead, ElrOutlivesMinimum, CleanWhileLoading, LedForgotten, ProposalNotTakenBack, ProposalNamesNewest,
    RottenEpochTaken, DivergedForEver, AckMinIsrOnly, AckBeforeHw, AckAfterStepdown, ElectServesLowHw, ReadAboveHw, HwBeforeTrunc,
    FollowerServesEnd, FollowerAnyEpoch, SessionlessForgotten, PreferredNotInSync, RetentionPastHw, DiscardUnremembered, VoidForgotten,
    MoveUntold, OfflineLogCounts, EmptiedLeads, DialOnce, FormerControllerAwaited, ActBeforeCommit, StaleGenerationCommit, StaticNotFenced,
    OwnedOfOldGeneration, StaleEpochCommit, RevokedUnheard, UnreleasedReplaced, HoldingUnwritten, SessionsUnresumed, TargetsUndated,
    LateJoinRevokes, OffsetsExpireLive, LoadNotFinished, RenounceNoSnapshot, SnapshotAboveHigh, SnapshotForgetsIds, SnapshotKeepsLog,
    TombstoneEarly, SwapUnsure, CleanPastHigh, CleanForgetsProducers, CleanedShown, ToldOnce, GapsNotedLate, EpochEndWrong,
    ProducersForgotten, LaggardsStay, SegmentsStay, FollowersSleep, LargeBatchStuck, StartForgotten, TailsGrow, MoveEndsEarly,
    LookupTakenForNone, KeyByAvailable, EmptiedExpires, SettingsOutlive, LivingDeleted, GrownWithFewer, BalancedOnce, StoppedEarly,
    RenameNoSync, FetchedEpochTaken, AddressKept, SpoiltProducersNone, SpoiltEpochsNone, UntoldCounts,
}

/// [`probe::activate`] for a [`Mutant`].
#[cfg(feature = "sim")]
pub fn switch(mutant: Option<Mutant>) {
    probe::activate(mutant.map(Mutation::from));
}

/// [`probe::is_active`] for a [`Mutant`].
#[must_use]
pub fn is_on(mutant: Mutant) -> bool {
    probe::is_active(mutant.into())
}
