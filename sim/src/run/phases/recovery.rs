//! What must hold once the cluster has healed: clients finish, everything can be read, groups
//! settle, and replicas and their files agree.

use super::tier::Tier;
use super::{POLL, Phases, ProgressDeadline, REPLICAS_LIMIT};
use crate::check::{Oracle, Progress};
use crate::plan::SECOND;
use crate::workload::final_clients;
use crate::world::disk::Disk;
use klamm_core::broker::View;
use klamm_explore::show;
use klamm_log::partition::Partition;
use klamm_metadata::quorum::{Replica, Voter};
use std::collections::BTreeSet;

/// The time for the open sends to end.
const DRAIN_LIMIT: u64 = 400 * SECOND;
/// How long the last readers may make no progress.
const READ_LIMIT: u64 = 60 * SECOND;
/// The time for groups to become stable and commit everything.
const GROUPS_LIMIT: u64 = 120 * SECOND;
/// How long settled groups idle in a plan whose offsets expire after a minute.
const IDLE: u64 = 75 * SECOND;

/// Returns what is wrong with one node.
type NodeCheck = fn(&mut Oracle, View<'_>, &[Disk]) -> Vec<String>;

impl<T: Tier> Phases<'_, T> {
    pub(crate) async fn drain(&mut self) -> Option<()> {
        for mut workload in self.workloads().map(|workload| workload.borrow_mut()) {
            workload.draining = true;
            // Every deposed coordinator knows that by now.
            workload.groups.values_mut().for_each(|ledger| ledger.may_be_stale = false);
        }
        let limit = self.tier.now() + DRAIN_LIMIT;
        while self.pending_sends() > 0 && self.tier.step(limit).await {}
        self.report(
            (self.pending_sends() > 0).then(|| {
                "liveness: sends are still pending long after all faults ended".to_owned()
            }),
        )
    }

    pub(crate) async fn read_all(&mut self) -> Option<()> {
        let readers =
            final_clients::last_readers(&self.plan, &self.addresses, &self.workload, &self.side);
        let all = self.finished_readers() + readers.len() as u32;
        readers.into_iter().for_each(|(id, actor)| self.tier.add_client(id, actor));
        let mut deadline = ProgressDeadline::new(self.tier.now(), READ_LIMIT);
        while self.finished_readers() < all {
            if !self
                .tier
                .step(deadline.until(
                    self.tier.now(),
                    final_clients::records_read(&self.workload, &self.side),
                ))
                .await
            {
                return self
                    .report([final_clients::describe_stuck_readers(&self.workload, &self.side)]);
            }
        }
        Some(())
    }

    pub(crate) async fn settle_groups(&mut self) -> Option<()> {
        self.watch_groups(0).await?;
        if self.plan.idles {
            self.tier.advance_to(self.tier.now() + IDLE).await?;
            self.watch_groups(1).await?;
            // The retention of a group's offsets starts when its last member leaves. Another client
            // keeps fetching them.
            self.tier.remove_clients(|client| (500..600).contains(&client.0));
            self.tier.advance_to(self.tier.now() + IDLE / 3).await?;
        }
        Some(())
    }

    /// The deadline restarts whenever a replica makes progress.
    pub(crate) async fn settle_replicas(&mut self) -> Option<()> {
        self.report([])?;
        if let Some((id, actor)) =
            final_clients::recovery_monitor(&self.plan, &self.addresses, &self.workload)
        {
            self.tier.add_client(id, actor);
        }
        let mut until = self.tier.now();
        let mut deadline = ProgressDeadline::new(until, REPLICAS_LIMIT);
        let mut progress = self.tier.oracle(|it| Progress::with_goals(it.ends()));
        let mut reached = self.tier.oracle(|oracle| progress.update(oracle.ends()));
        let mut is_catching_up = false;
        loop {
            if !is_catching_up {
                let unsettled = self.unsettled().await;
                if unsettled.is_empty() || until >= deadline.until(until, reached) {
                    let replayed = self.tier.oracle(|oracle| oracle.check_metadata_replay());
                    return self.report(
                        unsettled
                            .iter()
                            .map(|it| format!("liveness: long after all faults ended, {it}"))
                            .chain(replayed.err()),
                    );
                }
            }
            until += POLL;
            self.tier.advance_to(until).await?;
            let before = std::mem::replace(
                &mut reached,
                self.tier.oracle(|oracle| progress.update(oracle.ends())),
            );
            is_catching_up = reached > before;
        }
    }

    /// Indexes and snapshots match their logs, and compaction has removed only what it may.
    pub(crate) async fn compare_files(&mut self) -> Option<()> {
        let check: NodeCheck = |oracle, view, disks| {
            oracle.compare_files(view.id().0.cast_unsigned(), view, disks, None);
            disks
                .iter()
                .flat_map(crate::check::derived::violations)
                .map(|what| format!("node {}: {what}", view.id()))
                .chain(oracle.take_violations())
                .collect()
        };
        let wrong = self.check_brokers(check).await;
        self.report(wrong)
    }

    fn pending_sends(&self) -> u32 {
        let workload = self.workload.borrow();
        // These writers retry forever.
        let writing = if self.is_stranded { 0 } else { workload.compacted_batches_in_flight };
        workload.sends_in_flight + writing + self.side.borrow().sends_in_flight
    }

    fn finished_readers(&self) -> u32 {
        self.workload.borrow().finished + self.side.borrow().finished
    }

    async fn watch_groups(&mut self, round: u32) -> Option<()> {
        let Some((id, actor)) =
            final_clients::stability_monitor(&self.plan, round, &self.addresses, &self.workload)
        else {
            return Some(());
        };
        self.tier.add_client(id, actor);
        let limit = self.tier.now() + GROUPS_LIMIT;
        while !self.workload.borrow().groups_settled && self.tier.step(limit).await {}
        self.report(final_clients::group_violations(&self.workload))
    }

    async fn unsettled(&mut self) -> Vec<String> {
        let brokers: Vec<u32> = self.plan.brokers().collect();
        let mut all = self.tier.oracle(|oracle| oracle.unconverged(&brokers));
        all.extend(self.workload.borrow().missing.iter().cloned());
        all.extend(self.wrong_voters().await);
        // A transaction can hang if its coordinator's log was lost.
        if !self.is_stranded {
            all.extend(self.check_brokers(|_, view, _| hanging_transactions(view)).await);
        }
        if all.is_empty() && !self.is_stranded {
            all.extend(self.tier.oracle(|oracle| oracle.unconverged_bucket()));
        }
        // Listing the files is slow.
        if all.is_empty() {
            all = self
                .check_brokers(|_, view, disks| {
                    [duplicate_logs(view, disks), undeleted_segments(view, disks)].concat()
                })
                .await;
            if self.plan.corrupts_segments() {
                all.extend(
                    self.check_brokers(|_, view, disks| corrupt_segments(view, &disks[0])).await,
                );
            }
        }
        if self.plan.imbalance_s <= 4 {
            all.extend(self.tier.oracle(|oracle| oracle.unbalanced()));
        }
        all
    }

    async fn check_brokers(&mut self, check: NodeCheck) -> Vec<String> {
        let mut all = Vec::new();
        for node in self.plan.brokers() {
            all.extend(
                self.tier
                    .inspect(node, check)
                    .await
                    .unwrap_or_else(|| vec![format!("node {node} is not running")]),
            );
        }
        all
    }

    /// In a dynamic quorum, every node must know the voters that the operator has restored.
    async fn wrong_voters(&mut self) -> Vec<String> {
        let mut wrong = Vec::new();
        if self.plan.quorum.is_none() {
            return wrong;
        }
        let Some(voters) = self.workload.borrow().voters.clone() else {
            return vec!["the admin client could not restore the quorum's voter set".to_owned()];
        };
        // A node that was not formatted with the initial voters learns of them only from the log.
        let may_be_unknown = !self.tier.oracle(|oracle| oracle.has_voters_record());
        for node in self.plan.nodes() {
            let known: Option<BTreeSet<Replica>> = self
                .tier
                .inspect(node, |_, view, _| {
                    Some(view.quorum_voters()?.iter().map(Voter::replica).collect())
                })
                .await
                .flatten();
            if !known
                .as_ref()
                .is_some_and(|known| *known == voters || (known.is_empty() && may_be_unknown))
            {
                let known = show::or_none(known.as_ref().map(show::voters));
                wrong.push(format!(
                    "node {node} has the voters {known}, expected {}",
                    show::voters(&voters)
                ));
            }
        }
        wrong
    }
}

