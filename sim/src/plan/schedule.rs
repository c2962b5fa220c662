//! Draws the faults of a run and their times.

use super::{CorruptFile, DRIFT_MAX, Fault, FileKind, LOAD, MS, SECOND, pick};
use crate::random::Random as _;
use klamm_config::Durability;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::rng::Rng;
use rand::seq::SliceRandom as _;

/// A random subset of the faults that the fault bounds allow: with a single replica in page-cache
/// mode no power may be lost.
pub(super) fn faults(durability: Durability, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let mut kinds: Vec<u32> =
        (0..13).filter(|kind| durability == Durability::Fsync || ![1, 8].contains(kind)).collect();
    kinds.shuffle(rng);
    kinds.truncate(rng.random_range(2..=6));
    let mut all = Vec::new();
    for kind in kinds {
        for _ in 0..rng.random_range(1..=4) {
            all.push((rng.random_range(2 * SECOND..LOAD - 2 * SECOND), fault(kind, rng)));
        }
    }
    all.shared_sort();
    all
}

/// The second disk fails in two thirds of the runs that have one. This requires that acknowledged
/// data is flushed.
pub(super) fn with_broken_disks(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if durability == Durability::PageCache || rng.random_ratio(1, 3) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=4) {
        faults.push((
            rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
            Fault::BreakDisk { lasts: rng.random_range(50 * MS..6 * SECOND) },
        ));
    }
    faults.shared_sort();
    faults
}

/// A third of the full disks run out of inodes instead of bytes.
pub(super) fn with_exhausted_inodes(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    for (_, fault) in &mut faults {
        if let Fault::FillDisk { files, .. } = fault {
            *files = rng.random_ratio(1, 3);
        }
    }
    faults
}

/// In a fifth of the runs with `log.durability=fsync`, one kind of file cannot be created for a
/// while.
pub(super) fn with_missing_space(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if durability == Durability::Fsync && rng.random_ratio(1, 5) {
        let files = *pick(
            rng,
            &[FileKind::Epochs, FileKind::Producers, FileKind::Transactions, FileKind::Offsets],
        );
        for _ in 0..rng.random_range(1..=2) {
            let lasts = rng.random_range(2 * SECOND..12 * SECOND);
            let restarts = rng.random_range(0..=2);
            faults.push((
                rng.random_range(2 * SECOND..LOAD - lasts),
                Fault::NoSpaceFor { files, lasts, restarts },
            ));
        }
        faults.shared_sort();
    }
    faults
}

/// The second disk fills up in half of the runs that have one.
pub(super) fn with_full_second_disks(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if rng.random_bool(0.5) {
        for _ in 0..rng.random_range(1..=4) {
            // Long enough for topics to be created meanwhile.
            let lasts = rng.random_range(SECOND..10 * SECOND);
            faults.push((
                rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
                Fault::FillSecondDisk { lasts },
            ));
        }
        faults.shared_sort();
    }
    faults
}

/// In half of the clusters, bits flip on one of `nodes`, and in half of those also in the same logs
/// on a second node. Not in page-cache mode, where a power loss could destroy the intact copy.
pub(super) fn with_rot(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    nodes: &[u32],
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    let node = *pick(rng, nodes);
    if durability == Durability::PageCache || rng.random_ratio(1, 2) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=4) {
        faults.push((
            rng.random_range(8 * SECOND..LOAD - 2 * SECOND),
            Fault::Rot { node, pick: rng.random(), misreads: 0 },
        ));
    }
    for _ in 0..*pick(rng, &[0, 1, 4]) {
        faults.push((
            rng.random_range(4 * SECOND..LOAD - 2 * SECOND),
            Fault::Rot { node, pick: rng.random(), misreads: rng.random_range(1..=3) },
        ));
    }
    // All nodes crash before the scrubber finds the flipped bit, so that recovery meets it first.
    let flip = |(at, fault): &(u64, Fault)| {
        if let Fault::Rot { pick, misreads: 0, .. } = fault { Some((*at, *pick)) } else { None }
    };
    let flips: Vec<(u64, u64)> = faults.iter().filter_map(flip).collect();
    for (at, pick) in &flips {
        let crashes = rng.random_ratio(1, 3).then(|| rng.random());
        let crashes = if Fault::hits_recent_batches(*pick) { Some(true) } else { crashes };
        faults.extend(
            crashes.map(|power| (at + 2, Fault::KillMany { all: true, power, down: SECOND })),
        );
    }
    let second = *pick(rng, nodes);
    if second != node && rng.random_ratio(3, 4) {
        faults.extend(
            flips.iter().map(|(at, _)| {
                (at + 1, Fault::Rot { node: second, pick: rng.random(), misreads: 0 })
            }),
        );
    }
    faults
}

