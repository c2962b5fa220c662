//! The log start offset is in the metadata, so it needs no bucket and survives the loss of any
//! object.

use super::{EARLIEST, EARLIEST_LOCAL, Tiered};
use rustix::process::Signal;

impl Tiered {
    /// Like a mount, it hides the folder that a write in flight may have created at `to`.
    pub(super) fn move_bucket(&self, from: &str, to: &str) {
        drop(std::fs::remove_dir_all(self.site.path(to)));
        std::fs::rename(self.site.path(from), self.site.path(to)).expect("the test has set it up");
    }
}

#[test]
fn expired_local_records_go_during_an_outage_and_leave_no_gap() {
    for is_restarted in [false, true] {
        let mut tiered = Tiered::start("tiered-expiry-in-outage");
        tiered.produce(0..20);
        tiered.await_only_remote(20);
        tiered.move_bucket("bucket", "unmounted");
        if is_restarted {
            tiered.crash_and_restart();
        }
        tiered.produce(20..50);
        tiered
            .run("topic configure t --set retention.ms=100 --set message.timestamp.after.max.ms=0")
            .unwrap();
        tiered.until("all records expire", || {
            [EARLIEST, EARLIEST_LOCAL].map(|time| tiered.offset(time)) == [Some(50); 2]
        });

        tiered.run("topic configure t --set retention.ms=-1").unwrap();
        tiered.produce(50..60);
        tiered.crash_and_restart();
        tiered.move_bucket("unmounted", "bucket");
        tiered.await_only_remote(60);
        tiered.assert_reads("--from-beginning", 50..60);
        tiered.run("cluster health").unwrap();
    }
}

#[test]
fn a_trim_needs_no_bucket_and_reaches_it_later() {
    let mut tiered = Tiered::start("tiered-trim-in-outage");
    tiered.produce(0..200);
    tiered.await_only_remote(200);
    let all = tiered.objects("/segments/");
    tiered.move_bucket("bucket", "unmounted");
    tiered.run("topic trim t --before 150").unwrap();
    tiered.crash_and_restart();
    tiered.until("the start is known without the bucket", || tiered.offset(EARLIEST) == Some(150));

    tiered.move_bucket("unmounted", "bucket");
    tiered.until("the trimmed segments are deleted", || tiered.objects("/segments/") < all);
    tiered.assert_reads("--from-beginning", 150..200);
}

#[test]
fn trimmed_records_stay_deleted_when_the_manifests_are_lost() {
    let mut tiered = Tiered::start("tiered-trim-and-rebuild");
    tiered.produce(0..200);
    tiered.await_only_remote(200);
    let all = tiered.objects("/segments/");
    tiered.run("topic trim t --before 77").unwrap();
    tiered.until("the trimmed segments are deleted", || tiered.objects("/segments/") < all);
    let manifests = tiered.partition().join("manifests");
    tiered.while_stopped(Signal::TERM, |_| std::fs::remove_dir_all(&manifests).unwrap());
    tiered.assert_reads("--from-beginning", 77..200);
    tiered.run("cluster health").unwrap();
}

#[test]
fn the_loss_of_the_oldest_or_all_objects_moves_no_log_start() {
    for loses_all in [false, true] {
        let mut tiered = Tiered::start("tiered-all-objects-lost");
        tiered.tier_later();
        tiered.produce(0..100);
        tiered.await_only_remote(100);
        let (partition, segments) = (
            tiered.partition(),
            super::ownership::sorted_entries(&tiered.partition().join("segments")),
        );
        tiered.while_stopped(Signal::TERM, |_| {
            std::fs::remove_dir_all(partition.join("manifests")).unwrap();
            segments
                .iter()
                .take(if loses_all { usize::MAX } else { 1 })
                .for_each(|path| std::fs::remove_file(path).unwrap());
        });
        tiered.until("health reports the gap", || {
            tiered.run("cluster health").is_err_and(|report| report.contains("offsets 0 to"))
        });
        assert_eq!(tiered.offset(EARLIEST), Some(0));
        assert!(
            tiered.run("consume t --from-beginning -e").unwrap_err().contains("is invalid or lost")
        );

        tiered.run("topic trim t --before 100").unwrap();
        tiered.until("the alert ends", || tiered.run("cluster health").is_ok());
    }
}

#[test]
fn a_leader_after_an_unclean_shutdown_serves_before_it_may_write_the_bucket() {
    let mut tiered = Tiered::start("tiered-page-cache");
    tiered.restart_with("log.durability=page-cache");
    tiered.produce(0..20);
    tiered.await_only_remote(20);
    let (settings, manifests) = (
        std::fs::read_to_string(tiered.site.path("server.properties")).unwrap(),
        tiered.partition().join("manifests"),
    );
    tiered.site.write(
        "server.properties",
        settings.replace("remote.log.manager.task.interval.ms=20\n", ""),
    );
    let mut before = Vec::new();
    tiered.while_stopped(Signal::KILL, |_| before = super::ownership::sorted_entries(&manifests));
    tiered.produce(20..30);
    tiered.assert_reads("--from-beginning", 0..30);
    assert_eq!(super::ownership::sorted_entries(&manifests), before, "it has waited for its claim");
}
