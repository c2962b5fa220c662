//! `klamm restore` between single-node clusters that share a folder as their bucket.

use crate::process::{KLAMM, PLAIN, Process, Site};
use klamm_log::remote::{Inspection, RemoteFault, RemoteOp, RemoteOutcome, RemoteReply};
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_server::remote::Bucket;
use klamm_server::remote::restore::{self, Options};
use klamm_sys::clock::Clock;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const FAST: &str = "\
offsets.topic.num.partitions=2
transaction.state.log.num.partitions=1
group.initial.rebalance.delay.ms=0
remote.log.upload.interval.ms=20
remote.log.manager.task.retry.backoff.ms=20
remote.log.manager.task.interval.ms=500
remote.log.segment.bytes=256
";

struct Cluster {
    node: Process,
    address: String,
    commands: Site,
    _site: Site,
}

impl Cluster {
    fn start(name: &str, bucket: Option<&Site>, extra: &str) -> Self {
        let url = bucket
            .map(|bucket| format!("remote.log.storage.url={}\n", url(bucket)))
            .unwrap_or_default();
        let properties = format!("{PLAIN}{FAST}{url}{extra}");
        let (site, commands) =
            (Site::new(name, &properties), Site::new(&format!("{name}-commands"), &properties));
        site.format().expect("an empty folder");
        let mut node = site.serve();
        Self { address: node.address(), node, commands, _site: site }
    }

    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = Command::new(KLAMM);
        command.args(words.next()).args(["-b", &self.address]).args(words);
        command
    }

    fn run(&self, line: &str) -> Result<String, String> {
        self.commands.run(&mut self.command(line))
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.run(line).expect("the command succeeds")
    }

    #[track_caller]
    fn assert_fails(&self, line: &str, expected: &str) {
        let outcome = self.run(line);
        assert!(outcome.as_ref().is_err_and(|output| output.contains(expected)), "{outcome:?}");
    }

    fn produce(&self, options: &str, input: &str) {
        self.commands.write("input", input);
        let input = std::fs::File::open(self.commands.path("input")).expect("just written");
        self.commands
            .run(self.command(&format!("produce words -p 0{options}")).stdin(input))
            .expect("the topic exists");
    }

    fn consume(&self, options: &str) -> String {
        self.ok(&format!("consume words --from-beginning -e -f %o:%v{options}"))
    }

    /// Waits until a restore into this cluster would have so many groups, and end `words-0` at
    /// `end`.
    fn await_upload(&self, options: &str, end: i64, groups: usize) -> Value {
        eventually(|| {
            let output =
                self.run(&format!("restore server.properties --dry-run --json -R 1{options}"))?;
            let plan: Value = serde_json::from_str(
                output.lines().find(|line| line.starts_with('{')).unwrap_or_default(),
            )
            .expect("JSON");
            if plan["partitions"][0]["end"] == end && plan["groups"] == groups {
                Ok(plan)
            } else {
                Err(output)
            }
        })
    }
}

fn url(bucket: &Site) -> String {
    format!("file://{}", bucket.path("").display())
}

#[track_caller]
fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    (0..1000)
        .find_map(|_| attempt().inspect_err(|_| std::thread::sleep(Duration::from_millis(20))).ok())
        .unwrap_or_else(|| attempt().expect("in time"))
}

/// All files below a folder.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths =
        std::fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("an entry").path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                [(path.clone(), std::fs::read(path).expect("a file"))].into()
            }
        })
        .collect()
}

fn source_of(plan: &Value) -> &str {
    plan["source"].as_str().expect("a folder")
}

/// Has `words-0` hold `a b <commit> aborted <abort> c`, and the group `readers` stop after `a`.
fn fill(old: &Cluster) {
    old.ok("topic create words -P 2 -c remote.storage.enable=true -c max.message.bytes=12345 -c \
            leader.replication.throttled.replicas=0:3");
    old.ok("topic create table -P 3 -c cleanup.policy=compact");
    old.produce(" --transactional-id t", "a\nb\n");
    let ((output, mut input), background) =
        (std::io::pipe().expect("a pipe"), Site::new("restore-producer", ""));
    let mut producer =
        background.spawn(old.command("produce words -p 0 --transactional-id t").stdin(output));
    input.write_all(b"aborted\n").expect("the producer is running");
    eventually(|| {
        Some(old.consume(" --read-uncommitted"))
            .filter(|it| it.ends_with("aborted\n"))
            .ok_or_else(|| producer.output())
    });
    producer.signal(Signal::INT);
    producer.wait();
    eventually(|| {
        Some(old.ok("topic trim words:0 --before latest --dry-run"))
            .filter(|it| it.contains("to 5"))
            .ok_or_else(String::new)
    });
    old.produce("", "c\n");
    old.ok("group reset readers words:0 --to 1");
}

