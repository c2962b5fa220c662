//! Probes mark rare branches that simulation must reach. Mutants inject known bugs that simulation
//! must find.
//!
//! Both are thread-local (a simulation runs on one thread), and compile to nothing without the
//! `sim` feature.

/// Whether this build has probes and mutants, and runs the expensive checks.
pub const IS_SIMULATED: bool = cfg!(feature = "sim");

/// Marks a rare branch. The text is its name in the coverage table, unique in the code.
#[macro_export]
macro_rules! probe {
    ($name:literal) => {
        $crate::probe::hit($name)
    };
}

/// Makes a test fail unless the named probe is hit on this thread before the end of the block.
/// `cargo sim coverage` counts such a test like a seed, so it must also assert what the branch
/// does. The macro exists only with the `sim` feature.
#[cfg(feature = "sim")]
#[macro_export]
macro_rules! passes {
    ($name:literal $(,)?) => {
        let _passes = $crate::probe::Passes::new($name);
    };
}

/// Evaluates the expression. The named mutant skips it, and yields `false`, `None`, 0 or `()`.
///
/// `guard!(HwUnderMin, self.is_under_min())`
#[macro_export]
macro_rules! guard {
    ($which:ident, $expression:expr $(,)?) => {
        if $crate::probe::is_active($crate::probe::Mutation::$which) {
            ::core::default::Default::default()
        } else {
            $expression
        }
    };
}

/// Evaluates the condition. The named mutant takes it for true.
///
/// `required!(FencedInIsr, broker.is_active())`
#[macro_export]
macro_rules! required {
    ($which:ident, $condition:expr $(,)?) => {
        $condition || $crate::probe::is_active($crate::probe::Mutation::$which)
    };
}

/// A statement of one line that only the named mutant runs. A `let` replaces a variable's value.
///
/// `mutant!(RenameNoDirsync, return Ok(()));` `mutant!(TargetsUndated, let epoch = 0);`
#[macro_export]
macro_rules! mutant {
    ($which:ident, let $name:ident = $wrong:expr) => {
        let $name =
            if $crate::probe::is_active($crate::probe::Mutation::$which) { $wrong } else { $name };
    };
    ($which:ident, $wrong:expr) => {
        if $crate::probe::is_active($crate::probe::Mutation::$which) {
            $wrong;
        }
    };
}

