//! Manifests that are corrupt or lost, and what a bucket costs or blocks while nothing is uploaded.

use super::Tiered;
use super::ownership::sorted_entries;
use rustix::process::Signal;
use std::path::Path;

fn flip(path: &Path) {
    let mut content = std::fs::read(path).expect("it is listed");
    content[20] ^= 1;
    std::fs::write(path, content).expect("it is listed");
}

fn remove(path: &Path) {
    std::fs::remove_file(path).expect("it is listed");
}

impl Tiered {
    pub(super) fn restart_with(&mut self, property: &str) {
        let settings = std::fs::read_to_string(self.site.path("server.properties"))
            .expect("the test has written it");
        self.site.write("server.properties", format!("{settings}{property}\n"));
        self.while_stopped(Signal::TERM, |_| {});
    }
}

#[test]
fn a_corrupt_or_lost_manifest_is_rebuilt_from_the_segments() {
    let mut tiered = Tiered::start("tiered-rebuild");
    tiered.restart_with("remote.log.orphan.check.interval.ms=50");
    let (mut end, damages): (i64, [fn(&Path); 2]) = (0, [flip, remove]);
    for (damage, is_base) in
        damages.into_iter().flat_map(|damage| [(damage, false), (damage, true)])
    {
        let mut has_base = false;
        while !has_base {
            tiered.produce(end..end + 100);
            end += 100;
            tiered.await_only_remote(end);
            let manifests = tiered.partition().join("manifests");
            tiered.while_stopped(Signal::TERM, |_| {
                let all = sorted_entries(&manifests);
                has_base = all.len() == 2 && end > 300;
                all.get(usize::from(!is_base))
                    .filter(|_| has_base)
                    .into_iter()
                    .for_each(|path| damage(path));
            });
        }
        tiered.assert_reads("--from-beginning", 0..end);
    }
    tiered.produce(end..end + 10);
    tiered.await_only_remote(end + 10);

    let manifests = tiered.partition().join("manifests");
    tiered.while_stopped(Signal::TERM, |_| std::fs::remove_dir_all(&manifests).unwrap());
    tiered.assert_reads("--from-beginning", 0..end + 10);
    tiered.produce(end + 10..end + 20);
    tiered.await_only_remote(end + 20);
    assert!(tiered.node.output().contains("rebuilt the manifest from its segments"));
    tiered.crash_and_restart();
    tiered.assert_reads("--from-beginning", 0..end + 20);
    tiered.run("cluster health").unwrap();
}

#[test]
fn an_idle_partition_stops_writing_to_the_bucket() {
    let mut tiered = Tiered::start("tiered-idle");
    tiered.restart_with("remote.log.orphan.check.interval.ms=20");
    tiered.produce(0..20);
    tiered.await_only_remote(20);
    let manifests = || sorted_entries(&tiered.partition().join("manifests"));
    let is_quiet = || {
        let before = manifests();
        // Each catalog is one interval later.
        let catalog = || sorted_entries(&tiered.folder().join("catalog"));
        for _ in 0..3 {
            let last = catalog();
            tiered.until("the catalog is written again", || catalog() != last);
        }
        manifests() == before
    };
    assert!((0..3).any(|_| is_quiet()));
}

#[test]
fn a_lost_segment_is_an_error_until_it_is_put_back() {
    let tiered = Tiered::start("tiered-lost-segment");
    tiered.produce(0..100);
    tiered.await_only_remote(100);
    let segment = sorted_entries(&tiered.partition().join("segments")).remove(1);
    std::fs::rename(&segment, tiered.site.path("segment")).unwrap();
    assert!(
        tiered.run("consume t --from-beginning -e").unwrap_err().contains("is invalid or lost")
    );
    tiered.until("health reports it", || {
        tiered
            .run("cluster health")
            .is_err_and(|report| report.contains("nor intact in the bucket"))
    });

    std::fs::rename(tiered.site.path("segment"), &segment).unwrap();
    tiered.until("the alert ends", || tiered.run("cluster health").is_ok());
    tiered.assert_reads("--from-beginning", 0..100);
}
