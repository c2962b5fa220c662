//! Brokers with an object store that is slow, full or rolled back, or that responds in unusual
//! ways.

use super::mock::{Call, Mock, Objects, Op, error, flipped, reply};
use super::{EARLIEST, EARLIEST_LOCAL, LAST_TIERED, Tiered};
use crate::process::{KLAMM, PLAIN, Site};
use axum::body::Body;
use hyper::Response;
use rustix::process::Signal;
use std::process::Command;
use std::time::Duration;

/// As Ceph does if the permission to list is limited to a prefix.
pub(super) fn deny_missing(call: &mut Call, objects: &mut Objects) -> Option<Response<Body>> {
    let source = call.header("x-amz-copy-source").and_then(|source| source.strip_prefix("bucket/"));
    let key = source.or((call.op == Op::Get).then_some(&call.key))?;
    (!objects.contains_key(key)).then(|| error(403, "AccessDenied"))
}

/// Leaves `records` of 1 KiB to upload at once, through a link of `rate` bytes per second. Returns
/// when they are committed.
fn upload_backlog(name: &str, settings: &str, records: usize, rate: u32) {
    let mock = Mock::start();
    let tiered = mock.tiered(name, settings);
    tiered
        .run("topic configure t --set remote.log.copy.disable=true --unset local.retention.bytes")
        .expect("it is valid");
    tiered
        .feed("produce t --batch-size 8192", &format!("{}\n", "x".repeat(1024)).repeat(records))
        .expect("it is acknowledged");
    mock.state().upload_rate = Some(rate);
    tiered.run("topic configure t --unset remote.log.copy.disable").expect("it is valid");
    tiered.until("the backlog is uploaded", || {
        tiered.offset(LAST_TIERED) == Some(records as i64 - 1)
    });
}

#[test]
fn an_upload_may_take_longer_than_the_30_s_of_other_requests() {
    // It takes 32 s.
    upload_backlog("tiered-slow-link", "remote.log.segment.bytes=16777216\n", 8 << 10, 256 << 10);
}

#[test]
fn a_broker_sends_less_at_once_after_a_timeout() {
    // One full segment takes 1.5 s.
    let settings = "remote.log.segment.bytes=131072\nremote.log.upload.buffer.bytes=131072\nrsm.\
                    config.timeout=1s\n";
    upload_backlog("tiered-timeouts", settings, 150, 80 << 10);
}

#[test]
fn retention_trimming_deleting_and_disabling_each_free_a_full_bucket() {
    let mock = Mock::start();
    let tiered = mock.node("tiered-quota", "");
    for topic in ["expired", "trimmed", "deleted", "disabled"] {
        tiered.run(&format!("topic create {topic} -P 1 -c remote.storage.enable=true")).unwrap();
        tiered.feed(&format!("produce {topic}"), "record\n").unwrap();
    }
    // Each partition has a claim, and then a commit.
    let is_uploaded = || mock.objects("/segments/") == 4 && mock.calls(Op::Put, "/manifests/") >= 8;
    tiered.until("the records are uploaded", is_uploaded);
    mock.inject(|call, _| (call.op == Op::Put).then(|| error(403, "QuotaExceeded")));

    for (line, left) in [
        ("topic configure expired --set retention.ms=1", 3),
        ("topic trim trimmed --before latest", 2),
        ("topic delete deleted", 1),
        (
            "topic configure disabled --set remote.storage.enable=false --set \
             remote.log.delete.on.disable=true",
            0,
        ),
    ] {
        // The trim does not end while the bucket is full.
        let _command = tiered
            .terminal
            .spawn(Command::new(KLAMM).args(line.split(' ')).args(["-b", &tiered.address]));
        tiered.until(&format!("`{line}` frees space"), || mock.objects("/segments/") == left);
    }
    mock.heal();
    tiered.feed("produce trimmed", "next\n").unwrap();
    tiered.until("uploads resume", || {
        mock.objects("/segments/") == 1 && tiered.run("cluster health").is_ok()
    });
}

/// Restarts the node after `change`, and checks that its log start stays at 0 while it lists the
/// bucket again and again.
fn assert_start_stays(tiered: &mut Tiered, mock: &Mock, change: impl FnOnce()) {
    tiered.while_stopped(Signal::TERM, |_| change());
    let listings = mock.calls(Op::List, "");
    tiered.until("the bucket is listed", || mock.calls(Op::List, "") > listings + 2);
    // A restarted node waits 3 s before it writes the bucket.
    for _ in 0..50 {
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(
            tiered.offset(EARLIEST).unwrap_or(0),
            0,
            "the log start has moved:\n{}",
            tiered.node.output()
        );
    }
}