macro_rules! mutants {
    ($($(#[$doc:meta])* $which:ident = $name:literal,)*) => {
        /// A guard that can be switched off, to check that simulation finds the resulting bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutation { $($(#[$doc])* $which),* }

        impl Mutation {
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

mutants! {
    /// Recovery trusts the tail of a log instead of scanning it and truncating a torn write.
    TornTailKept = "torn-tail-kept",
    /// With `log.durability=fsync`, an append is acknowledged before it is synced.
    FlushAckNone = "flush-ack-none",
    /// The broker remembers only a producer's last batch instead of its last five (KAFKA-5494).
    WindowOne = "window-one",
    /// Producer state is not rebuilt from the log when the producer snapshot is missing.
    SnapshotLostNoReplay = "snapshot-lost-no-replay",
    /// A failed sync is treated as a success.
    FsyncErrorIgnored = "fsync-error-ignored",
    /// The directory is not synced after a file is created or renamed.
    RenameNoDirsync = "rename-no-dirsync",
    /// A duplicate batch is acknowledged with the newest batch's offset instead of its original
    /// one.
    DupWrongOffset = "dup-wrong-offset",
    /// A fetch reads the log's offsets later than its data, so the two can disagree (KAFKA-7104).
    FetchMixedState = "fetch-mixed-state",
    /// The time index keeps its entries for a truncated part of the log.
    TimeIndexStale = "time-index-stale",
    /// The sequence number is not reset after a producer epoch bump (KIP-360).
    EpochBumpKeepsSeq = "epoch-bump-keeps-seq",
    /// A producer limits only its in-flight batches, so an unresolved batch can fall out of the
    /// broker's deduplication window.
    SpanUnbounded = "span-unbounded",
    /// A vote is granted before it is durable, so a voter can vote twice in one epoch (KIP-595).
    VoteForgotten = "vote-forgotten",
    /// A restarted leader keeps leading in the same epoch, although it lost its unsynced records
    /// (KAFKA-10527).
    SameEpochLeader = "same-epoch-leader",
    /// The quorum leader commits records of older epochs before it has committed one of its own
    /// epoch (KIP-595).
    CommitOldEpoch = "commit-old-epoch",
    /// Observers, removed voters and a leader that is not a voter count toward the metadata high
    /// watermark (KAFKA-16530, KIP-853).
    HwNotVoters = "hw-not-voters",
    /// A node with a replaced disk votes and counts as its former voter, although it has lost its
    /// earlier votes (KIP-853).
    WipedVotesTwice = "wiped-votes-twice",
    /// The voter set changes before the previous change, or a record of the leader's epoch, is
    /// committed, which allows disjoint majorities (Ongaro on raft-dev, 2015: "bug in single-server
    /// membership changes"; KIP-853).
    TwoChangesAtOnce = "two-changes-at-once",
    /// The controller does not check the partition epoch, so it accepts an ISR change based on
    /// stale state (KAFKA-14154).
    AlterpartNoEpoch = "alterpart-no-epoch",
    /// A broker is added to the ISR by a request made for its previous incarnation (KIP-903).
    IsrStaleBroker = "isr-stale-broker",
    /// The last ISR member stays in the ISR after losing records, and becomes leader again
    /// (KIP-966).
    LastReplicaStanding = "last-replica-standing",
    /// A broker that may have lost records stays in the ISR and ELR (KIP-966).
    UncleanKeepsIsr = "unclean-keeps-isr",
    /// A restarted broker resumes its previous leaderships before it has registered (KIP-966).
    FormerLifeLeads = "former-life-leads",
    /// A broker that lost records and shuts down cleanly before registering is treated as having
    /// lost nothing (KIP-966).
    LossForgotten = "loss-forgotten",
    /// Leader epochs that recovery could not checkpoint on a full disk are treated as saved.
    EpochsTakenForSaved = "epochs-taken-for-saved",
    /// A corrupt replica is discarded although `min.insync.replicas` needs it while another replica
    /// is catching up.
    GivenUpInNeed = "given-up-in-need",
    /// A corrupt replica that is being discarded starts following in the new epoch before the
    /// controller's response, and is emptied only then.
    GivenUpFollows = "given-up-follows",
    /// A broker that is fenced or shutting down joins the ISR (KIP-841).
    FencedInIsr = "fenced-in-isr",
    /// A preferred leader election, or a completed reassignment, elects a replica outside the ISR
    /// (KIP-455).
    PreferredNotInIsr = "preferred-not-in-isr",
    /// A follower truncates to its own high watermark, which lags, instead of to the end of its
    /// leader epoch (KIP-101).
    TruncToHw = "trunc-to-hw",
    /// A leader that does not know the follower's epoch returns the start of the next epoch as the
    /// end of the requested one (KIP-279, KAFKA-6361).
    EpochUnknownFallback = "epoch-unknown-fallback",
    /// Truncation leaves entries in the leader epoch cache whose records are gone (KAFKA-10706).
    EpochCacheNotCut = "epoch-cache-not-cut",
    /// A leader serves requests that carry a different leader epoch than its own (KIP-320).
    FetchWithoutEpoch = "fetch-without-epoch",
    /// The fetch offset of a diverging follower is recorded as its log end offset (KAFKA-13141).
    DivergingMovesLeo = "diverging-moves-leo",
    /// While an ISR change is pending, only the committed ISR counts toward the high watermark
    /// (KIP-497).
    HwCommittedIsr = "hw-committed-isr",
    /// The high watermark is not recomputed when an ISR shrink is confirmed (KAFKA-13091).
    HwStuckAfterShrink = "hw-stuck-after-shrink",
    /// A follower joins the ISR at the high watermark, even if that is below the start of the
    /// leader's epoch (KAFKA-7128).
    IsrJoinBelowEpochStart = "isr-join-below-epoch-start",
    /// The high watermark advances while the ISR is below `min.insync.replicas`, so ELR members
    /// lack committed records (KIP-966).
    HwUnderMin = "hw-under-min",
    /// A leader does not learn the new partition epoch when the ELR is cleared, so its ISR changes
    /// are rejected forever (KIP-966).
    ElrClearedUntold = "elr-cleared-untold",
    /// A leader applies an ISR shrink from the controller's response before the matching metadata,
    /// so it may use a stale `min.insync.replicas`.
    GrantedAhead = "isr-granted-ahead",
    /// A leader applies an ISR expansion before the matching metadata, and commits records although
    /// the ISR may be below the current minimum.
    GrownAhead = "isr-grown-ahead",
    /// The ELR is not cleared when `min.insync.replicas` is lowered, so records are committed that
    /// its members lack (KIP-966).
    ElrOutlivesMinimum = "elr-outlives-minimum",
    /// A broker that lost records and shuts down cleanly while loading metadata is treated as
    /// having lost nothing (KIP-966).
    CleanWhileLoading = "clean-while-loading",
    /// A leader that reopens its log forgets its pending ISR change, and so the replicas that the
    /// controller may have added (KIP-497).
    LedForgotten = "led-forgotten",
    /// A rejected ISR change, of which an earlier request may still succeed, is retried forever
    /// instead of being withdrawn.
    ProposalNotTakenBack = "proposal-not-taken-back",
    /// A retried ISR change carries a follower's latest broker epoch instead of the one in which it
    /// caught up (KIP-903).
    ProposalNamesNewest = "proposal-names-newest",
    /// A batch with a corrupt leader epoch, which no checksum covers, is read, copied and
    /// replicated (KAFKA-18723).
    RottenEpochTaken = "rotten-epoch-taken",
    /// A fetch sends batches from disk without comparing their checksums.
    CorruptBatchSent = "corrupt-batch-sent",
    /// A follower whose log starts beyond an unclean leader's log keeps fetching from its own end
    /// offset and diverges forever.
    DivergedForEver = "diverged-for-ever",
    /// acks=all is acknowledged once `min.insync.replicas` replicas have the records, instead of
    /// the whole ISR.
    AckMinIsrOnly = "ack-min-isr-only",
    /// acks=all is acknowledged as soon as the leader has written the records.
    AckBeforeHw = "ack-before-hw",
    /// Produce requests that are still waiting when the leader steps down are acknowledged.
    AckAfterStepdown = "ack-after-stepdown",
    /// A new leader reports a high watermark that may be lower than one reported earlier (KIP-207).
    ElectServesLowHw = "elect-serves-low-hw",
    /// Consumers can read records above the high watermark (KAFKA-725).
    ReadAboveHw = "read-above-hw",
    /// A follower adopts the leader's high watermark before truncating its diverging records
    /// (KAFKA-14704).
    HwBeforeTrunc = "hw-before-trunc",
    /// A follower serves uncommitted records to consumers (KIP-392).
    FollowerServesEnd = "follower-serves-end",
    /// A follower serves a client whose request carries a different leader epoch than its own
    /// (KIP-392, KIP-320).
    FollowerAnyEpoch = "follower-any-epoch",
    /// A follower ignores the fetch responses of a leader whose fetch session cache is full
    /// (KIP-227).
    SessionlessForgotten = "sessionless-forgotten",
    /// A leader redirects consumers to a nearby replica even if it is out of sync or offline
    /// (KAFKA-14372).
    PreferredNotInSync = "preferred-not-in-sync",
    /// Retention deletes records above the high watermark.
    RetentionPastHw = "retention-past-hw",
    /// Segments are deleted without a producer snapshot being saved first.
    DiscardUnremembered = "discard-unremembered",
    /// A stale log whose directory went offline is treated as valid when the directory returns.
    VoidForgotten = "void-forgotten",
    /// After a move between log directories, the old log is forgotten before the controller knows
    /// the replica's new directory.
    MoveUntold = "move-untold",
    /// A replica's old log in an offline directory is still treated as valid alongside its new log.
    OfflineLogCounts = "offline-log-counts",
    /// The last known leader is elected although it now has an empty log on another disk (KIP-966).
    EmptiedLeads = "emptied-leads",
    /// The controller probes an exiting broker only once; if that connection is accepted and
    /// closed, it waits for the session to expire.
    DialOnce = "dial-once",
    /// A broker keeps waiting for an unresponsive former controller, so the new controller fences
    /// it although it is healthy.
    FormerControllerAwaited = "former-controller-awaited",
    /// A node applies metadata records before they are committed.
    ActBeforeCommit = "act-before-commit",
    /// An offset commit from an older group generation is accepted.
    StaleGenerationCommit = "stale-generation-commit",
    /// A rejoining static member reuses its previous member id, so the old instance is not fenced
    /// (KAFKA-8500, KAFKA-8225).
    StaticNotFenced = "static-not-fenced",
    /// The assignor trusts a member's owned partitions even if they are from an old generation
    /// (KAFKA-12984, KAFKA-13419).
    OwnedOfOldGeneration = "owned-of-old-generation",
    /// An offset commit is accepted without checking the member id and member epoch (KIP-848).
    StaleEpochCommit = "stale-epoch-commit",
    /// Partitions count as revoked at the member's next heartbeat, even if it still reports owning
    /// them (KIP-848).
    RevokedUnheard = "revoked-unheard",
    /// A static member replaces one that has not released the instance id (KIP-848).
    UnreleasedReplaced = "unreleased-replaced",
    /// A member's current assignment is not persisted, so the next coordinator treats its
    /// partitions as unowned (KIP-848).
    HoldingUnwritten = "holding-unwritten",
    /// A coordinator does not restart session timers after loading a consumer group, so dead
    /// members never expire (KIP-848).
    SessionsUnresumed = "sessions-unresumed",
    /// The epoch of the target assignment is not persisted (KIP-848).
    TargetsUndated = "targets-undated",
    /// A delayed join request releases partitions that the member has not yet revoked
    /// (KAFKA-19233).
    LateJoinRevokes = "late-join-revokes",
    /// Offsets of active or rebalancing groups expire (KAFKA-8069, KAFKA-13636).
    OffsetsExpireLive = "offsets-expire-live",
    /// A coordinator that is still loading reports that a group has no committed offsets.
    LoadNotFinished = "load-not-finished",
    /// A controller that loses leadership keeps its uncommitted state (KAFKA-17608).
    RenounceNoSnapshot = "renounce-no-snapshot",
    /// The active controller's snapshot includes uncommitted records (KIP-630).
    SnapshotAboveHigh = "snapshot-above-high",
    /// A metadata snapshot omits the allocated producer ids (KIP-630).
    SnapshotForgetsIds = "snapshot-forgets-ids",
    /// A follower installs the leader's snapshot but keeps its old log below it (KIP-630).
    SnapshotKeepsLog = "snapshot-keeps-log",
    /// A tombstone is removed by the first compaction that sees it (KAFKA-8522, KAFKA-4545).
    TombstoneEarly = "tombstone-early",
    /// Compaction deletes the old segments before their replacement is durable.
    SwapUnsure = "swap-unsure",
    /// A log is compacted beyond the high watermark.
    CleanPastHigh = "clean-past-hw",
    /// Compaction removes a producer's last batches, from which its state is rebuilt.
    CleanForgetsProducers = "clean-forgets-producers",
    /// Records that compaction removed from disk are still served from memory.
    CleanedShown = "cleaned-shown",
    /// A member is sent its assignment only once, although the response may have been lost
    /// (KIP-848).
    ToldOnce = "told-once",
    /// Compaction records offset gaps only after creating them, so after a crash in between the log
    /// appears corrupt.
    GapsNotedLate = "gaps-noted-late",
    /// Clients are not told the end offset of earlier leader epochs (KIP-320).
    EpochEndWrong = "epoch-end-wrong",
    /// Producer state expires for active producers instead of idle ones.
    ProducersForgotten = "producers-forgotten",
    /// The leader checks for lagging followers only once.
    LaggardsStay = "laggards-stay",
    /// Segments below the log start offset are never deleted.
    SegmentsStay = "segments-stay",
    /// A follower's delayed fetch is not completed when new records arrive.
    FollowersSleep = "followers-sleep",
    /// A cached batch that is larger than the fetch size limit is never returned (KIP-74).
    LargeBatchStuck = "large-batch-stuck",
    /// The log start offset is lost on restart.
    StartForgotten = "start-forgotten",
    /// Recent batches are never evicted from memory.
    TailsGrow = "tails-grow",
    /// A reassignment completes before the new replicas are in sync (KIP-455).
    MoveEndsEarly = "move-ends-early",
    /// A consumer treats a failed offset fetch as "no committed offset".
    LookupTakenForNone = "lookup-taken-for-none",
    /// The partitioner maps keys over available partitions only, so keys move while a partition has
    /// no leader.
    KeyByAvailable = "key-by-available",
    /// Offsets of an empty group expire by their commit time instead of the time the group became
    /// empty (KIP-211).
    EmptiedExpires = "emptied-expires",
    /// A recreated topic inherits the configuration of the deleted one.
    SettingsOutlive = "settings-outlive-topic",
    /// A group is deleted although it has members.
    LivingDeleted = "living-group-deleted",
    /// New partitions take their replication factor from an existing partition's ISR instead of its
    /// replica set.
    GrownWithFewer = "grown-with-fewer",
    /// Automatic leader rebalancing runs only once.
    BalancedOnce = "balanced-once",
    /// A broker that is stopped before joining the cluster treats its replicas as new, and creates
    /// empty logs for those in a directory that failed to open.
    StoppedEarly = "stopped-early",
    /// A small file is renamed into place before its contents are synced.
    RenameNoSync = "rename-no-sync",
    /// A follower appends a fetched batch without validating its leader epoch, which no checksum
    /// covers.
    FetchedEpochTaken = "fetched-epoch-taken",
    /// A client keeps using a broker's first known address after it has changed.
    AddressKept = "address-kept",
    /// An unreadable producer snapshot is treated as empty.
    SpoiltProducersNone = "spoilt-producers-none",
    /// An unreadable leader epoch checkpoint is treated as empty.
    SpoiltEpochsNone = "spoilt-epochs-none",
    /// As in Kafka, records are committed on a replica before the controller knows its directory,
    /// so an empty log on a new disk can pass for it.
    UntoldCounts = "untold-counts",
    /// Recovery truncates at a corrupt batch above the recovery point, although the batch was
    /// synced, as Kafka does.
    CorruptionTakenForTorn = "corruption-taken-for-torn",
    /// A truncation leaves the durable bound above the new log end, so the log is reported as
    /// corrupt.
    BoundOutlivesTruncation = "bound-outlives-truncation",
    /// An append is acknowledged before the journal is synced.
    JournalNotSynced = "journal-not-synced",
    /// Recovery ignores the journal.
    JournalNotReplayed = "journal-not-replayed",
    /// A checkpoint invalidates journal entries without syncing their segments.
    JournalCheckpointEarly = "journal-checkpoint-early",
    /// A log is truncated or deleted while the journal has entries for it, so recovery brings the
    /// old records back.
    JournalOutlivesTruncation = "journal-outlives-truncation",
    /// Recovery replays journal entries into a segment that compaction has replaced.
    JournalReplaysCompacted = "journal-replays-compacted",
    /// A change to an idle partition of a fetch session does not reach the fetch that is waiting.
    IdlePartitionNotWoken = "idle-partition-not-woken",
    /// A voter that discarded its corrupt metadata log votes based on what is left of it.
    RecoveringVoterVotes = "recovering-voter-votes",
    /// A leader commits records while replicas that the controller removed from the ISR are still
    /// eligible.
    IsrUnconfirmed = "isr-unconfirmed",
    /// In transaction version 2, a delayed EndTxn of the previous epoch ends the next transaction
    /// (KAFKA-17754).
    LateEndTxn = "late-endtxn",
    /// A leader appends a transactional batch without asking the coordinator, so a late batch opens
    /// a transaction that never ends (KIP-890).
    LateProduce = "late-produce",
    /// A partition counts as added while the previous transaction is still completing
    /// (KAFKA-18575).
    Tv2CompleteRace = "tv2-complete-race",
    /// A new producer instance gets its epoch without its predecessor's transaction being aborted
    /// (KAFKA-5231).
    InitPidNoAbort = "initpid-no-abort",
    /// OffsetFetch with `require_stable` ignores the offsets of open transactions (KIP-447).
    PendingOffsetRead = "pending-offset-read",
    /// Markers are written before the coordinator's decision is committed.
    MarkersBeforeCommit = "markers-before-commit",
    /// A new coordinator does not finish the transactions that its predecessor had decided.
    PreparedNotResumed = "prepared-not-resumed",
    /// A `read_committed` fetch reads up to the high watermark instead of the last stable offset.
    ReadPastLso = "read-past-lso",
    /// A fetch omits an aborted transaction whose marker comes after that of a later transaction.
    AbortIndexStopsEarly = "abort-index-stops-early",
    /// Recovery continues without the aborted transactions of a missing or corrupt `.txnindex`
    /// file.
    AbortIndexTrusted = "abort-index-trusted",
    /// A producer snapshot omits the open transactions.
    SnapshotForgetsOpenTxn = "snapshot-forgets-open-txn",
    /// Compaction removes a marker while records of its transaction remain (KAFKA-8351).
    MarkerRemovedEarly = "marker-early",
    /// Compaction takes the records of open and aborted transactions for committed ones
    /// (KAFKA-5196).
    CleanPastLso = "clean-past-lso",
    /// An allowing ACL wins over a denying one.
    DenyIgnored = "deny-ignored",
    /// The address range in an ACL is read as a literal host, so it matches no client.
    AclRangeAsLiteral = "acl-range-as-literal",
    /// A metadata snapshot omits the ACLs.
    SnapshotForgetsAcls = "snapshot-forgets-acls",
    /// A restarted node authorizes requests before it has caught up with the metadata log
    /// (KIP-801).
    ServeBeforeAcls = "serve-before-acls",
    /// A node deletes data by its own file, although other nodes would keep it.
    OwnRetentionApplies = "own-retention-applies",
    /// A node admits clients by its own file, even without an authorizer in a cluster that has
    /// ACLs.
    OwnAuthorizerApplies = "own-authorizer-applies",
    /// The controller authorizes a forwarded request as the broker that forwarded it (KIP-590).
    ForwardAsBroker = "forward-as-broker",
    /// A SCRAM proof is accepted without being compared with the current credential.
    ProofUnchecked = "proof-unchecked",
    /// A session is served after it has expired (KIP-368).
    SessionNeverExpires = "session-never-expires",
    /// A session is served after its user was deleted, or has got a new password.
    DeletedUserStays = "deleted-user-stays",
    /// A client that ignores its throttle time is served at once (KIP-219).
    ThrottleNotEnforced = "throttle-not-enforced",
    /// A request's memory is charged when its length is announced, and a sender that trickles it
    /// has no deadline.
    FrameChargedAtOnce = "frame-charged-at-once",
    /// Deleted segments stay open without a time limit, so their disk space is not freed.
    DeletedFilesStayOpen = "deleted-files-stay-open",
    /// Validation builds all records of a batch in memory, with their headers.
    HeadersInMemory = "headers-in-memory",
    /// A produce request holds its memory until it is acknowledged, so a silent follower stalls
    /// unrelated clients.
    MemoryHeldUntilAck = "memory-held-until-ack",
    /// A produce request is decompressed whole on its connection's thread, before its topics are
    /// looked up.
    DecompressionUnbounded = "decompression-unbounded",
    /// A fetch copies the topic's name for each of its partitions.
    FetchCopiesNames = "fetch-copies-names",
    /// The store runs any number of operations that hold a file open.
    DescriptorsUnbounded = "descriptors-unbounded",
    /// Batches are accepted that Kafka's Java client cannot read.
    UnreadableBatchStored = "unreadable-batch-stored",
    /// The driver keeps its entry for a connection that has closed.
    ConnectionLeaks = "connection-leaks",
    /// A request with acks=0 never returns its place in the connection's window.
    WindowLeaks = "window-leaks",
    /// The driver does not move its timer forward when the broker's deadline becomes earlier.
    TimerNotAdvanced = "timer-not-advanced",
    /// Idle connections are never closed, so half-open ones stay forever.
    IdleNeverClosed = "idle-never-closed",
    /// A broker sends heartbeats too rarely, and is fenced although nothing has failed.
    HeartbeatsLate = "heartbeats-late",
    /// The controller accepts a heartbeat with a stale broker epoch (KIP-631).
    StaleHeartbeatAccepted = "stale-heartbeat-accepted",
    /// A fetch without data returns after half of its `max_wait_ms`.
    FetchWaitHalved = "fetch-wait-halved",
    /// Things expire by the node's own clock.
    ExpiryByOwnClock = "expiry-by-own-clock",
    /// Things are stamped with the node's own clock.
    StampsByOwnClock = "stamps-by-own-clock",
    /// The only node of a cluster follows a jump of its clock at once.
    LoneJumpBelieved = "lone-jump-believed",
    /// The metadata log is stamped with a clock that is in doubt, so the next start trusts it.
    RestartTrustsJump = "restart-trusts-jump",
    /// Retention goes by record timestamps alone, however recently the records were appended.
    RetentionIgnoresAppend = "retention-ignores-append",
    /// Producer state expires after half of `producer.id.expiration.ms`.
    ProducerExpiryEarly = "producer-expiry-early",
    /// A lagging follower stays in the ISR for four times `replica.lag.time.max.ms`.
    IsrShrinkLate = "isr-shrink-late",
    /// A node without the broker role never closes the metadata segments that it has deleted.
    ControllerKeepsDeletedFiles = "controller-keeps-deleted-files",
    /// A write that waits for its replicas times out after four times the timeout of its request.
    ProduceTimeoutLate = "produce-timeout-late",
    /// A Metadata response swaps the replica list and the ISR.
    ReplicasAndIsrSwapped = "replicas-and-isr-swapped",
    /// A broker counts its producers only once, so those of deleted topics use up
    /// `producer.id.max.per.broker` forever.
    ProducersCountedOnce = "producers-counted-once",
    /// A broker that was shut down cleanly gets no replicas of new partitions (apache/kafka#10494).
    StoppedBrokerUnusable = "stopped-broker-unusable",
    /// A request's timeout also ends its wait for the broker's own disk.
    LocalDiskTimesOut = "local-disk-times-out",
    /// A leader that is alone in its ISR acknowledges a write with acks=1 before it can be read.
    AckBeforeReadable = "ack-before-readable",
    /// Requests do not wait for a log that is being opened, or for the sync of their connection's
    /// writes with acks=0.
    LogNotAwaited = "log-not-awaited",
    /// ListOffsets finds no largest timestamp once the record that had it is deleted.
    MaxTimestampDeleted = "max-timestamp-deleted",
    /// A fetch returns records although its client is over its quota (KIP-219).
    ThrottledFetchHasRecords = "throttled-fetch-has-records",
    /// A client evades its throttle time by opening another connection.
    ReconnectEndsThrottle = "reconnect-ends-throttle",
    /// A checkpoint file is used although it does not match its checksum.
    FileChecksumIgnored = "file-checksum-ignored",
    /// As in Kafka, any forward jump of base offsets in a compacted log is taken for a gap.
    GapUnverified = "gap-unverified",
    /// A segment's largest timestamp is taken from its time index without a look at the batches.
    TimeIndexTrusted = "time-index-trusted",
    /// A broker ignores dynamic changes of its limits.
    LimitsReadOnce = "limits-read-once",
    /// A transaction cannot end on a partition that it has not written to, if that has many
    /// producers.
    MarkersLimited = "markers-limited",
    /// The producers that markers add beyond the limit stay until they expire.
    MarkersNeverEvicted = "markers-never-evicted",
    /// Beyond the limit, producers are evicted although they may retry a batch.
    WritersEvicted = "writers-evicted",
    /// When there is room again, a new producer's second batch is appended before its rejected
    /// first one.
    RejectedBatchOvertaken = "rejected-batch-overtaken",
    /// A move between log directories does not write the `.txnindex` files of the copy.
    MoveForgetsAborts = "move-forgets-aborts",
    /// The producer snapshots of a moved log, except the last, lack the producers of deleted
    /// segments.
    MoveForgetsProducers = "move-forgets-producers",
    /// A log is compacted while it is copied to another log directory.
    MoveWhileCompacting = "move-while-compacting",
    /// A follower continues its log although the leader may have removed tombstones and markers
    /// that it has not fetched.
    CatchUpMissesTombstones = "catch-up-misses-tombstones",
    /// A restarted broker forgets which of its logs were truncated or partly copied.
    CatchUpForgotten = "catch-up-forgotten",
    /// The active controller sends batches of the metadata log from its disk without comparing
    /// their checksums.
    CorruptMetadataSent = "corrupt-metadata-sent",
    /// The scrubber reads only the first segment of each log.
    ScrubEndsEarly = "scrub-ends-early",
    /// A corrupt journal frame is replayed, and overwrites intact records.
    JournalChecksumIgnored = "journal-checksum-ignored",
    /// Recovery reports a torn write as corruption, so an intact replica is deleted and
    /// re-replicated.
    TornTakenForCorruption = "torn-taken-for-corruption",
    /// A follower deletes its log to copy it again, without reading the only other copy first.
    SourceUnchecked = "source-unchecked",
    /// A recompressed batch loses its transactional flag, so open and aborted records are served as
    /// committed.
    RecompressionEndsTxn = "recompression-ends-txn",
    /// A partition's verification still counts after a marker has ended the transaction (KIP-890).
    VerifyAba = "verify-aba",
    /// A repeated version 2 marker is rejected, so the coordinator treats it as committed.
    MarkerRetryRefused = "marker-retry-refused",
    /// After InitProducerId times out, its retry is fenced by its own epoch bump.
    FenceAppendFailed = "fence-append-failed",
    /// Recovery removes the journal before it syncs the restored segments.
    ReplayUnsynced = "replay-unsynced",
    /// A journal commit that fails on a full disk is acknowledged.
    JournalFullAcked = "journal-full-acked",
    /// ListOffsets by time returns deleted offsets.
    TimeLookupBelowStart = "time-lookup-below-start",
    /// A fetch session always serves its partitions in the same order (KIP-227).
    SessionNoRotation = "session-no-rotation",
    /// A follower is caught up only at the leader's current end offset (KAFKA-4485).
    CaughtUpOnlyAtEnd = "caught-up-only-at-end",
    /// A quorum leader without a majority never resigns (KAFKA-15489).
    NoCheckQuorum = "no-check-quorum",
    /// Deleted offsets return when a coordinator loads.
    OffsetTombstoneUnloaded = "offset-tombstone-unloaded",
    /// Incremental fetches skip the topic's ACLs.
    SessionSkipsAcl = "session-skips-acl",
    /// Each connection gets its user's whole quota.
    QuotaPerConnection = "quota-per-connection",
    /// The backoff before reconnecting to a peer doubles without limit.
    PeerBackoffUncapped = "peer-backoff-uncapped",
    /// A delayed fetch of a follower's earlier process counts as the position of its current one
    /// (KAFKA-15221).
    StaleFetchCounts = "stale-fetch-counts",
    /// When all replicas have restarted uncleanly, the last leader is elected although another
    /// replica has a longer log (KIP-966).
    LastLeaderElected = "last-leader-elected",
    /// Recovery syncs what it finds in the page cache without writing it again, although an earlier
    /// sync of it may have failed.
    PageCacheTrusted = "page-cache-trusted",
    /// A follower that restarts its log at the leader's log start offset does not copy the producer
    /// state, as in Kafka.
    RestartForgetsProducers = "restart-forgets-producers",
    /// A broker does not report a stalled, slow or full log directory, and keeps its leaderships
    /// and its place in the ISRs, as in Kafka.
    DemotionMissing = "demotion-missing",
    /// The controller demotes a slow replica although the others are just as slow.
    DemotionNeedless = "demotion-needless",
    /// The controller demotes a replica although the ISR then falls below `min.insync.replicas`.
    DemotionBelowMin = "demotion-below-min",
    /// A follower's fetches wait for a stalled log directory, also for the partitions in its other
    /// directories.
    FetcherAwaitsStall = "fetcher-awaits-stall",
    /// A leader counts the records that it has not written yet towards the lag of its followers.
    UnwrittenCountsAsLag = "unwritten-counts-as-lag",
    /// A broker whose metadata log is stalled goes on acting as the leader of partitions that it
    /// has lost.
    DemotedLeaderStays = "demoted-leader-stays",
    /// A leader that none of its followers can reach keeps its partitions, as in Kafka.
    UnreachableLeaderStays = "unreachable-leader-stays",
    /// A leader is replaced because a single follower cannot reach it.
    OneReportDemotes = "one-report-demotes",
    /// Below `min.insync.replicas`, a follower that lags rejoins the ISR when it has reached the
    /// high watermark, as in Kafka.
    LaggardRejoins = "laggard-rejoins",
    /// Every transaction marker gets the result of the response's lowest partition.
    MarkersByPosition = "markers-by-position",
    /// A follower forgets and adds a partition in one fetch, after which a Kafka leader no longer
    /// serves it.
    ForgetsAndAdds = "forgets-and-adds",
    /// The quorum's leader sends no records to a follower that sets no limit for the partition, as
    /// Kafka's do.
    ZeroLimitWithheld = "zero-limit-withheld",
    /// A new leader of the quorum sends the high watermark that it had as a follower. It may be
    /// lower than a Kafka node's, which then stops.
    NewLeaderSendsOldHw = "new-leader-sends-old-hw",
    /// A shutdown saves the transaction indexes before its last appends. Kafka then serves the
    /// records that those abort.
    SavedBeforeDrain = "saved-before-drain",
    /// A node sends the newest version of a request to a peer that does not support it.
    VersionsNotNegotiated = "versions-not-negotiated",
    /// A voter without pre-votes counts as refusing one, so no election begins.
    OldVoterRefuses = "old-voter-refuses",
    /// Transactions are refused while a broker does not announce `transaction.version`, which Kafka
    /// 3.9 does not have.
    TransactionsNeedFeature = "transactions-need-feature",
    /// A client metrics subscription applies to clients that do not meet its conditions.
    SubscriptionMatchesAll = "subscription-matches-all",
    /// A connected client keeps its subscription id after its client metrics subscription has
    /// changed.
    SubscriptionChangeMissed = "subscription-change-missed",
    /// A share group's acknowledgement is confirmed before the share coordinator has stored it.
    ShareAckBeforeWrite = "share-ack-before-write",
    /// A share partition that is loaded again does not know the acknowledged records above its
    /// start offset.
    ShareLoadForgetsAcks = "share-load-forgets-acks",
    /// A share partition does not deliver the records between its stored ranges after loading
    /// (KAFKA-18494).
    ShareLoadSkipsGaps = "share-load-skips-gaps",
    /// Closing a share session stops releasing at another member's record (KAFKA-19953).
    ShareReleaseStopsEarly = "share-release-stops-early",
    /// Closing a share session does not count as a delivery (KAFKA-19972).
    ShareCloseUncounted = "share-close-uncounted",
    /// A record that fails repeatedly uses up the deliveries of its whole batch (KAFKA-17541).
    ShareBatchPoisoned = "share-batch-poisoned",
    /// A share group with `read_committed` gets aborted records.
    ShareDeliversAborted = "share-delivers-aborted",
    /// Resetting a share group's offsets keeps the state epoch (KAFKA-20910).
    ShareResetKeepsEpoch = "share-reset-keeps-epoch",
    /// A share coordinator accepts a write from a leader that loaded the state of a deleted group
    /// with the same name.
    ShareWriteUnread = "share-write-unread",
    /// A share fetch also acquires the locked records among the available ones.
    ShareLockIgnored = "share-lock-ignored",
    /// A record is archived although its dead letter could not be written, as in Kafka.
    ShareArchivesUnwritten = "share-archives-unwritten",
    /// A share partition that is loaded takes the records that were archiving for archived.
    ShareLoadForgetsArchiving = "share-load-forgets-archiving",
    /// After a leader change, dead letters wait for the group's next fetch, as in Kafka.
    DeadLettersAwaitFetch = "dead-letters-await-fetch",
    /// A streams group's assignor gives a process the standby of a task that it has already.
    StreamsStandbyBesideActive = "streams-standby-beside-active",
    /// A member of a streams group gets a task that another member of its process has not released.
    StreamsProcessIgnored = "streams-process-ignored",
    /// A streams group that is ready does not notice changes of its topics.
    StreamsTopicsUnwatched = "streams-topics-unwatched",
    /// A streams group is not loaded if its offsets come first in the log (KAFKA-20254).
    StreamsAfterOffsetsUnloaded = "streams-after-offsets-unloaded",
    /// A static member of a streams group loses its tasks when it leaves temporarily.
    StreamsStaticMemberRemoved = "streams-static-member-removed",
    /// `retention.bytes` counts records that are in both tiers twice (KAFKA-20732).
    RemoteBytesCountedTwice = "remote-bytes-counted-twice",
    /// Failed uploads count towards `retention.bytes` (KAFKA-17062).
    FailedUploadsCount = "failed-uploads-count",
    /// A new leader takes its local start for the log start offset (KAFKA-15351).
    RemoteStartReset = "remote-start-reset",
    /// Local retention deletes segments before the leader has loaded its manifest (redpanda#29674).
    LocalDeletedUntracked = "local-deleted-untracked",
    /// An unclean leader continues a log that lacks what the bucket has (KAFKA-15241).
    RemoteDivergenceIgnored = "remote-divergence-ignored",
    /// Remote segments are deleted before the new log start offset is committed (KAFKA-15352).
    ObjectsDeletedEarly = "objects-deleted-early",
    /// A leader uploads from the start of a local segment, so remote segments overlap
    /// (KAFKA-16890, KAFKA-16511).
    RemoteSegmentsOverlap = "remote-segments-overlap",
    /// The last records of an idle partition are never uploaded (KAFKA-15047).
    IdleTailNotUploaded = "idle-tail-not-uploaded",
    /// Every remote partition of a fetch may exceed the response limit (KAFKA-19795).
    RemoteExceedsLimit = "remote-exceeds-limit",
    /// A remote read takes its aborted transactions from the local log (redpanda#7819).
    RemoteAbortsFromLocal = "remote-aborts-from-local",
    /// A leader gives up when the commit of a manifest fails (redpanda#8959).
    CommitNotRetried = "commit-not-retried",
    /// A leader takes a manifest whose write has failed for committed.
    FailedCommitTrusted = "failed-commit-trusted",
    /// Records of open transactions are uploaded, so their segment cannot list them as aborted.
    UploadPastLso = "upload-past-lso",
    /// Downloaded records are served without verifying their checksum.
    RemoteChecksumIgnored = "remote-checksum-ignored",
    /// The check for orphans deletes segments whose commit is still to come.
    OrphanCheckTakesUploads = "orphan-check-takes-uploads",
    /// A broker uses a bucket that does not have the cluster's generation.
    BucketNotIdentified = "bucket-not-identified",
    /// A broker writes a bucket in which another cluster has written a newer generation.
    ForeignWriterIgnored = "foreign-writer-ignored",
    /// Local records are deleted although their segment has not been read back from the bucket.
    UploadNotReadBack = "upload-not-read-back",
    /// A corrupt manifest is not rebuilt from the segments.
    ManifestNotRebuilt = "manifest-not-rebuilt",
    /// A full bucket stays full, because no segment is deleted before a manifest is written.
    DeletionAwaitsWrite = "deletion-awaits-write",
    /// A new leader ignores the log start offset that the metadata has for a tiered partition.
    RecordedStartIgnored = "recorded-start-ignored",
    /// Segments that no manifest lists are never deleted.
    OrphansStay = "orphans-stay",
    /// The objects of a deleted topic stay in the bucket.
    DeletedTopicStays = "deleted-topic-stays",
    /// A leader waits forever for an upload that has timed out (Aiven's tiered storage plugin,
    /// issue 820).
    UploadAwaitedForever = "upload-awaited-forever",
    /// A segment that `remote.copy.lag.ms` has delayed never becomes due by its age.
    CopyLagNeverEnds = "copy-lag-never-ends",
    /// No request is handled while a search by timestamp waits for the bucket (KAFKA-15859).
    RemoteSearchBlocks = "remote-search-blocks",
    /// A remote read does not cross a gap that compaction has left (KAFKA-15388).
    RemoteGapNotCrossed = "remote-gap-not-crossed",
    /// After a crash, recovery skips batches whose time index entries were lost, so it misses a
    /// segment's largest timestamp.
    TornTimeIndexTrusted = "torn-time-index-trusted",
    /// A replica ignores dynamic changes of its topic's config.
    TopicConfigReadOnce = "topic-config-read-once",
    /// A producer snapshot is saved while the log's leader epoch checkpoint still waits for its
    /// turn.
    SnapshotOvertakesEpochs = "snapshot-overtakes-epochs",
    /// Cold reads and compaction that yield to commits never get their turn again.
    BulkWorkStarves = "bulk-work-starves",
    /// After a power loss, recovery takes a corrupt batch that was synced in the last second for a
    /// torn write.
    RecentCorruptionTruncated = "recent-corruption-truncated",
    /// A log that is re-replicated deletes its old segments at once, although they may have the
    /// only intact copy of a batch.
    ReplacedNotKept = "replaced-not-kept",
    /// The old segments of a log are deleted before it has replicated their offsets again.
    ReplacedDeletedEarly = "replaced-deleted-early",
    /// In page-cache mode, a replica discards its log while the only other copy of its records is
    /// not synced.
    SoleCopyUnsynced = "sole-copy-unsynced",
    /// A replica that was written off takes no part in an election, although it still has the
    /// longest log.
    WrittenOffForGood = "written-off-for-good",
    /// A tombstone's retention begins while another replica still has the records that it deletes.
    HorizonIgnoresReplicas = "horizon-ignores-replicas",
    /// A new controller fences a broker that is not a voter before that one can have found it.
    ObserverGetsNoGrace = "observer-gets-no-grace",
    /// A replica whose producer snapshots are all corrupt stays in use, without the producers of
    /// its deleted segments.
    LostProducersIgnored = "lost-producers-ignored",
    /// A write with acks=1 is refused while the ISR is below `min.insync.replicas`.
    AcksOneNeedsMinIsr = "acks-one-needs-min-isr",
    /// A broker shuts down without waiting until its followers have the records that it
    /// acknowledged with acks=1.
    ShutdownWithoutHandover = "shutdown-without-handover",
    /// A preferred election or a reassignment replaces a leader without a handover.
    ElectionWithoutHandover = "election-without-handover",
    /// During a handover, a leader still acknowledges records that only it has.
    HandoverAcksAlone = "handover-acks-alone",
    /// With `min.insync.replicas` unset, a new topic with three replicas needs only one.
    DefaultMinIsrOne = "default-min-isr-one",
    /// A share group starts at the end of a partition that was added to its topic
    /// (apache/kafka#22714).
    ShareSkipsNewPartition = "share-skips-new-partition",
    /// A search by time that ends with a leader change or a timeout is reported as a disk error.
    SearchBlamesDisk = "search-blames-disk",
    /// After a power loss, recovery reports a batch with an unwritten sector as corruption.
    LostSectorTakenForCorruption = "lost-sector-taken-for-corruption",
    /// A broker that starts without a clean shutdown is elected from the ELR without comparing
    /// logs, although its disk may be an old copy.
    OldCopyElected = "old-copy-elected",
    /// Voters with empty logs count like any other, so a majority of them founds a new cluster.
    EmptyVotersElect = "empty-voters-elect",
    /// A node sends klamm's own requests to a peer that has not announced them.
    OwnApisAssumed = "own-apis-assumed",
    /// A state file is used although it does not match its header.
    StateFileUnverified = "state-file-unverified",
    /// A node starts on a log directory of a newer format version.
    NewerFormatOpened = "newer-format-opened",
    /// A share partition delivers records before its new start offset is stored.
    ShareStartUnstored = "share-start-unstored",
    /// A share consumer's RENEW is confirmed, but its lock is not extended.
    ShareRenewIgnored = "share-renew-ignored",
    /// A reassignment is cancelled although only its new replicas are in sync.
    CancelDropsIsr = "cancel-drops-isr",
    /// DeleteRecords is acknowledged before the followers have deleted the records.
    DeleteIgnoresFollowers = "delete-ignores-followers",
    /// The record of a streams member lacks the tasks that it has yet to revoke.
    StreamsRevocationUnwritten = "streams-revocation-unwritten",
    /// A plan drops the replicas of a leaving broker instead of replacing them.
    DrainLowersReplication = "drain-lowers-replication",
    /// An offset reset commits a position outside the log.
    ResetUnclamped = "reset-unclamped",
    /// A missing bucket is reported as a missing object.
    NoBucketAsNoObject = "no-bucket-as-no-object",
    /// The lag monitor measures lag from the oldest commit of its window instead of the newest.
    LagOfOldestCommit = "lag-of-oldest-commit",
}

#[cfg(feature = "sim")]
mod on {
    use super::Mutation;
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;
    use std::rc::Rc;

    thread_local! {
        static HITS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
        static MUTANT: Cell<Option<Mutation>> = const { Cell::new(None) };
        static RECENT: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
        /// The probes that a test still expects. Separate from `HITS`, which each run clears.
        static EXPECTED: RefCell<Vec<Rc<str>>> = const { RefCell::new(Vec::new()) };
    }

    /// The maximum number of probes kept for `drain_recent`.
    const RECENT_MAX: usize = 64;

    /// Counts one hit of the probe `name` on this thread.
    pub fn hit(name: &'static str) {
        HITS.with_borrow_mut(|hits| *hits.entry(name).or_default() += 1);
        EXPECTED.with_borrow_mut(|expected| expected.retain(|probe| **probe != *name));
        RECENT.with_borrow_mut(|recent| {
            if recent.len() < RECENT_MAX {
                recent.push(name);
            }
        });
    }

    /// The guard of [`passes!`](crate::passes). It panics on drop unless its probe was hit since
    /// it was created.
    #[derive(Debug)]
    #[must_use = "it checks for its probe when it is dropped"]
    pub struct Passes(Rc<str>);

    impl Passes {
        /// Expects the probe `name` on this thread.
        pub fn new(name: &str) -> Self {
            let probe = Rc::from(name);
            EXPECTED.with_borrow_mut(|expected| expected.push(Rc::clone(&probe)));
            Self(probe)
        }
    }

    impl Drop for Passes {
        fn drop(&mut self) {
            let passed = EXPECTED.with_borrow_mut(|expected| {
                expected.extract_if(.., |probe| Rc::ptr_eq(probe, &self.0)).count() == 0
            });
            // A second panic would abort, and hide the first.
            assert!(
                passed || std::thread::panicking(),
                "the test did not pass the probe {:?}",
                self.0
            );
        }
    }

    /// Visits the probes hit on this thread since the last call, in order. The simulator uses them
    /// to trigger faults.
    pub fn drain_recent(each: impl FnMut(&'static str)) {
        RECENT.with_borrow_mut(|recent| recent.drain(..).for_each(each));
    }

    /// Takes this thread's hit counts since the last call, by probe.
    pub fn take_hits() -> BTreeMap<&'static str, u64> {
        HITS.with_borrow_mut(std::mem::take)
    }

    /// Activates one mutant on this thread, or none.
    pub fn activate(mutation: Option<Mutation>) {
        MUTANT.set(mutation);
    }

    /// Returns a function that activates this thread's mutant on the thread that calls it.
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
pub use on::{Passes, activate, drain_recent, hit, inherit, is_active, take_hits};

/// Does nothing without the `sim` feature.
#[cfg(not(feature = "sim"))]
#[inline(always)]
pub fn hit(_: &'static str) {}

/// Returns a function that does nothing without the `sim` feature.
#[cfg(not(feature = "sim"))]
pub fn inherit() -> impl Fn() + Copy + Send {
    || {}
}

/// Does nothing without the `sim` feature.
#[cfg(not(feature = "sim"))]
#[inline(always)]
pub fn drain_recent(_: impl FnMut(&'static str)) {}

/// Always false without the `sim` feature.
#[cfg(not(feature = "sim"))]
#[inline(always)]
#[must_use]
pub fn is_active(_: Mutation) -> bool {
    false
}

// These tests avoid the macros, or `cargo sim coverage` would count their names as real probes.
#[cfg(test)]
mod tests {
    use super::{Passes, hit, take_hits};

    #[test]
    fn a_hit_probe_passes_even_if_the_counts_are_taken() {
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
