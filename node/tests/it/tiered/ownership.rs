//! A bucket that is empty, older, or shared with a copy of the cluster, and single objects that are
//! lost.

use super::{EARLIEST, EARLIEST_LOCAL, LAST_TIERED, Tiered};
use crate::process::Site;
use klamm_log::remote::Generation;
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::process::Command;

const TAKE_OVER: &str = "cluster take-over-bucket";

fn copy(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status()
            .expect("the test has set it up")
            .success()
    );
}

pub(super) fn sorted_entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(dir)
        .expect("the test has set it up")
        .flatten()
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}

impl Tiered {
    pub(super) fn folder(&self) -> PathBuf {
        sorted_entries(&self.site.path("bucket"))
            .into_iter()
            .find(|path| path.is_dir())
            .expect("the test has set it up")
    }

    /// The folder of `t-0`.
    pub(super) fn partition(&self) -> PathBuf {
        sorted_entries(&self.folder().join("topics"))
            .pop()
            .expect("the test has set it up")
            .join("0")
    }

    /// Waits until every earlier copy of the bucket or the cluster is outdated.
    pub(super) fn await_generations(&self) {
        let number = |path: &PathBuf| Some(Generation::parse(path.file_name()?.to_str()?)?.number);
        let newest = || sorted_entries(&self.folder()).iter().filter_map(number).max().unwrap_or(0);
        let wanted = newest() + 4;
        self.until("more generations are written", || newest() >= wanted);
    }

    fn await_problem(&self, text: &str) {
        self.until(text, || self.run("cluster health").is_err_and(|report| report.contains(text)));
    }

    /// Starts a node on a copy of this one's data folder, with the same bucket. This one is paused
    /// meanwhile.
    fn clone_node(&mut self, name: &str) -> Self {
        let site = Site::new(
            name,
            std::fs::read(self.site.path("server.properties")).expect("the test has set it up"),
        );
        self.node.signal(Signal::STOP);
        copy(&self.site.path("data"), &site.path("data"));
        self.node.signal(Signal::CONT);
        let mut node = site.serve();
        Self {
            address: node.address(),
            node,
            site,
            terminal: Site::new(&format!("{name}-terminal"), ""),
        }
    }

    pub(super) fn tier_later(&self) {
        self.run(
            "topic configure t --set remote.storage.enable=false --set \
             remote.log.delete.on.disable=true",
        )
        .expect("the test has set it up");
        self.until("the first folder is deleted", || self.objects("/topics/") == 0);
        self.run("topic configure t --set remote.storage.enable=true")
            .expect("the test has set it up");
    }
}

#[test]
fn an_empty_mount_point_is_not_written_and_no_record_is_skipped() {
    let mut tiered = Tiered::start("tiered-mount-point");
    tiered.tier_later();
    tiered.produce(0..20);
    tiered.await_only_remote(20);
    tiered.while_stopped(Signal::TERM, |site| {
        std::fs::rename(site.path("bucket"), site.path("volume")).unwrap();
        std::fs::create_dir(site.path("bucket")).unwrap();
    });
    tiered.produce(20..40);
    tiered.await_problem("is missing or outdated");
    assert_eq!([EARLIEST, EARLIEST_LOCAL].map(|time| tiered.offset(time)), [Some(0), Some(20)]);
    assert_eq!(
        sorted_entries(&tiered.site.path("bucket")),
        [tiered.site.path("bucket/klamm-bucket")]
    );

    std::fs::remove_dir_all(tiered.site.path("bucket")).unwrap();
    std::fs::rename(tiered.site.path("volume"), tiered.site.path("bucket")).unwrap();
    tiered.await_only_remote(40);
    tiered.assert_reads("--from-beginning", 0..40);
    tiered.run("cluster health").unwrap();
    assert!(tiered.run(TAKE_OVER).unwrap_err().contains("only 0 of 1 broker(s)"));
}

