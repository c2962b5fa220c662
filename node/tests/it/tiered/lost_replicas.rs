//! A tiered partition continues from the bucket after all its replicas are lost.

use super::FAST;
use crate::commands::parse;
use crate::process::{Process, Site};
use crate::security::klamm;
use rustix::process::Signal;
use serde_json::json;
use std::time::Duration;

/// Node 1 is the only controller.
fn start(id: usize, controller_port: u16, bucket: &Site) -> (Site, Process) {
    let (roles, listener) = if id == 1 {
        ("broker,controller", format!(",CONTROLLER://127.0.0.1:{controller_port}"))
    } else {
        ("broker", String::new())
    };
    let properties = format!(
        "{FAST}node.id={id}\nprocess.roles={roles}\nlog.dirs=data\nlisteners=PLAINTEXT://127.0.0.1:0{listener}
         controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@127.0.0.1:{controller_port}
         remote.log.storage.url=file://{}",
        bucket.path("bucket").display()
    );
    let site = Site::new(&format!("tiered-lost-{id}"), properties);
    site.run(site.command("format").args(["--cluster-id", "d5smHfTlRSeGUekGf7_DOg"]))
        .expect("valid properties");
    let mut node = site.serve();
    node.line_after("this broker is unfenced");
    (site, node)
}

#[track_caller]
fn until(condition: impl Fn() -> bool) {
    let holds = (0..1_200).any(|_| {
        std::thread::sleep(Duration::from_millis(50));
        condition()
    });
    assert!(holds, "timed out");
}

#[test]
fn a_partition_without_replicas_continues_from_the_bucket_and_a_former_one_may_return() {
    let terminal = Site::new("tiered-lost", "");
    std::fs::create_dir(terminal.path("bucket")).unwrap();
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let mut nodes: Vec<_> = (1..=4).map(|id| start(id, port, &terminal)).collect();
    let address = nodes[0].1.address();
    let feed = |line: &str, input: &str| klamm(&terminal, &format!("{line} -b {address}"), input);
    let run = |line: &str| feed(line, "");
    let lines = |prefix: &str, count: usize| {
        (0..count).map(|n| format!("{prefix}-{n}\n")).collect::<String>()
    };
    let describe = || parse(run("topic describe t --json"))[0]["partitions"][0].clone();
    let holders = || {
        let mut ids: Vec<u64> = describe()["replicas"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|id| id.as_u64())
            .collect();
        ids.sort_unstable();
        ids
    };
    until(|| parse(run("cluster describe --json"))["brokers"].as_array().unwrap().len() == 4);
    let cordon =
        |id: usize, change: &str| run(&format!("cluster config --broker {id} {change}")).unwrap();
    [1, 2].into_iter().for_each(|id| drop(cordon(id, "--set cordoned.log.dirs=*")));
    until(|| {
        drop(run("topic delete t"));
        run("topic create t -P 1 -R 2 -c remote.storage.enable=true").is_ok() && holders() == [3, 4]
    });
    run("topic create plain -P 1 -R 1").unwrap();
    [1, 2].into_iter().for_each(|id| drop(cordon(id, "--unset cordoned.log.dirs")));
    feed("produce t", &lines("uploaded", 100)).unwrap();
    until(|| describe()["uploaded_to"] == 100);
    run("topic configure t --set remote.log.copy.disable=true").unwrap();
    run("cluster health --wait 60").unwrap();
    assert!(
        run("cluster elect --from-bucket t").unwrap().contains("1 partition(s) needed no election")
    );
    assert!(run("cluster elect --from-bucket plain").unwrap_err().contains("is not tiered"));
    run("topic delete plain").unwrap();
    feed("produce t", &lines("lost", 30)).unwrap();

    for (_, node) in &mut nodes[2..] {
        node.signal(Signal::KILL);
        node.wait();
    }
    until(|| {
        parse(run("cluster describe --json"))["brokers"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|it| it["state"] == "online")
            .count()
            == 2
    });
    for refused in ["cluster elect --unclean t:0", "cluster decommission 3 4"] {
        let output = run(refused).unwrap_err();
        assert!(output.contains("`klamm cluster elect --from-bucket t`"), "{output}");
    }
    let plan = run("cluster elect --from-bucket t --dry-run").unwrap();
    assert!(
        plan.contains(
            "deletes the records that were not uploaded (remote.log.copy.disable is set)"
        ),
        "{plan}"
    );
    assert_eq!(holders(), [3, 4]);

    let output = run("cluster elect --from-bucket t:0").unwrap();
    assert!(output.contains("t-0: continues at offset 100"), "{output}");
    run("topic configure t --unset remote.log.copy.disable").unwrap();
    feed("produce t", &lines("new", 10)).unwrap();
    until(|| holders() == [1, 2]);
    assert!(run("cluster decommission 4").unwrap().contains("unregistered broker 4"));

    nodes[2].1 = nodes[2].0.serve();
    nodes[2].1.line_after("t-0: deleting all segments: the replica was reassigned");
    run("cluster health --wait 60").unwrap();
    until(|| describe()["uploaded_to"] == 110);
    assert_eq!(describe()["start"], json!(0));
    assert_eq!(
        run("consume t --from-beginning -e").unwrap(),
        lines("uploaded", 100) + &lines("new", 10)
    );
}
