//! Retention counts from the append of a record also after a restart.

use crate::process::{PLAIN, Site};
use crate::security::klamm;
use rustix::process::Signal;
use std::fs::{self, File};
use std::time::Duration;

/// Makes the files of a log whose names end with `suffix` two hours older.
fn age_files(site: &Site, topic: &str, suffix: &str) {
    for entry in fs::read_dir(site.path(&format!("data/{topic}-0"))).expect("the log exists") {
        let path = entry.expect("a readable folder").path();
        if path.to_string_lossy().ends_with(suffix) {
            let file = File::open(&path).expect("a readable file");
            let modified = file.metadata().and_then(|it| it.modified()).expect("a file has a time");
            file.set_modified(modified - Duration::from_secs(7_200))
                .expect("it is this user's file");
        }
    }
}

#[test]
fn records_with_old_timestamps_expire_by_their_append_across_a_restart() {
    let site =
        Site::new("append-retention", format!("{PLAIN}log.retention.check.interval.ms=100\n"));
    site.format().unwrap();
    let mut node = site.serve();
    let address = node.address();
    for topic in ["fresh", "misdated", "old"] {
        klamm(&site, &format!("topic create {topic} -c retention.ms=3600000 -b {address}"), "")
            .unwrap();
        klamm(
            &site,
            &format!("produce {topic} -f json -b {address}"),
            "{\"value\":\"v\",\"timestamp\":1600000000000}\n",
        )
        .unwrap();
    }
    node.signal(Signal::TERM);
    node.wait();
    age_files(&site, "old", "");
    // As by a clock that was behind for a while.
    age_files(&site, "misdated", ".log");

    let mut node = site.serve();
    let address = node.address();
    assert_eq!(
        node.line_after("old-0: deleting the segments from offset 0 to 1: "),
        "retention.ms (3600000) exceeded"
    );
    for topic in ["fresh", "misdated"] {
        assert_eq!(
            klamm(&site, &format!("consume {topic} --from-beginning -e -b {address}"), ""),
            Ok("v\n".to_owned()),
            "{topic}"
        );
    }
}
