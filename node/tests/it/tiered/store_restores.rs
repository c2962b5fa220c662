//! `klamm restore` from an object store that has lost or corrupted an object, or does not finish a
//! copy.

use super::mock::{Mock, Op, flipped, reply};
use super::stores::deny_missing;
use super::{EARLIEST, Tiered};
use bytes::Bytes;
use std::time::Duration;

/// Leaves the bucket of a lost cluster, with 100 records of `t` and the group `readers` at
/// offset 7. Returns a new cluster.
fn lose_cluster(mock: &Mock, name: &str) -> Tiered {
    let old = mock.tiered(&format!("{name}-old"), "");
    old.produce(0..100);
    old.await_only_remote(100);
    old.run("group reset readers t --to 7").expect("the group has no members");
    let has_group = |content: &Bytes| String::from_utf8_lossy(content).contains("readers");
    old.until("the offset is uploaded", || {
        mock.state().objects.values().any(has_group) && mock.catalogs("local.retention.bytes")
    });
    // Until all copies of the catalog and the offsets are written.
    let writes =
        || ["/catalog/", "/groups/"].map(|part| [Op::Put, Op::List].map(|op| mock.calls(op, part)));
    old.until("the uploads end", || {
        let before = writes();
        std::thread::sleep(Duration::from_millis(500));
        writes() == before
    });
    drop(old);
    mock.node(&format!("{name}-new"), "")
}

fn restore(new: &Tiered, options: &str) -> Result<String, String> {
    new.run(&format!("restore {}{options}", new.site.path("server.properties").display()))
}

#[test]
fn a_pending_copy_on_azure_fails_the_restore_until_it_has_finished() {
    let mock = Mock::start();
    let new = lose_cluster(&mock, "tiered-pending");
    // The brokers use the store as S3. Their folder shows that it is the same bucket.
    new.run("topic create newcomer -P 1 -c remote.storage.enable=true").unwrap();
    new.until("the cluster has its folder", || mock.catalogs("newcomer"));
    let options = format!(
        "-o rsm.config.endpoint={} -o rsm.config.account.name=account -o \
         rsm.config.sas.token=sig=dummy",
        mock.endpoint
    );
    let line = format!("restore --url az://bucket {options}");
    mock.inject(|call, objects| {
        (call.op == Op::Copy).then(|| {
            objects.insert(call.key.clone(), Bytes::new());
            let mut response = reply(202, "");
            response.headers_mut().insert("x-ms-copy-status", "pending".parse().unwrap());
            response
        })
    });
    // The second run finds the names of the copies.
    for _ in 0..2 {
        let refusal = new.run(&line).unwrap_err();
        assert!(refusal.contains("is incomplete"), "{refusal}");
    }
    mock.heal();
    new.run(&line).unwrap();
    new.assert_reads("--from-beginning", 0..100);
}

#[test]
fn a_403_for_a_missing_segment_costs_only_that_segment() {
    for options in ["", " --skip-verify"] {
        let mock = Mock::start();
        let new = lose_cluster(&mock, "tiered-restore-denied");
        let lost = mock.keys("/segments/").remove(1);
        mock.state().objects.remove(&lost);
        mock.inject(deny_missing);
        let report = restore(&new, options).unwrap_err();
        assert!(
            report.contains("are not restored")
                && report.contains(&lost)
                && !report.contains("credentials"),
            "{report}"
        );
        assert_eq!(new.offset(EARLIEST), Some(0));
        new.assert_reads("--from 99", 99..100);
    }
}

#[test]
fn one_flipped_bit_in_a_group_file_the_catalog_or_a_manifest_costs_nothing() {
    let mock = Mock::start();
    let new = lose_cluster(&mock, "tiered-restore-bits");
    let mut failures = Vec::new();
    let intact = mock.state().objects.clone();
    let keys = ["/groups/", "/catalog/", "/manifests/"]
        .map(|part| mock.keys(part).pop().unwrap().trim_end_matches("-2").to_owned());
    for key in &keys {
        mock.state().objects.insert(key.clone(), flipped(&intact[key]));
        failures.extend(restore(&new, " --dry-run").err());
        mock.state().objects.insert(key.clone(), intact[key].clone());
    }
    assert!(failures.is_empty(), "{failures:#?}");

    mock.state().objects.extend(keys.map(|key| (key.clone(), flipped(&intact[&key]))));
    restore(&new, "").unwrap();
    new.assert_reads("--from-beginning", 0..100);
    assert_eq!(new.run("consume t -g readers -n 1 -f %o").unwrap(), "7\n");
}