#[test]
fn empty_listings_do_not_move_the_log_start() {
    let mock = Mock::start();
    let mut tiered = mock.tiered("tiered-empty-listing", "");
    tiered.produce(0..40);
    tiered.await_only_remote(40);
    for part in ["", "/manifests/", "/topics/"] {
        let fault = move |call: &mut Call, _: &mut Objects| {
            call.is(Op::List, part).then(|| reply(200, "<html></html>"))
        };
        assert_start_stays(&mut tiered, &mock, || mock.inject(fault));
        mock.heal();
        tiered.assert_reads("--from-beginning", 0..40);
    }
}

/// Tiers a topic that has records, and then rolls back the objects whose key contains `part`.
fn put_back_first_upload(name: &str, part: &str) {
    let mock = Mock::start();
    let mut tiered = mock.node(name, "remote.log.upload.buffer.bytes=2048\n");
    tiered.run("topic create t -P 1").expect("it is new");
    tiered.produce(0..400);
    // The backup ends with the first commit, which has only some of the topic's records.
    let (sender, backups) = std::sync::mpsc::channel();
    mock.inject(move |call, objects| {
        // A manifest without segments is shorter.
        let is_commit = call.is(Op::List, "/manifests/")
            && objects.iter().any(|(key, it)| key.contains("/manifests/") && it.len() > 100);
        is_commit.then(|| sender.send(objects.clone())).and(None)
    });
    tiered
        .run("topic configure t --set remote.storage.enable=true --set local.retention.bytes=0")
        .expect("it can be tiered");
    tiered.await_only_remote(400);
    let backup = backups.try_recv().expect("there was a commit");
    let saved = Vec::from_iter(backup.keys().filter(|key| key.contains("/segments/")).cloned());
    // The backup is then some generations old.
    std::thread::sleep(Duration::from_secs(4));
    assert_start_stays(&mut tiered, &mock, || {
        let objects = &mut mock.state().objects;
        objects.retain(|key, _| !key.contains(part));
        objects.extend(backup.into_iter().filter(|(key, _)| key.contains(part)));
    });
    assert!(
        saved.iter().all(|key| mock.objects(key) == 1),
        "{saved:?} are not all in {:?}",
        mock.keys("/segments/")
    );
}

#[test]
fn a_bucket_from_a_backup_loses_no_segment() {
    put_back_first_upload("tiered-bucket-backup", "");
}

#[test]
fn a_topic_folder_from_a_backup_loses_no_segment() {
    put_back_first_upload("tiered-folder-backup", "/topics/");
}

#[test]
fn a_segment_that_arrives_corrupt_is_uploaded_again() {
    let (mock, mut is_first) = (Mock::start(), true);
    let tiered = mock.tiered("tiered-corrupt-upload", "remote.log.orphan.check.interval.ms=200\n");
    mock.inject(move |call, _| {
        if call.is(Op::Put, "/segments/") && std::mem::take(&mut is_first) {
            call.body = flipped(&call.body);
        }
        None
    });
    tiered.produce(0..40);
    tiered.await_only_remote(40);
    let corrupt =
        mock.state().calls.iter().find(|call| call.is(Op::Put, "/segments/")).unwrap().key.clone();
    tiered.until("the corrupt segment is replaced", || mock.objects(&corrupt) == 0);
    tiered.assert_reads("--from-beginning", 0..40);
}

#[test]
fn failed_downloads_back_off() {
    let mock = Mock::start();
    let tiered = mock.tiered("tiered-read-backoff", "");
    tiered.produce(0..1);
    tiered.await_only_remote(1);
    mock.inject(|call, _| call.is(Op::Get, "/segments/").then(|| error(400, "InvalidRequest")));
    let before = mock.calls(Op::Get, "/segments/");
    let consume = ["consume", "t", "--from-beginning", "-n", "1", "-b", &tiered.address];
    let mut consumer = tiered.terminal.spawn(Command::new(KLAMM).args(consume));
    tiered.until("a download fails", || mock.calls(Op::Get, "/segments/") > before);
    let [early, late] = [4, 3].map(|seconds| {
        std::thread::sleep(Duration::from_secs(seconds));
        mock.calls(Op::Get, "/segments/")
    });
    assert!(late - early <= 5, "{} downloads in 3 s", late - early);
    mock.heal();
    assert!(consumer.wait().success(), "{}", consumer.output());
}

#[test]
fn a_403_for_a_missing_segment_counts_as_its_loss_but_no_other_403_does() {
    let mock = Mock::start();
    let tiered = mock.tiered("tiered-denied", "");
    tiered.run("topic configure t --set local.retention.bytes=1000000").unwrap();
    tiered.produce(0..100);
    tiered.until("the records are uploaded", || tiered.offset(LAST_TIERED) == Some(99));
    let segments = mock.keys("/segments/");
    mock.inject(|call, _| call.is(Op::Get, "/segments/").then(|| error(403, "AccessDenied")));
    tiered.run("topic configure t --set local.retention.bytes=0").unwrap();
    tiered.until("the segments are checked", || {
        mock.calls(Op::Get, "/segments/") > 5 || tiered.offset(EARLIEST_LOCAL) > Some(0)
    });
    assert_eq!(
        (tiered.offset(EARLIEST_LOCAL), mock.keys("/segments/")),
        (Some(0), segments.clone())
    );

    mock.state().objects.remove(&segments[1]);
    mock.inject(deny_missing);
    tiered.await_only_remote(100);
    tiered.assert_reads("--from-beginning", 0..100);
}