#[test]
fn configs_that_no_longer_fit_the_defaults_block_neither_a_change_nor_a_restore() {
    let (bucket, lag) =
        (Site::new("restore-configs-bucket", ""), "log.cleaner.max.compaction.lag.ms=1000\n");
    let (old, new) = (
        Cluster::start("restore-configs-old", Some(&bucket), ""),
        Cluster::start("restore-configs-new", Some(&bucket), lag),
    );
    old.ok("topic create words -c remote.storage.enable=true -c local.retention.ms=3600000");
    old.ok("topic create table -c cleanup.policy=compact -c min.compaction.lag.ms=5000");
    old.ok("cluster config --set log.retention.ms=1800000");
    old.ok("topic configure words --set max.message.bytes=12345");
    old.assert_fails(
        "topic configure words --set local.retention.ms=3600001",
        "must not exceed retention.ms",
    );
    old.produce("", "a\n");
    new.await_upload("", 1, 0);
    let has_change = |file: &Vec<u8>| file.windows(5).any(|bytes| bytes == b"12345");
    eventually(|| {
        files(&bucket.path(""))
            .values()
            .any(has_change)
            .then_some(())
            .ok_or_else(|| "the catalog is old".to_owned())
    });
    drop(old);
    new.ok("restore server.properties");
    assert_eq!(new.consume(""), "0:a\n");
}

#[test]
fn a_restored_share_group_skips_no_job() {
    let (bucket, extra) =
        (Site::new("restore-share-bucket", ""), "share.coordinator.state.topic.num.partitions=1\n");
    let old = Cluster::start("restore-share-old", Some(&bucket), extra);
    let new = Cluster::start("restore-share-new", Some(&bucket), extra);
    old.ok("topic create words -c remote.storage.enable=true");
    old.ok("group config workers --set share.auto.offset.reset=earliest");
    old.produce("", "a\nb\nc\n");
    assert_eq!(old.ok("consume words -g workers --protocol share -n 1"), "a\n");
    new.await_upload("", 3, 1);
    drop(old);
    assert!(
        new.ok("restore server.properties")
            .contains("share group `workers` starts at the earliest")
    );
    assert_eq!(new.ok("consume words -g workers --protocol share -n 3"), "a\nb\nc\n");
}

#[test]
fn a_lost_cluster_is_restored_and_then_once_more() {
    let bucket = Site::new("restore-bucket", "");
    let old = Cluster::start("restore-old", Some(&bucket), "log.retention.ms=777777777\n");
    let new = Cluster::start("restore-new", Some(&bucket), "");
    fill(&old);
    let plan = new.await_upload("", 6, 1);
    drop(old);
    let (source, all) = (bucket.path(source_of(&plan)), files(&bucket.path("")));
    let original = files(&source);

    assert!(new.ok("restore server.properties --dry-run").contains("would restore 2 topic(s)"));
    assert!(
        !new.ok("topic list").contains("words") && files(&bucket.path("")) == all,
        "a dry run changes nothing"
    );

    let report: Value = serde_json::from_str(&new.ok("restore server.properties --json")).unwrap();
    assert_eq!(report["partitions"][0], plan["partitions"][0]);
    assert_eq!(
        (&report["partitions"][1]["end"], &report["empty_topics"]),
        (&json!(0), &json!(["table"]))
    );

    assert_eq!(new.consume(" --read-uncommitted"), "0:a\n1:b\n3:aborted\n5:c\n");
    assert_eq!(new.consume(" --read-committed"), "0:a\n1:b\n5:c\n");
    assert_eq!(new.ok("consume words -g readers -n 1 -f %o:%v"), "1:b\n");
    let (words, table) = (new.ok("topic describe words"), new.ok("topic describe table"));
    assert!(
        words.contains("12345") && words.contains("777777777") && !words.contains("throttled"),
        "{words}"
    );
    assert!(table.contains("compact"), "{table}");

    // The new cluster issues the producer id of the aborted transaction again.
    new.produce(" --transactional-id t", "d\n");
    assert!(
        new.ok("restore server.properties").contains("the offsets of 0 group(s)"),
        "a complete restore is not repeated"
    );
    assert_eq!(files(&source), original);

    let third = Cluster::start("restore-third", Some(&bucket), "");
    let listing = third.run("restore server.properties").unwrap_err();
    assert!(
        listing.contains("several clusters")
            && listing.contains(&format!("restored from {}", source_of(&plan)))
            && listing.contains(plan["cluster_id"].as_str().unwrap()),
        "{listing}"
    );
    let second = listing
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().nth(1))
        .find(|it| *it != source_of(&plan))
        .unwrap();
    new.assert_fails(
        &format!("restore server.properties --from {second}"),
        "the running cluster itself",
    );
    third.await_upload(&format!(" --from {second}"), 8, 1);
    drop(new);
    std::fs::remove_dir_all(source).unwrap();
    third.ok(&format!("restore --url {} --topic words", url(&bucket)));
    assert_eq!(third.consume(" --read-committed"), "0:a\n1:b\n5:c\n6:d\n");
    assert!(!third.ok("topic list").contains("table"));
}

