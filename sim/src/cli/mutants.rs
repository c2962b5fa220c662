//! Re-enables each historic bug, which must be detected. Measures how many seeds that takes, over
//! several trials from different first seeds.

use super::sweep::{run_all, run_to_end};
use super::{Job, RunArgs, Tier, replay_line, value_name};
use crate::plan::Traffic;
use crate::plan::profile::Profile;
use crate::run::damage::Trial;
use anyhow::{Result, anyhow};
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use klamm_protocol::probe::Mutation;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, OnceLock, mpsc};

/// The distance between the first seeds of two trials.
const TRIAL_DISTANCE: u64 = 1_000_000;

/// Without a mutant, this many times the median number of seeds must be clean. Otherwise the
/// violations may not have been caused by the mutants.
const CONTROL_FACTOR: u64 = 100;

/// No simulated client sends what these need. The extreme-request property test of the core finds
/// them.
const NEED_EXTREME_REQUESTS: [Mutation; 4] = [
    Mutation::HeadersInMemory,
    Mutation::DecompressionUnbounded,
    Mutation::FetchCopiesNames,
    Mutation::UnreadableBatchStored,
];

/// Bugs in the production driver, which only the madsim tier runs.
const IN_THE_DRIVER: [Mutation; 7] = [
    Mutation::PeerBackoffUncapped,
    Mutation::FrameChargedAtOnce,
    Mutation::MemoryHeldUntilAck,
    Mutation::ConnectionLeaks,
    Mutation::WindowLeaks,
    Mutation::TimerNotAdvanced,
    Mutation::IdleNeverClosed,
];

/// Bugs that need a certain bit to flip. They are searched for in the trials of the damage matrix
/// whose names contain the text.
const IN_THE_MATRIX: [(Mutation, &str); 8] = [
    (Mutation::CorruptBatchSent, "running-leader"),
    (Mutation::GapUnverified, "running-leader"),
    (Mutation::RottenEpochTaken, "running-leader"),
    (Mutation::TimeIndexTrusted, "stopped-leader"),
    (Mutation::ScrubEndsEarly, "running-follower"),
    (Mutation::CorruptMetadataSent, "sole-controller"),
    (Mutation::JournalChecksumIgnored, "journal-after-kill"),
    (Mutation::SourceUnchecked, "sole-leader"),
];

/// How a bug was found.
struct Found {
    /// The number of seeds it took.
    seeds: u64,
    /// The virtual time of those seeds, in seconds.
    virtual_s: u64,
    rule: String,
}

#[derive(Clone, Copy)]
struct MutantChoice {
    mutant: Mutation,
    skipped: u64,
}

impl MutantChoice {
    fn parse(text: &str) -> Result<Self> {
        let (name, skipped) = text.split_once('@').unwrap_or((text, "0"));
        let skipped: u32 =
            skipped.parse().map_err(|_| anyhow!("expected a number of seeds after `@`"))?;
        Ok(Self { mutant: super::mutant(name)?, skipped: skipped.into() })
    }
}

/// The options of the `mutants` command.
#[derive(clap::Args)]
pub(super) struct MutantsArgs {
    /// Maximum number of seeds per mutant and trial.
    #[arg(long, default_value_t = 20_000)]
    seeds: u64,
    /// Number of trials per mutant, each starting from a different seed.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    trials: u64,
    /// Test only these mutants (comma-separated). NAME@N skips the first N seeds of its search.
    #[arg(long, value_parser = MutantChoice::parse, value_delimiter = ',')]
    only: Vec<MutantChoice>,
    /// Use the general profile instead of the profile that targets each mutant.
    #[arg(long)]
    full: bool,
    /// Number of seeds to run in parallel, divided among the mutants [default: number of cores].
    #[arg(long)]
    jobs: Option<usize>,
}