#[test]
fn credentials_in_the_file_are_never_mixed_with_those_in_the_environment() {
    let s3 = "remote.log.storage.url=s3://bucket\nrsm.config.endpoint=URL";
    let s3_keys = format!(
        "{s3}\nrsm.config.access.key.id=SECRET-file\nrsm.config.secret.access.key=SECRET-file-key"
    );
    let azure = "remote.log.storage.url=az://bucket\nrsm.config.endpoint=URL\nrsm.config.account.\
                 name=account";
    let google = "remote.log.storage.url=gs://bucket\nrsm.config.base.url=URL";
    let account = r#"{"private_key":"SECRET-file","private_key_id":"","client_email":"","disable_oauth":true}"#;
    let variables = [
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AZURE_STORAGE_TOKEN",
        "GOOGLE_BEARER_TOKEN",
    ];
    for (settings, sent) in [
        (s3.to_owned(), &["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"][..]),
        (s3_keys.clone(), &["file"]),
        (format!("{s3_keys}\nrsm.config.session.token=SECRET-token"), &["file", "token"]),
        (
            format!(
                "{s3}\nrsm.config.web.identity.token.file=missing\nrsm.config.role.arn=role\nrsm.\
                 config.endpoint.url.sts=URL"
            ),
            &[],
        ),
        (azure.to_owned(), &["AZURE_STORAGE_TOKEN"]),
        (format!("{azure}\nrsm.config.sas.token=sig=SECRET-file"), &["file"]),
        (google.to_owned(), &["GOOGLE_BEARER_TOKEN"]),
        (format!("{google}\nrsm.config.service.account.key={account}"), &[]),
    ] {
        let mock = Mock::start();
        mock.inject(|call, _| {
            Some(reply(
                403,
                format!("<Error><Code>InvalidToken</Code><Message>{call:?}</Message></Error>"),
            ))
        });
        let site = Site::new(
            "tiered-credentials",
            format!("{PLAIN}{}\n", settings.replace("URL", &mock.endpoint)),
        );
        site.format().unwrap();
        let environment = variables.map(|name| (name, format!("SECRET-{name}")));
        let mut node = site
            .spawn(site.command("serve").env_clear().env("RUST_LOG", "debug").envs(environment));
        node.line_after("cannot use the bucket");
        let requests = format!("{:?}", mock.state().calls);
        let found = variables
            .into_iter()
            .chain(["file", "token"])
            .filter(|name| requests.contains(&format!("SECRET-{name}")));
        assert_eq!(Vec::from_iter(found), sent, "{settings}");
        assert!(!node.output().contains("SECRET"), "{}", node.output());
    }
}

#[test]
fn a_generation_that_reaches_another_bucket_does_not_identify_it() {
    let mock = Mock::start();
    let tiered = mock.tiered("tiered-swap-before-generation", "");
    tiered.produce(0..20);
    tiered.await_only_remote(20);
    let (sender, right) = std::sync::mpsc::channel();
    let mut sender = Some(sender);
    mock.inject(move |call, objects| {
        sender
            .take_if(|_| call.is(Op::Put, "/generation-"))
            .map(|it| it.send(std::mem::take(objects)))
            .and(None)
    });
    let right = right.recv().unwrap();
    tiered.produce(20..40);
    tiered.until("health reports it", || {
        tiered.run("cluster health").is_err_and(|report| report.contains("is missing or outdated"))
    });
    assert_eq!(mock.objects("/segments/"), 0);

    mock.state().objects = right;
    tiered.await_only_remote(40);
    tiered.assert_reads("--from-beginning", 0..40);
}

#[test]
fn a_store_that_corrupts_every_upload_fails_the_health_check_and_costs_no_record() {
    let mock = Mock::start();
    let tiered = mock.tiered("tiered-corrupting", "");
    mock.inject(|call, _| {
        if call.is(Op::Put, "/segments/") {
            call.body = flipped(&call.body);
        }
        None
    });
    tiered.produce(0..10);
    let reports_it = || {
        tiered.run("cluster health").is_err_and(|report| report.contains("t-0: cannot read back"))
    };
    tiered.until("the health check reports the partition", reports_it);
    assert_eq!(tiered.offset(EARLIEST_LOCAL), Some(0));

    mock.heal();
    tiered.await_only_remote(10);
    tiered.assert_reads("--from-beginning", 0..10);
    tiered.until("the cluster is healthy", || tiered.run("cluster health").is_ok());
}