#[test]
fn a_restore_that_differs_from_its_source_fails_until_that_is_accepted() {
    let bucket = Site::new("restore-again-bucket", "");
    let [old, new, third] = ["old", "new", "third"]
        .map(|name| Cluster::start(&format!("restore-again-{name}"), Some(&bucket), ""));
    old.ok("topic create words -c remote.storage.enable=true");
    old.produce("", "a\n");
    let plan = new.await_upload("", 1, 0);
    let from = format!(" --from {}", source_of(&plan));
    new.ok("restore server.properties");
    old.produce("", "b\n");
    third.await_upload(&from, 2, 0);
    drop(old);
    for options in ["", " --dry-run"] {
        new.assert_fails(
            &format!("restore server.properties{options}"),
            "ended at offset 1, but the source now ends at 2",
        );
    }
    new.ok("restore server.properties --accept-incomplete");

    let source = files(&bucket.path(source_of(&plan)));
    source
        .keys()
        .filter(|path| is_in(path, "manifests") || is_in(path, "segments"))
        .for_each(|path| std::fs::remove_file(path).unwrap());
    third.assert_fails(
        &format!("restore server.properties --dry-run{from}"),
        "words-0: the source has no object of it",
    );
}

fn is_in(path: &Path, folder: &str) -> bool {
    path.parent().is_some_and(|dir| dir.ends_with(folder))
}

fn flipped(content: &[u8]) -> Vec<u8> {
    let mut content = content.to_vec();
    content[30] ^= 1;
    content
}

#[test]
fn no_object_but_a_segment_is_essential_and_a_lost_one_is_named() {
    let bucket = Site::new("restore-damage-bucket", "");
    let [old, new] = ["old", "new"]
        .map(|name| Cluster::start(&format!("restore-damage-{name}"), Some(&bucket), ""));
    old.ok("topic create words -c remote.storage.enable=true");
    for (record, end) in ["a\n", "b\n", "c\n"].into_iter().zip(1..) {
        old.produce("", record);
        new.await_upload("", end, 0);
    }
    old.ok("group reset readers words --to 1");
    let plan = new.await_upload("", 3, 1);
    // A kill could leave a file without its second copy.
    let is_doubled = |all: &BTreeMap<PathBuf, Vec<u8>>| {
        let mut documents = all
            .keys()
            .filter(|path| is_in(path, "catalog") || path.to_string_lossy().contains("/groups/"));
        documents.all(|path| {
            path.to_string_lossy().ends_with("-2")
                || all.contains_key(Path::new(&format!("{}-2", path.display())))
        })
    };
    let source = eventually(|| {
        old.node.signal(Signal::STOP);
        std::thread::sleep(Duration::from_millis(20));
        let all = Some(files(&bucket.path(source_of(&plan)))).filter(is_doubled);
        all.ok_or_else(String::new).inspect_err(|_| old.node.signal(Signal::CONT))
    });
    drop(old);

    for (path, content) in
        source.iter().filter(|(path, content)| content.len() > 30 && !is_in(path, "segments"))
    {
        for is_removed in [false, true] {
            if is_removed {
                std::fs::remove_file(path)
            } else {
                std::fs::write(path, flipped(content))
            }
            .unwrap();
            assert_eq!(
                new.await_upload("", 3, 1)["partitions"],
                plan["partitions"],
                "{}",
                path.display()
            );
        }
        std::fs::write(path, content).unwrap();
    }

    let (segment, content) =
        source.iter().filter(|(path, _)| is_in(path, "segments")).nth(1).unwrap();
    std::fs::write(segment, flipped(content)).unwrap();
    for options in [" --dry-run", ""] {
        new.assert_fails(
            &format!("restore server.properties{options}"),
            "words-0: the offsets 1 to 2 are not restored",
        );
    }
    new.assert_fails(
        "restore server.properties",
        "an earlier restore has left out the offsets 1 to 2",
    );
    assert_eq!(
        ["0", "2"].map(|from| new.ok(&format!("consume words --from {from} -n 1"))),
        ["a\n", "c\n"]
    );
    new.assert_fails("consume words --from 1 -e", "offset 1 is invalid or lost");
}