pub(super) fn mutants(search: &MutantsArgs) -> ExitCode {
    let MutantsArgs { seeds, trials, .. } = search;
    let all = Mutation::ALL.iter().filter(|mutant| !NEED_EXTREME_REQUESTS.contains(mutant));
    let all: Vec<MutantChoice> = all.map(|&mutant| MutantChoice { mutant, skipped: 0 }).collect();
    let chosen = if search.only.is_empty() { &all } else { &search.only };
    let (mut missed, mut took) = (0, Vec::new());
    println!(
        "{:26} nodes {:11}   found  seeds: median   95th  virtual s: median   95th  violation",
        "mutant", "profile"
    );
    search.find_all(chosen, |mutant, found| {
        let (args, in_matrix) = (search.args(mutant), search.matrix_trials(mutant));
        missed += usize::from((found.len() as u64) < *trials);
        took.extend(found.iter().map(|found| found.seeds));
        let spread = |of: fn(&Found) -> u64| {
            let [median, most] = [50, 95].map(|percent| {
                quantile(found.iter().map(of).collect(), percent)
                    .map_or("-".to_owned(), |at| at.to_string())
            });
            format!("{median} {most:>6}")
        };
        let profile =
            if in_matrix.is_some() { "damage".to_owned() } else { value_name(&args.profile) };
        let name = mutant.name();
        let seeds = spread(|found| found.seeds);
        let seconds = spread(|found| found.virtual_s);
        println!(
            "{name:26} {:>5} {profile:11} {:>3} / {trials} {seeds:>21} {seconds:>25}  {}",
            args.nodes,
            found.len(),
            causes(&found)
        );
    });
    let is_control_clean = !search.only.is_empty()
        || is_control_clean(CONTROL_FACTOR * quantile(took, 50).unwrap_or(1), search.jobs);
    println!(
        "{} of {} mutants found in each of {trials} trials of {seeds} seeds",
        chosen.len() - missed,
        chosen.len()
    );
    ExitCode::from(u8::from(missed > 0 || !is_control_clean))
}

/// Whether this many seeds find no violation without a mutant.
fn is_control_clean(seeds: u64, jobs: Option<usize>) -> bool {
    let args = RunArgs {
        tier: Tier::Mesh,
        mutant: None,
        nodes: 0,
        profile: Profile::General,
        traffic: Traffic::Mixed,
        look_at: None,
    };
    let summary = run_to_end(0..seeds, args, jobs);
    summary.failed.iter().for_each(|(seed, _)| println!("  replay: {}", replay_line(*seed, args)));
    println!("control sweep without a mutant: {} of {seeds} seeds failed", summary.failed.len());
    summary.failed.is_empty()
}

impl MutantsArgs {
    /// Searches for several mutants side by side, since most take only one seed. Reports them in
    /// order.
    fn find_all(&self, mutants: &[MutantChoice], mut report: impl FnMut(Mutation, Vec<Found>)) {
        let jobs = self
            .jobs
            .unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from))
            .max(1);
        let workers = jobs.min(mutants.len());
        let (senders, receivers): (Vec<_>, Vec<_>) =
            mutants.iter().map(|_| mpsc::channel()).unzip();
        let queue = Arc::new(Mutex::new(mutants.iter().zip(senders)));
        let controls = &Controls::default();
        std::thread::scope(|scope| {
            // Only the workers hold the senders, so the reports end even if all of them panic.
            for queue in std::iter::repeat_n(queue, workers) {
                scope.spawn(move || {
                    let next = || queue.lock().expect("the lock is not poisoned").next();
                    while let Some((choice, sender)) = next() {
                        sender.send(self.find(*choice, jobs / workers, controls)).ok();
                    }
                });
            }
            for (choice, receiver) in mutants.iter().zip(receivers) {
                report(choice.mutant, receiver.recv().unwrap_or_default());
            }
        });
    }

    fn find(
        &self,
        MutantChoice { mutant, skipped }: MutantChoice,
        jobs: usize,
        controls: &Controls,
    ) -> Vec<Found> {
        let find = |trial| match self.matrix_trials(mutant) {
            Some(name) => try_matrix(mutant, name, trial * TRIAL_DISTANCE + skipped, self.seeds),
            None => try_once(
                self.args(mutant),
                trial * TRIAL_DISTANCE + skipped,
                self.seeds,
                jobs,
                controls,
            ),
        };
        (0..self.trials).filter_map(find).collect()
    }

    fn matrix_trials(&self, mutant: Mutation) -> Option<&'static str> {
        IN_THE_MATRIX.iter().find(|(it, _)| *it == mutant && !self.full).map(|(_, name)| *name)
    }

    fn args(&self, mutant: Mutation) -> RunArgs {
        let profile = if self.full { Profile::General } else { profile_of(mutant) };
        let tier = if IN_THE_DRIVER.contains(&mutant) { Tier::Madsim } else { Tier::Mesh };
        RunArgs {
            tier,
            mutant: Some(mutant),
            nodes: nodes_of(mutant),
            profile,
            traffic: Traffic::Mixed,
            look_at: None,
        }
    }
}