/// All clients have stopped, so each transaction must end or time out.
fn hanging_transactions(view: View<'_>) -> Vec<String> {
    let open = view
        .partitions()
        .filter_map(|p| Some((p.folder(), p.open_log()?.producers().transactions().oldest()?.0)));
    open.map(|(folder, first)| {
        format!("{folder} has a hanging transaction from offset {first} on node {}", view.id())
    })
    .collect()
}

fn duplicate_logs(view: View<'_>, disks: &[Disk]) -> Vec<String> {
    let [one, two] = disks else { return Vec::new() };
    let folders = |disk: &Disk| -> BTreeSet<String> {
        let logs = disk.files().into_iter().filter(|(path, _)| path.ends_with(".log"));
        logs.filter_map(|(path, _)| Some(path.split_once('/')?.0.to_owned()))
            .filter(|folder| !folder.ends_with("-stray"))
            .collect()
    };
    folders(one)
        .intersection(&folders(two))
        .map(|it| format!("{it} exists in both log directories of node {}", view.id()))
        .collect()
}

fn undeleted_segments(view: View<'_>, disks: &[Disk]) -> Vec<String> {
    let files: Vec<_> = disks.iter().map(Disk::files).collect();
    let has_deleted_data = |partition: &&Partition| {
        let Some(log) = partition.open_log().filter(|_| partition.id != View::METADATA) else {
            return false;
        };
        let (all, folder) = (log.segments().all(), partition.folder());
        let files = &files[usize::from(partition.dir.0)];
        all.get(1).is_some_and(|next| next.base <= log.start())
            || files
                .iter()
                .filter_map(|(path, _)| segment_base(path, &folder))
                .any(|base| base < all[0].base.0)
    };
    view.partitions()
        .filter(has_deleted_data)
        .map(|it| format!("{} still has deleted data on node {}", it.folder(), view.id()))
        .collect()
}

/// Leaves out a segment that starts below the log start offset, because nothing reads all of it.
fn corrupt_segments(view: View<'_>, disk: &Disk) -> Vec<String> {
    let holds = |partition: &Partition, path: &str| {
        partition
            .open_log()
            .zip(segment_base(path, &partition.folder()))
            .is_some_and(|(log, base)| base >= log.start().0)
    };
    let in_use = disk
        .flipped()
        .into_iter()
        .filter(|path| view.partitions().any(|partition| holds(partition, path)));
    in_use.map(|path| format!("{path} is still corrupt on node {}", view.id())).collect()
}

/// Where the segment at `path` begins, if it is one of the log in that folder.
fn segment_base(path: &str, folder: &str) -> Option<i64> {
    path.strip_prefix(folder)?.strip_prefix('/')?.strip_suffix(".log")?.parse().ok()
}