#[test]
fn a_restore_that_splits_a_transaction_fails_until_that_is_accepted() {
    let bucket = Site::new("restore-split-bucket", "");
    let [old, new] = ["old", "new"]
        .map(|name| Cluster::start(&format!("restore-split-{name}"), Some(&bucket), ""));
    old.ok("topic create words -P 2 -c remote.storage.enable=true");
    old.produce(" --transactional-id t", "a\n");
    let plan = new.await_upload("", 2, 0);
    let is_blocked = |path: &PathBuf| is_in(path, "1/manifests");
    let manifest =
        files(&bucket.path(source_of(&plan)).join("topics")).into_keys().find(is_blocked).unwrap();
    let segments = manifest.parent().unwrap().with_file_name("segments");
    std::fs::write(&segments, "").unwrap();
    old.commands.write("input", "debit\ncredit\n");
    let input = std::fs::File::open(old.commands.path("input")).unwrap();
    old.commands
        .run(
            old.command("produce words --partitioner round-robin --transactional-id t")
                .stdin(input),
        )
        .unwrap();
    new.await_upload(" --accept-split-transactions", 4, 0);
    drop(old);
    std::fs::remove_file(segments).unwrap();

    for options in [" --dry-run", " --accept-incomplete", ""] {
        new.assert_fails(
            &format!("restore server.properties{options}"),
            "may lack records of the transactions",
        );
    }
    new.ok("restore server.properties --accept-split-transactions");
}

#[test]
fn a_deleted_topic_comes_back_from_a_copy_of_the_folder() {
    let (bucket, backup) =
        (Site::new("restore-undo-bucket", ""), Site::new("restore-undo-backup", ""));
    let [own, other] = ["own", "other"]
        .map(|name| Cluster::start(&format!("restore-undo-{name}"), Some(&bucket), ""));
    own.ok("topic create words -c remote.storage.enable=true");
    own.produce("", "a\n");
    let folder = bucket.path(source_of(&other.await_upload("", 1, 0)));
    eventually(|| backup.run(Command::new("cp").arg("-aT").arg(&folder).arg(backup.path("copy"))));
    own.ok("topic delete words");
    eventually(|| {
        if folder.join("topics").exists() { Err("its objects remain".to_owned()) } else { Ok(()) }
    });

    std::fs::rename(backup.path("copy"), bucket.path("00000000000000aa")).unwrap();
    own.ok("restore server.properties --from 00000000000000aa -t words");
    assert_eq!(own.consume(""), "0:a\n");
}

#[test]
fn problems_are_explained_before_anything_is_copied() {
    let (bucket, other) =
        (Site::new("restore-errors-bucket", ""), Site::new("restore-errors-other", ""));
    let (old, new) = (
        Cluster::start("restore-errors-old", Some(&bucket), ""),
        Cluster::start("restore-errors-new", Some(&bucket), ""),
    );
    new.assert_fails("restore", "no bucket is named");
    new.assert_fails("restore server.properties", "holds no other klamm cluster");
    old.ok("topic create words -c remote.storage.enable=true");
    old.ok("topic create plain");
    old.produce("", "a\n");
    old.ok("group reset readers words --to 1");
    let plan = new.await_upload("", 1, 1);
    drop(old);

    new.assert_fails("restore server.properties --from 0123456789abcdef", source_of(&plan));
    new.assert_fails("restore server.properties -t nothing", "the catalog has no topic `nothing`");
    new.assert_fails("restore server.properties -R 2", "lower the replication factor with -R");
    assert!(
        new.ok("restore server.properties --dry-run -c retention.ms=1")
            .contains("retention will delete 1 of the restored offsets")
    );
    new.ok("topic create words");
    new.assert_fails("restore server.properties", "topic `words` already exists");
    assert!(!new.ok("topic list").contains("plain"));

    let line = format!("restore --url {} --timeout 1", url(&bucket));
    Cluster::start("restore-errors-none", None, "")
        .assert_fails(&line, "the brokers need `remote.log.storage.url`");
    let elsewhere = Cluster::start("restore-errors-elsewhere", Some(&other), "");
    for options in [" --dry-run", ""] {
        elsewhere.assert_fails(&format!("{line}{options}"), "copy the source's folder there");
    }
    assert!(!elsewhere.ok("topic list").contains("words"));

    new.ok("topic delete words");
    new.ok("topic create busy");
    let background = Site::new("restore-errors-consumer", "");
    let _consumer = background.spawn(&mut new.command("consume busy -g readers"));
    eventually(|| {
        new.run("group describe readers")
            .and_then(|it| if it.contains("1 member") { Ok(()) } else { Err(it) })
    });
    new.assert_fails("restore server.properties", "stop the group's consumers first");
}