#[test]
fn a_copy_of_a_running_cluster_only_reads_the_bucket_until_it_has_its_own() {
    let mut original = Tiered::start("tiered-original");
    original.run("topic create other -P 1 -c remote.storage.enable=true").unwrap();
    original.feed("produce other", "record\n").unwrap();
    original.produce(0..20);
    original.await_only_remote(20);
    let mut staging = original.clone_node("tiered-staging");
    staging.feed("produce t", "staging\n").unwrap();
    staging.run("topic delete other").unwrap();
    original.produce(20..40);
    original.await_only_remote(40);
    staging.await_problem("another copy of this cluster");
    assert_eq!(staging.run("consume t --from 19 -e -f %o").unwrap(), "19\n20\n");

    original.crash_and_restart();
    original.produce(40..50);
    original.await_only_remote(50);
    original.assert_reads("--from-beginning", 0..50);
    assert_eq!(sorted_entries(&original.folder().join("topics")).len(), 2);

    original.node.signal(Signal::STOP);
    staging.while_stopped(Signal::TERM, |site| {
        copy(&original.site.path("bucket"), &site.path("bucket"));
        let settings = std::fs::read_to_string(site.path("server.properties")).unwrap();
        let [shared, own] =
            [&original.site, site].map(|site| site.path("bucket").display().to_string());
        site.write("server.properties", settings.replace(&shared, &own));
    });
    original.node.signal(Signal::CONT);
    staging.await_problem("another copy of this cluster");
    staging.run(TAKE_OVER).unwrap();
    staging.await_only_remote(21);
    staging.crash_and_restart();
    staging.until("the leader has its manifest", || staging.offset(EARLIEST).is_some());
    assert_eq!(staging.run("consume t --from 20 -e -f %o=%v").unwrap(), "20=staging\n");
    assert_eq!(staging.run("consume t --from-beginning -e").unwrap().lines().count(), 21);
    staging.run("cluster health").unwrap();
    original.assert_reads("--from-beginning", 0..50);
}

#[test]
fn a_copy_that_starts_just_after_the_original_never_writes() {
    let mut original = Tiered::start("tiered-cold-original");
    original.produce(0..20);
    original.await_only_remote(20);
    let site = Site::new(
        "tiered-cold-copy",
        std::fs::read(original.site.path("server.properties")).unwrap(),
    );
    original.while_stopped(Signal::TERM, |stopped| copy(&stopped.path("data"), &site.path("data")));
    original.produce(20..30);
    // Less than the three intervals for which both wait.
    std::thread::sleep(std::time::Duration::from_millis(1_500));
    let mut node = site.serve();
    let staging = Tiered {
        address: node.address(),
        node,
        site,
        terminal: Site::new("tiered-cold-terminal", ""),
    };
    staging.feed("produce t", &"staging\n".repeat(50)).unwrap();
    staging.run("topic configure t --set retention.ms=100").unwrap();
    staging.await_problem("another copy of this cluster");

    original.produce(30..40);
    original.await_only_remote(40);
    original.assert_reads("--from-beginning", 0..40);
    original.run("cluster health").unwrap();
}

#[test]
fn a_node_from_a_backup_changes_nothing_in_the_bucket() {
    let mut tiered = Tiered::start("tiered-backup");
    tiered.produce(0..10);
    tiered.await_only_remote(10);
    tiered.while_stopped(Signal::TERM, |site| copy(&site.path("data"), &site.path("backup")));
    tiered.produce(10..20);
    tiered.await_only_remote(20);
    tiered.await_generations();
    let manifests = tiered.partition().join("manifests");
    let before = sorted_entries(&manifests);
    tiered.while_stopped(Signal::TERM, |site| {
        std::fs::remove_dir_all(site.path("data")).unwrap();
        std::fs::rename(site.path("backup"), site.path("data")).unwrap();
    });

    tiered.produce(10..15);
    tiered.await_problem("another copy of this cluster");
    tiered.assert_reads("--from-beginning", 0..15);
    assert_eq!((sorted_entries(&manifests), tiered.offset(EARLIEST_LOCAL)), (before, Some(10)));
}