/// The profile that targets the bug, or the general one if that finds it within a few seeds.
#[expect(clippy::wildcard_enum_match_arm, reason = "most mutants take the default")]
fn profile_of(mutant: Mutation) -> Profile {
    use Mutation as M;
    match mutant {
        M::TornTailKept
        | M::FsyncErrorIgnored
        | M::RenameNoDirsync
        | M::RenameNoSync
        | M::DiscardUnremembered => Profile::Disks,
        M::JournalNotSynced
        | M::JournalNotReplayed
        | M::JournalCheckpointEarly
        | M::TornTakenForCorruption => Profile::Disks,
        M::PageCacheTrusted | M::TornTimeIndexTrusted | M::LostSectorTakenForCorruption => {
            Profile::Disks
        }
        M::JournalOutlivesTruncation
        | M::TimeIndexStale
        | M::OldVoterRefuses
        | M::SnapshotOvertakesEpochs => Profile::Elections,
        M::EpochsTakenForSaved => Profile::FullDisks,
        M::OfflineLogCounts => Profile::Returns,
        M::GivenUpInNeed | M::GivenUpFollows => Profile::Rot,
        M::SameEpochLeader
        | M::IsrJoinBelowEpochStart
        | M::EpochUnknownFallback
        | M::EpochCacheNotCut => Profile::Elections,
        M::RenounceNoSnapshot
        | M::SnapshotAboveHigh
        | M::CommitOldEpoch
        | M::VoteForgotten
        | M::FencedInIsr => Profile::Elections,
        M::IsrStaleBroker | M::ProposalNamesNewest => Profile::Rejoins,
        M::LossForgotten | M::CleanWhileLoading => Profile::PageCache,
        M::LastLeaderElected => Profile::Outages,
        M::SoleCopyUnsynced => Profile::Unreadable,
        M::RestartForgetsProducers => Profile::Deletions,
        M::EmptiedLeads | M::VoidForgotten | M::MoveUntold | M::StoppedEarly | M::UntoldCounts => {
            Profile::Directories
        }
        M::ElrClearedUntold | M::TwoChangesAtOnce | M::WipedVotesTwice | M::HwNotVoters => {
            Profile::Moves
        }
        M::StaleGenerationCommit
        | M::StaticNotFenced
        | M::OwnedOfOldGeneration
        | M::OffsetsExpireLive
        | M::LoadNotFinished => Profile::Groups,
        M::StaleEpochCommit | M::RevokedUnheard | M::UnreleasedReplaced | M::HoldingUnwritten => {
            Profile::Consumers
        }
        M::SessionsUnresumed | M::TargetsUndated | M::LateJoinRevokes | M::ToldOnce => {
            Profile::Consumers
        }
        M::EpochBumpKeepsSeq | M::AlterpartNoEpoch | M::LedForgotten => Profile::Network,
        M::StartForgotten | M::FormerLifeLeads | M::StoppedBrokerUnusable | M::SavedBeforeDrain => {
            Profile::Restarts
        }
        M::MoveForgetsAborts | M::MoveEndsEarly => Profile::Moves,
        M::MoveForgetsProducers | M::MoveWhileCompacting => Profile::Copies,
        M::CatchUpMissesTombstones | M::CatchUpForgotten => Profile::CatchUps,
        M::LostProducersIgnored => Profile::Snapshots,
        M::SpoiltProducersNone | M::SpoiltEpochsNone | M::FileChecksumIgnored => {
            Profile::CorruptFiles
        }
        M::LookupTakenForNone | M::EmptiedExpires | M::LivingDeleted => Profile::Groups,
        M::CorruptionTakenForTorn | M::RecoveringVoterVotes => Profile::Rot,
        M::RecentCorruptionTruncated | M::ReplacedNotKept | M::ReplacedDeletedEarly => Profile::Rot,
        M::AbortIndexTrusted | M::StateFileUnverified | M::NewerFormatOpened => {
            Profile::CorruptFiles
        }
        M::ProduceTimeoutLate => Profile::Timeouts,
        M::DemotionBelowMin | M::FetcherAwaitsStall | M::UnwrittenCountsAsLag => Profile::Stalls,
        M::UnreachableLeaderStays | M::OneReportDemotes => Profile::Timeouts,
        M::DivergedForEver => Profile::Unclean,
        M::ShareArchivesUnwritten | M::ShareLoadForgetsArchiving | M::DeadLettersAwaitFetch => {
            Profile::DeadLetters
        }
        M::StreamsStaticMemberRemoved => Profile::Streams,
        M::RemoteBytesCountedTwice
        | M::FailedUploadsCount
        | M::ObjectsDeletedEarly
        | M::RecordedStartIgnored => Profile::TieredRetention,
        M::RemoteStartReset
        | M::LocalDeletedUntracked
        | M::RemoteDivergenceIgnored
        | M::RemoteSegmentsOverlap => Profile::Tiering,
        M::IdleTailNotUploaded
        | M::RemoteExceedsLimit
        | M::RemoteAbortsFromLocal
        | M::CommitNotRetried => Profile::Tiering,
        M::FailedCommitTrusted
        | M::UploadPastLso
        | M::RemoteChecksumIgnored
        | M::OrphanCheckTakesUploads => Profile::Tiering,
        M::OrphansStay | M::DeletedTopicStays | M::UploadAwaitedForever | M::RemoteSearchBlocks => {
            Profile::Tiering
        }
        M::RemoteGapNotCrossed | M::SearchBlamesDisk | M::CopyLagNeverEnds => Profile::Tiering,
        M::NoBucketAsNoObject => Profile::Tiering,
        M::BucketNotIdentified
        | M::ForeignWriterIgnored
        | M::UploadNotReadBack
        | M::ManifestNotRebuilt
        | M::DeletionAwaitsWrite => Profile::Tiering,
        M::GrantedAhead | M::GrownAhead | M::ElrOutlivesMinimum => Profile::Metadata,
        _ => Profile::General,
    }
}