/// A folder in which every eleventh operation fails after taking effect, or returns corrupt data.
struct FaultyBucket {
    root: PathBuf,
    operations: AtomicUsize,
}

impl FaultyBucket {
    fn apply(&self, op: RemoteOp) -> std::io::Result<RemoteReply> {
        let write = |key: String, content: Vec<u8>| {
            let (path, temporary) = (self.root.join(key), self.root.join("temporary"));
            std::fs::create_dir_all(path.parent().expect("in a folder"))?;
            std::fs::write(&temporary, content)
                .and_then(|()| std::fs::rename(temporary, path))
                .map(|()| RemoteReply::Done)
        };
        match op {
            RemoteOp::Get { key } => {
                Ok(RemoteReply::Content(std::fs::read(self.root.join(key))?.into()))
            }
            RemoteOp::List { dir } => {
                let entries =
                    std::fs::read_dir(self.root.join(dir)).into_iter().flatten().flatten();
                Ok(RemoteReply::Names(
                    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect(),
                ))
            }
            RemoteOp::Copy { from, to } => write(to, std::fs::read(self.root.join(from))?),
            RemoteOp::Put { key, content, .. } => write(key, content.concat()),
            RemoteOp::Inspect { key, name } => Ok(RemoteReply::Inspected(
                Inspection::of(name, &std::fs::read(self.root.join(key))?.into()).map(Box::new),
            )),
            RemoteOp::GetRanges { key, ranges } => {
                let content = std::fs::read(self.root.join(key))?;
                Ok(RemoteReply::Ranges(
                    ranges
                        .iter()
                        .map(|it| content[it.start as usize..it.end as usize].to_vec().into())
                        .collect(),
                ))
            }
            RemoteOp::Delete { .. } | RemoteOp::DeleteAll { .. } | RemoteOp::FindTime { .. } => {
                panic!("a restore does not need this operation")
            }
        }
    }
}

impl Bucket for FaultyBucket {
    fn perform(&self, op: RemoteOp) -> Pin<Box<dyn Future<Output = RemoteOutcome> + Send>> {
        let is_faulty = self.operations.fetch_add(1, Ordering::Relaxed) % 11 == 3;
        Box::pin(std::future::ready(match self.apply(op) {
            Ok(RemoteReply::Content(content)) if is_faulty => {
                Ok(RemoteReply::Content(content.slice(1..)))
            }
            _ if is_faulty => Err(RemoteFault::Failed("timed out".to_owned())),
            outcome => outcome.map_err(|_| RemoteFault::NotFound),
        }))
    }
}

#[tokio::test]
async fn a_running_source_may_delete_segments_and_the_store_may_fail() {
    let bucket = Site::new("restore-live-bucket", "");
    let (old, new) = (
        Cluster::start("restore-live-old", Some(&bucket), ""),
        Cluster::start("restore-live-new", Some(&bucket), ""),
    );
    old.ok("topic create words -c remote.storage.enable=true");
    old.produce("", "a\n");
    new.await_upload("", 1, 0);
    let mut admin = Admin::new(vec![new.address.parse::<Address>().unwrap()]);
    let faulty = FaultyBucket { root: bucket.path(""), operations: AtomicUsize::new(0) };
    let plan =
        restore::plan(&faulty, &mut admin, &Clock::new(), &Options::default()).await.unwrap();

    old.produce("", "b\n");
    old.ok("group reset readers words --to 2");
    old.ok("topic trim words --before 1");
    new.await_upload("", 2, 1);
    let segments = bucket.path(&format!("{}/0/segments", plan.topics[0].entry.remote.unwrap()));
    let first = segments.join(plan.topics[0].manifests[0].segments()[0].name.to_string());
    eventually(|| if first.exists() { Err(format!("{} exists", first.display())) } else { Ok(()) });

    let restored = tokio::spawn(async move {
        restore::run(plan, &faulty, &mut admin, &Options::default(), &|_| {}).await
    })
    .await
    .unwrap()
    .unwrap();
    let manifest = &restored.topics[0].manifests[0];
    assert_eq!((manifest.start().0, manifest.end().0), (1, 2));
    assert_eq!(new.consume(""), "1:b\n");
    old.produce("", "c\n");
    assert_eq!(old.consume(""), "1:b\n2:c\n", "the source is not disturbed");
}