#[test]
fn an_older_bucket_keeps_its_records_and_its_gap_is_an_error_until_it_is_trimmed() {
    let mut tiered = Tiered::start("tiered-older-bucket");
    tiered.tier_later();
    tiered.produce(0..20);
    tiered.await_only_remote(20);
    tiered.while_stopped(Signal::TERM, |site| copy(&site.path("bucket"), &site.path("backup")));
    tiered.produce(20..40);
    tiered.await_only_remote(40);
    tiered.await_generations();
    tiered.while_stopped(Signal::TERM, |site| {
        std::fs::remove_dir_all(site.path("bucket")).unwrap();
        std::fs::rename(site.path("backup"), site.path("bucket")).unwrap();
    });
    tiered.produce(40..50);
    tiered.await_problem("is missing or outdated");
    tiered.run(&format!("{TAKE_OVER} --dry-run")).unwrap();
    assert_eq!(tiered.offset(EARLIEST_LOCAL), Some(40));

    tiered.run(TAKE_OVER).unwrap();
    tiered.await_only_remote(50);
    tiered.await_problem("t-0: offsets 20 to 40 are neither local nor intact in the bucket");
    assert_eq!(
        tiered.run("consume t --from-beginning -n 20 -f %o").unwrap().lines().last(),
        Some("19")
    );
    let refusal = tiered.run("consume t --from 20 -e").unwrap_err();
    assert!(
        refusal.contains("offset 20 is invalid or lost") && !refusal.contains("record-"),
        "{refusal}"
    );
    tiered.assert_reads("--from 40", 40..50);

    tiered.run("topic trim t --before 40").unwrap();
    tiered.assert_reads("--from-beginning", 40..50);
    tiered.until("the alert ends", || tiered.run("cluster health").is_ok());
}

#[test]
fn a_lost_or_corrupt_segment_is_uploaded_again_before_its_local_records_go() {
    let tiered = Tiered::start("tiered-read-back");
    let flip = |path: &Path| {
        let mut content = std::fs::read(path).unwrap();
        content[100] ^= 1;
        std::fs::write(path, content).unwrap();
    };
    let damages: [&dyn Fn(&Path); 2] = [&|path| std::fs::remove_file(path).unwrap(), &flip];
    for (damage, end) in damages.into_iter().zip([100, 200]) {
        tiered.run("topic configure t --set local.retention.bytes=1000000").unwrap();
        tiered.produce(end - 100..end);
        tiered.until("all is uploaded", || tiered.offset(LAST_TIERED) == Some(end - 1));
        damage(sorted_entries(&tiered.partition().join("segments")).iter().nth_back(1).unwrap());
        tiered.run("topic configure t --set local.retention.bytes=0").unwrap();
        tiered.await_only_remote(end);
        assert_eq!(
            tiered.node.output().matches("uploading again from offset").count() as i64,
            end / 100
        );
        tiered.assert_reads("--from-beginning", 0..end);
    }
}

#[test]
fn a_trim_in_the_bucket_of_a_copy_deletes_nothing_in_the_original() {
    let mut original = Tiered::start("tiered-trimmed-copy-original");
    original.produce(0..20);
    original.await_only_remote(20);
    let (site, settings) = (
        original.site.path(""),
        std::fs::read_to_string(original.site.path("server.properties")).unwrap(),
    );
    let staging = Site::new("tiered-trimmed-copy", settings.replace("/bucket\n", "/copy\n"));
    original.node.signal(Signal::STOP);
    copy(&site.join("data"), &staging.path("data"));
    copy(&site.join("bucket"), &site.join("copy"));
    original.node.signal(Signal::CONT);
    let mut node = staging.serve();
    let staging = Tiered {
        address: node.address(),
        node,
        site: staging,
        terminal: Site::new("tiered-trimmed-copy-terminal", ""),
    };
    staging.produce(20..60);
    staging.run("topic trim t --before 50").unwrap();
    staging.await_only_remote(60);
    drop(staging);

    std::fs::rename(site.join("bucket"), site.join("volume")).unwrap();
    original.produce(20..40);
    original.until("an upload fails", || original.metric("klamm_remote_failing_partitions") == 1);
    original.move_bucket("copy", "bucket");
    for _ in 0..2 {
        original.await_problem("another copy of this cluster");
        assert_eq!(
            [EARLIEST, EARLIEST_LOCAL].map(|time| original.offset(time)),
            [Some(0), Some(20)]
        );
        original.crash_and_restart();
    }
    std::fs::rename(site.join("bucket"), site.join("copy")).unwrap();
    std::fs::rename(site.join("volume"), site.join("bucket")).unwrap();
    original.await_only_remote(40);
    original.assert_reads("--from-beginning", 0..40);
}