/// How many nodes it takes to show the bug.
#[expect(clippy::wildcard_enum_match_arm, reason = "most mutants take the default")]
fn nodes_of(mutant: Mutation) -> u32 {
    use Mutation as M;
    match mutant {
        M::TornTailKept
        | M::FlushAckNone
        | M::WindowOne
        | M::SnapshotLostNoReplay
        | M::FsyncErrorIgnored
        | M::RenameNoDirsync => 1,
        M::DupWrongOffset | M::FetchMixedState | M::EpochBumpKeepsSeq | M::RetentionPastHw => 1,
        M::StaleGenerationCommit
        | M::StaticNotFenced
        | M::OwnedOfOldGeneration
        | M::OffsetsExpireLive
        | M::LoadNotFinished => 1,
        M::StaleEpochCommit | M::RevokedUnheard | M::UnreleasedReplaced | M::HoldingUnwritten => 1,
        M::SessionsUnresumed | M::TargetsUndated | M::LateJoinRevokes | M::ToldOnce => 1,
        M::RenameNoSync | M::DiscardUnremembered | M::VoidForgotten => 1,
        M::TombstoneEarly
        | M::SwapUnsure
        | M::GapsNotedLate
        | M::CleanedShown
        | M::SpanUnbounded => 1,
        M::SpoiltProducersNone
        | M::PageCacheTrusted
        | M::TornTimeIndexTrusted
        | M::LostSectorTakenForCorruption => 1,
        M::JournalNotSynced
        | M::JournalNotReplayed
        | M::JournalCheckpointEarly
        | M::JournalReplaysCompacted => 1,
        M::TailsGrow
        | M::ProducersForgotten
        | M::SegmentsStay
        | M::LaggardsStay
        | M::StartForgotten => 1,
        M::SettingsOutlive | M::EmptiedExpires | M::LivingDeleted | M::LookupTakenForNone => 1,
        M::LateEndTxn
        | M::LateProduce
        | M::InitPidNoAbort
        | M::ReadPastLso
        | M::AbortIndexStopsEarly
        | M::AbortIndexTrusted => 1,
        M::SnapshotForgetsOpenTxn | M::MarkerRemovedEarly | M::CleanPastLso => 1,
        M::FrameChargedAtOnce
        | M::ConnectionLeaks
        | M::WindowLeaks
        | M::IdleNeverClosed
        | M::TimerNotAdvanced => 1,
        M::DeletedFilesStayOpen
        | M::DescriptorsUnbounded
        | M::FetchWaitHalved
        | M::ProducerExpiryEarly => 1,
        M::ProducersCountedOnce
        | M::LimitsReadOnce
        | M::MarkersLimited
        | M::MarkersNeverEvicted => 1,
        M::WritersEvicted | M::RejectedBatchOvertaken | M::TopicConfigReadOnce => 1,
        M::LocalDiskTimesOut | M::AckBeforeReadable | M::LogNotAwaited | M::MaxTimestampDeleted => {
            1
        }
        M::ThrottledFetchHasRecords | M::ReconnectEndsThrottle => 1,
        M::LoneJumpBelieved | M::RestartTrustsJump | M::RetentionIgnoresAppend => 1,
        M::StateFileUnverified | M::NewerFormatOpened => 1,
        M::UnreachableLeaderStays => 4,
        M::ObserverGetsNoGrace => 5,
        _ => 3,
    }
}