/// The faults that need several nodes. With page-cache durability, the fault bounds exclude power
/// loss.
pub(super) fn cluster_faults(durability: Durability, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let mut kinds: Vec<u32> = (0..7).collect();
    kinds.shuffle(rng);
    kinds.truncate(rng.random_range(1..=3));
    let mut all = Vec::new();
    for kind in kinds {
        for _ in 0..rng.random_range(1..=3) {
            all.push((
                rng.random_range(2 * SECOND..LOAD - 2 * SECOND),
                cluster_fault(kind, durability, rng),
            ));
        }
    }
    all
}

/// In half of the clusters, some connections stall for longer than any request timeout. All stalls
/// have ended once the cluster is healed.
pub(super) fn with_stalls(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    if rng.random_bool(0.5) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=8) {
        let at = rng.random_range(2 * SECOND..LOAD - 2 * SECOND);
        let lasts = rng.random_range(SECOND..16 * SECOND);
        faults.push((at, Fault::Stall(lasts.min(LOAD + STALL_BEYOND_LOAD - at))));
    }
    faults
}

/// In a third of the clusters, disks stop responding for a while.
pub(super) fn with_stalled_disks(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if rng.random_ratio(1, 3) {
        for _ in 0..rng.random_range(1..=3) {
            let at = rng.random_range(2 * SECOND..LOAD - 2 * SECOND);
            let lasts = rng.random_range(500 * MS..7 * SECOND);
            faults.push((
                at,
                Fault::StallDisk {
                    lasts: lasts.min(LOAD - at),
                    only_syncs: rng.random(),
                    second: rng.random(),
                },
            ));
        }
    }
    faults
}

/// The latest that a stall ends after the load, in ns.
pub(crate) const STALL_BEYOND_LOAD: u64 = 2 * SECOND;

/// In half of the clusters, nodes have stale metadata for a while.
pub(super) fn with_late_metadata(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if rng.random_bool(0.5) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=8) {
        let at = rng.random_range(2 * SECOND..LOAD - 2 * SECOND);
        let lasts = rng.random_range(50 * MS..3 * SECOND);
        faults.push((at, Fault::LateMetadata(lasts)));
    }
    faults
}

/// Followers lag in half of the clusters whose `replica.lag.time.max.ms` is at most a second.
pub(super) fn with_laggards(
    mut faults: Vec<(u64, Fault)>,
    lag_ms: u64,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    if lag_ms > 1_000 || rng.random_bool(0.5) {
        return faults;
    }
    for _ in 0..rng.random_range(1..=6) {
        let at = rng.random_range(2 * SECOND..LOAD - 2 * SECOND);
        let late = rng.random_range(200 * MS..1_800 * MS);
        faults.push((
            at,
            Fault::Laggards { lasts: late + rng.random_range(500 * MS..2_200 * MS), late },
        ));
    }
    faults
}

/// Adds up to `most` faults that take effect when a node starts. Half of them come with a restart.
/// The others affect the next node that starts for any reason.
fn at_starts(
    faults: &mut Vec<(u64, Fault)>,
    most: u32,
    rng: &mut Rng,
    mut fault: impl FnMut(&mut Rng) -> Fault,
) {
    for _ in 0..rng.random_range(1..=most) {
        let at = rng.random_range(2 * SECOND..LOAD - 4 * SECOND);
        faults.push((at, fault(rng)));
        if rng.random_bool(0.5) {
            faults.push((at + MS, Fault::Restart { down: rng.random_range(10 * MS..SECOND) }));
        }
    }
    faults.shared_sort();
}

/// In a quarter of the runs, files beside the logs are corrupted or removed.
pub(super) fn with_corrupt_files(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    use CorruptFile as S;
    let kinds =
        [S::Producers, S::Index, S::Epochs, S::RecoveryPoints, S::HighWatermarks, S::Metadata];
    if rng.random_ratio(1, 4) {
        at_starts(&mut faults, 6, rng, |rng| Fault::Spoil {
            what: *pick(rng, &kinds),
            pick: rng.random(),
        });
    }
    faults
}

/// In a sixth of the clusters, nodes restart with new addresses.
pub(super) fn with_relocations(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    if rng.random_ratio(1, 6) {
        at_starts(&mut faults, 4, rng, |_| Fault::Relocate);
    }
    faults
}

