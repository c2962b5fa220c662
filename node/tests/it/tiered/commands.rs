//! `klamm topic describe`, `configure` and `trim` on tiered topics.

use super::{EARLIEST, LAST_TIERED, Tiered};
use crate::commands::parse;
use serde_json::{Value, json};

const DISABLE: &str = "topic configure t --set remote.storage.enable=false";

/// Offsets 0 to 50 are only in the bucket, 50 to 70 in both tiers, and 70 to 80 only local.
fn in_both_tiers(name: &str) -> Tiered {
    let tiered = Tiered::start(name);
    tiered.produce(0..50);
    tiered.await_only_remote(50);
    tiered.run("topic configure t --unset local.retention.bytes").expect("it is valid");
    tiered.produce(50..70);
    tiered.until("the records are uploaded", || tiered.offset(LAST_TIERED) == Some(69));
    tiered.run("topic configure t --set remote.log.copy.disable=true").expect("it is valid");
    tiered.produce(70..80);
    tiered
}

fn partitions(tiered: &Tiered, topic: &str) -> Vec<Value> {
    parse(tiered.run(&format!("topic describe {topic} --json")))[0]["partitions"]
        .as_array()
        .expect("a list")
        .clone()
}

#[test]
fn describe_shows_both_tiers_of_tiered_topics_only() {
    let tiered = in_both_tiers("tiered-describe");
    let partition = &partitions(&tiered, "t")[0];
    assert_eq!(
        ["start", "local_start", "uploaded_to", "end"].map(|key| partition[key].clone()),
        [0, 50, 70, 80].map(|it| json!(it))
    );
    assert_eq!(partition["remote_bytes"], tiered.metric("klamm_remote_size_bytes"));
    assert!(partition["bytes"].as_u64() > Some(0));
    assert!(
        tiered
            .run("topic describe t")
            .unwrap()
            .contains("BYTES  LOCAL START  UPLOADED TO  REMOTE BYTES\n")
    );

    tiered.run("topic create plain -P 1").unwrap();
    assert_eq!(partitions(&tiered, "plain")[0].as_object().unwrap().len(), 7);
    assert!(tiered.run("topic describe plain").unwrap().contains("END  BYTES\n"));
}

#[test]
fn disabling_counts_what_only_the_bucket_has_and_a_stored_setting_is_no_consent() {
    let tiered = in_both_tiers("tiered-consent");
    tiered.run("topic configure t --set remote.log.delete.on.disable=true").unwrap();
    let loss = "only in the bucket: up to 50 record(s)";
    assert!(tiered.run(&format!("{DISABLE} --dry-run")).unwrap().contains(loss));
    for line in [DISABLE, "topic configure t --unset remote.storage.enable"] {
        let refusal = tiered.run(line).unwrap_err();
        assert!(refusal.contains(loss) && refusal.contains("--yes"), "{refusal}");
    }
    tiered.assert_reads("--from-beginning", 0..80);
    tiered.run(&format!("{DISABLE} --yes")).unwrap();
    tiered.assert_reads("--from-beginning", 50..80);

    // Now the disk has all records.
    tiered.run("topic configure t --set remote.storage.enable=true").unwrap();
    tiered.until("the leader has its manifest", || tiered.offset(EARLIEST) == Some(50));
    assert!(tiered.run(DISABLE).unwrap().contains("up to 0 record(s)"));
}

#[test]
fn disabling_counts_the_records_of_a_restored_topic() {
    let old = in_both_tiers("tiered-consent-old");
    let mut new = Tiered::start("tiered-consent-new");
    let settings = std::fs::read_to_string(old.site.path("server.properties")).unwrap();
    new.while_stopped(rustix::process::Signal::KILL, |site| {
        site.write("server.properties", settings);
        std::fs::remove_dir_all(site.path("data")).unwrap();
        site.format().unwrap();
    });
    let restore = format!(
        "restore {} -c local.retention.bytes=-2 -c remote.log.delete.on.disable=true",
        new.site.path("server.properties").display()
    );
    new.until("the topic is restored", || new.run(&restore).is_ok());
    new.until("it is served", || new.offset(EARLIEST) == Some(0));
    let refusal = new.run(DISABLE).unwrap_err();
    assert!(refusal.contains("only in the bucket: up to 70 record(s)"), "{refusal}");
}

#[test]
fn one_request_trims_many_partitions_and_their_starts_are_checkpointed() {
    let tiered = Tiered::start("tiered-trim-many");
    tiered.run("topic grow t -P 40").unwrap();
    let record = |n| format!("{}\n", json!({ "value": "v", "partition": n % 40 }));
    tiered.feed("produce t -f json", &(0..80).map(record).collect::<String>()).unwrap();
    tiered.run("topic configure t --unset local.retention.bytes").unwrap();
    tiered.until("all is uploaded", || {
        partitions(&tiered, "t").iter().all(|it| it["uploaded_to"] == 2)
    });
    assert_eq!(
        tiered.run("topic trim t --before latest").unwrap().matches("moved from 0 to 2").count(),
        40
    );
    assert_eq!(tiered.metric("klamm_request_seconds_count{request=\"DeleteRecords\"}"), 1);
    let checkpoint =
        std::fs::read_to_string(tiered.site.path("data/log-start-offset-checkpoint")).unwrap();
    assert!((0..40).all(|index| checkpoint.contains(&format!("\nt {index} 2\n"))), "{checkpoint}");
}