fn try_once(
    args: RunArgs,
    first: u64,
    seeds: u64,
    jobs: usize,
    controls: &Controls,
) -> Option<Found> {
    let (mut times, mut from) = (SortedMap::new(), first);
    loop {
        let mut broken = SortedMap::new();
        run_all(from..first.saturating_add(seeds), args, Some(jobs), |number, result| {
            times.insert(number, result.outcome.as_ref().map_or(0, |outcome| outcome.virtual_ns));
            broken.extend(result.first_rule().map(|rule| (number, rule)));
            broken.is_empty()
        });
        // Runs after the first failing seed do not count, so that the result is the same on any
        // number of cores.
        let (number, rule) = broken.pop_first()?;
        if controls.is_clean(number, args) {
            let virtual_s = times.range(..=number).map(|(_, ns)| ns).sum::<u64>() / 1_000_000_000;
            return Some(Found { seeds: number - first + 1, virtual_s, rule });
        }
        from = number + 1;
    }
}

fn try_matrix(mutant: Mutation, name: &str, first: u64, seeds: u64) -> Option<Found> {
    let mut virtual_ns = 0;
    for seed in first..first.saturating_add(seeds) {
        for trial in Trial::all(seed).iter().filter(|trial| trial.name().contains(name)) {
            super::set_mutant(Some(mutant));
            let findings = trial.run();
            super::set_mutant(None);
            virtual_ns += findings.virtual_ns;
            if let Some(failure) =
                findings.failures.last().filter(|_| trial.run().failures.is_empty())
            {
                return Some(Found {
                    seeds: seed - first + 1,
                    virtual_s: virtual_ns / 1_000_000_000,
                    rule: failure.trim().to_owned(),
                });
            }
        }
    }
    None
}

/// The verdicts of runs without a mutant, by their command lines. Many mutants are found by the
/// same seed.
#[derive(Default)]
struct Controls(Mutex<SortedMap<String, Arc<OnceLock<bool>>>>);

impl Controls {
    /// A seed that fails anyway has not found the mutant, but something else.
    fn is_clean(&self, number: u64, args: RunArgs) -> bool {
        let job = Job::of_seed(number, RunArgs { mutant: None, ..args });
        let verdict = Arc::clone(
            self.0.lock().expect("the lock is not poisoned").entry(job.replay.clone()).or_default(),
        );
        *verdict.get_or_init(|| {
            let broken = job.run_in_thread().first_rule();
            if let Some(rule) = &broken {
                eprintln!("`{}` also fails without a mutant: {rule}", job.replay);
            }
            broken.is_none()
        })
    }
}

/// The given percentile of the values.
fn quantile(mut all: Vec<u64>, percent: usize) -> Option<u64> {
    all.shared_sort();
    all.get((all.len() * percent).div_ceil(100).saturating_sub(1)).copied()
}

/// The rules that detected the bug, with their counts.
fn causes(all: &[Found]) -> String {
    let mut counts: SortedMap<&str, u64> = SortedMap::new();
    all.iter().for_each(|found| *counts.entry(&found.rule).or_default() += 1);
    let texts = counts.into_iter().map(|(what, count)| format!("{count}x {what}"));
    texts.collect::<Vec<_>>().join("; ")
}