/// In a sixth of the clusters, bits flip in the fetch responses that nodes receive.
pub(super) fn with_garbles(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    if rng.random_ratio(1, 6) {
        for _ in 0..rng.random_range(1..=6) {
            let garble = Fault::Garble {
                answers: rng.random_range(1..=8),
                of_snapshots: rng.random_ratio(1, 3),
            };
            faults.push((rng.random_range(SECOND..LOAD - 2 * SECOND), garble));
        }
    }
    faults
}

/// One or two disks are lost.
pub(super) fn with_wipes(mut faults: Vec<(u64, Fault)>, rng: &mut Rng) -> Vec<(u64, Fault)> {
    remove_bit_flips(&mut faults);
    for _ in 0..rng.random_range(1..=2) {
        faults.push((
            rng.random_range(4 * SECOND..LOAD - 4 * SECOND),
            Fault::Wipe { down: rng.random_range(10 * MS..3 * SECOND) },
        ));
    }
    faults
}

/// Second disks are lost, each just after a replica has moved there.
pub(super) fn with_lost_second_disks(
    mut faults: Vec<(u64, Fault)>,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    remove_bit_flips(&mut faults);
    for _ in 0..rng.random_range(1..=3) {
        let within = rng.random_range(2 * SECOND..10 * SECOND);
        let down = rng.random_range(10 * MS..3 * SECOND);
        faults.push((
            rng.random_range(4 * SECOND..LOAD - 4 * SECOND),
            Fault::LoseSecondDisk { within, down },
        ));
    }
    faults
}

/// The lost disk may have had the only intact copy of a corrupt batch.
pub(super) fn remove_bit_flips(faults: &mut Vec<(u64, Fault)>) {
    faults.retain(|(_, fault)| !matches!(fault, Fault::Rot { .. }));
}

/// In half of the runs in which a copy is lost, reads fail shortly before or after each loss, often
/// enough for replicas to be treated as unreadable.
pub(super) fn with_read_errors_at_losses(
    mut faults: Vec<(u64, Fault)>,
    durability: Durability,
    rng: &mut Rng,
) -> Vec<(u64, Fault)> {
    let is_loss = |fault: Fault| {
        fault.destroys_disk() || (durability == Durability::PageCache && fault.loses_power())
    };
    let losses: Vec<u64> =
        faults.iter().filter(|(_, fault)| is_loss(*fault)).map(|(at, _)| *at).collect();
    if rng.random_bool(0.5) {
        for at in losses.into_iter().flat_map(|at| [at; 3]) {
            faults.push((
                rng.random_range(at - SECOND..at + SECOND / 2),
                Fault::FailReads(*pick(rng, &[3, 6, 12])),
            ));
        }
    }
    faults
}

fn cluster_fault(kind: u32, durability: Durability, rng: &mut Rng) -> Fault {
    let lasts = rng.random_range(50 * MS..4 * SECOND);
    let down = rng.random_range(10 * MS..3 * SECOND);
    match kind {
        0 => Fault::OneWay(lasts),
        1 => Fault::Ring(lasts),
        2 => Fault::SlowLink { by: *pick(rng, &[20 * MS, 200 * MS, SECOND]), lasts },
        3 => Fault::Refuse(lasts),
        4 => Fault::Drift(*pick(rng, &[-DRIFT_MAX, -1_000, 1_000, DRIFT_MAX])),
        5 => Fault::KillMany {
            all: rng.random_bool(0.5),
            power: durability == Durability::Fsync && rng.random_bool(0.5),
            down,
        },
        6 => Fault::Rolling { down: rng.random_range(10 * MS..SECOND) },
        _ => unreachable!("seven kinds"),
    }
}

fn fault(kind: u32, rng: &mut Rng) -> Fault {
    let after = rng.random_range(0..200);
    let down = rng.random_range(10 * MS..3 * SECOND);
    let lasts = rng.random_range(50 * MS..4 * SECOND);
    match kind {
        0 => Fault::Kill { after, down },
        1 => Fault::PowerLoss { after, down },
        2 => Fault::Restart { down },
        3 => Fault::Pause(lasts),
        4 => Fault::PauseClient(lasts),
        5 => Fault::Cut(lasts),
        6 => Fault::Reset(rng.random_range(1..=3)),
        7 => Fault::SlowDisk { factor: rng.random_range(3..60), lasts },
        8 => Fault::FailSync,
        9 => Fault::FailWrite,
        10 => Fault::FailReads(rng.random_range(1..=6)),
        11 => Fault::FillDisk { left: rng.random_range(0..20_000), lasts, files: false },
        12 => Fault::ClockJump(*pick(rng, &[-3_600_000, -5_000, -50, 50, 5_000, 3_000_000])),
        _ => unreachable!("thirteen kinds"),
    }
}
