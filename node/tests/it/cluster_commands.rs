//! A cluster grows from one node to four and shrinks again, with klamm's commands alone.

use crate::commands::parse;
use crate::process::{KLAMM, Process, Site};
use crate::security::klamm;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::process::Command;

/// Node 1 is the only controller. Nodes 3 and 4 share a rack.
fn start(name: &str, id: usize, controller_port: u16) -> (Site, Process, String) {
    let (roles, listener) = if id == 1 {
        ("broker,controller", format!(",CONTROLLER://127.0.0.1:{controller_port}"))
    } else {
        ("broker", String::new())
    };
    let properties = format!(
        "node.id={id}\nprocess.roles={roles}\nlog.dirs=data\nbroker.rack=rack-{}\nlisteners=PLAINTEXT://127.0.0.1:0{listener}
         controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@127.0.0.1:{controller_port}
         offsets.topic.num.partitions=2\ngroup.initial.rebalance.delay.ms=0",
        id.min(3)
    );
    // A throttled follower still gets one fetch in each quota window, which must not complete its
    // move.
    let fetches = if name == "throttles" { "\nreplica.fetch.max.bytes=4096" } else { "" };
    let site = Site::new(&format!("{name}-{id}"), properties + fetches);
    site.run(site.command("format").args(["--cluster-id", "d5smHfTlRSeGUekGf7_DOg"]))
        .expect("valid properties");
    let mut node = site.serve();
    let address = node.address();
    node.line_after("this broker is unfenced");
    (site, node, address)
}

#[test]
fn replicas_are_rebalanced_and_a_broker_is_decommissioned() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let (site, first, address) = start("growing", 1, port);
    let run_with = |line: &str, input: &str| klamm(&site, &format!("{line} -b {address}"), input);
    let run = |line: &str| run_with(line, "");
    let replicas = || {
        run("cluster health --wait 60").unwrap();
        parse(run("cluster describe --json"))["brokers"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["replicas"].clone())
            .collect::<Value>()
    };
    let lines: Vec<String> = (0..2000).map(|number| format!("{number:04}:{:200}", "")).collect();
    run("topic create t -P 8").unwrap();
    run_with("produce t -k : --batch-size 2000", &lines.join("\n")).unwrap();
    run("consume t -g g --from-beginning -n 10").unwrap();
    assert!(run("cluster rebalance --replicas 3").unwrap_err().contains("add a broker first"));

    let mut others: Vec<_> = (2..=4).map(|id| start("growing", id, port)).collect();
    while replicas().as_array().unwrap().len() < 4 {}
    assert!(run("cluster describe").unwrap().contains("`__consumer_offsets` has only one replica"));
    assert!(
        run("cluster rebalance --replicas 3 --dry-run").unwrap().contains("20 replica(s) to copy")
    );
    assert_eq!(replicas(), json!([10, 0, 0, 0]));

    let terminal = Site::new("growing-terminal", "");
    let start_slowly = || {
        let mut command = Command::new(KLAMM);
        let mut slow = terminal.spawn(command.args([
            "cluster",
            "rebalance",
            "--replicas",
            "3",
            "--throttle",
            "1",
            "-b",
            &address,
        ]));
        slow.line_after("if this is interrupted");
        slow
    };
    drop(start_slowly());
    assert!(
        run("cluster config --broker 1").unwrap().contains("leader.replication.throttled.rate")
    );
    assert!(run("cluster describe").unwrap().contains("are moving"));
    let moving = parse(run("cluster moves t --json"))[0]["partition"].clone();
    assert!(
        run(&format!("cluster moves t:{moving} --cancel")).unwrap().contains("cancelled 1 move(s)")
    );
    assert!(
        run("cluster rebalance --replicas 3 --dry-run").unwrap().contains("2 replica(s) to copy")
    );
    let mut cancelled = start_slowly();
    run("cluster moves --cancel").unwrap();
    cancelled.line_after("were cancelled or replaced");
    assert!(!cancelled.wait().success());
    run("cluster rebalance --replicas 3 --throttle 100000000").unwrap();
    assert!(
        run("cluster rebalance --dry-run")
            .unwrap()
            .starts_with("0 partition(s) to change, 0 replica(s) to copy, 0 already moving")
    );
    assert_eq!(replicas(), json!([10, 10, 5, 5]));
    assert!(!run("cluster config --broker 1").unwrap().contains("throttled"));
    assert_eq!(parse(run("topic describe t --json"))[0]["configs"], json!({}));

    let crowded = run("cluster decommission 2 --dry-run").unwrap();
    assert!(
        crowded.contains("weakens the spread over racks")
            && crowded.contains("2 replicas in rack rack-3"),
        "{crowded}"
    );

    run("cluster config --broker 1 --set leader.replication.throttled.rate=100000000").unwrap();
    let emptied = run("cluster decommission 4").unwrap();
    assert!(emptied.contains("stop it") && emptied.contains("still throttled"), "{emptied}");
    run("topic create later -P 4 -R 3").unwrap();
    assert!(
        run("cluster rebalance --topic later --replicas 2")
            .unwrap()
            .contains("4 partition(s) keep more replicas")
    );
    assert_eq!(replicas(), json!([14, 14, 14, 0]), "a cordoned broker stays empty");
    assert!(
        run("cluster rebalance --topic later --replicas 2 --lower --dry-run")
            .unwrap()
            .contains("deletes 4 replica(s)")
    );
    run("cluster rebalance --topic later --replicas 2 --lower").unwrap();
    assert_eq!(replicas().as_array().unwrap().iter().filter_map(Value::as_u64).sum::<u64>(), 38);
    run("topic delete later").unwrap();
    run("cluster elect").unwrap();
    assert!(
        run("cluster decommission 4 9 --dry-run")
            .unwrap_err()
            .contains("broker 9 is not registered")
    );
    let (_site, mut last, _) = others.pop().unwrap();
    last.signal(Signal::TERM);
    assert!(last.wait().success());
    assert!(run("cluster decommission 4").unwrap().contains("unregistered broker 4"));
    assert!(run("cluster decommission 3").unwrap_err().contains("add a broker first"));

    let mut read: Vec<String> =
        run("consume t --from-beginning -e -f %k:%v").unwrap().lines().map(str::to_owned).collect();
    read.sort();
    assert!(read == lines, "{} of {} records", read.len(), lines.len());
    assert_eq!(
        run("consume t -g g --from-beginning -e").unwrap().lines().count(),
        lines.len() - 10
    );

    others[1].1.signal(Signal::STOP);
    assert!(run("cluster health").unwrap_err().contains("broker 3 does not respond"));
    others[1].1.signal(Signal::CONT);
    others[1].1.signal(Signal::TERM);
    others[1].1.wait();
    assert!(run("cluster rebalance").unwrap_err().contains("broker 3 is offline"));
    assert!(run("cluster health").unwrap_err().contains("10 partition(s)"));

    drop(first);
    let described = klamm(&site, &format!("cluster describe -b {}", others[0].2), "").unwrap_err();
    assert!(described.contains("rack-2") && described.contains("controller"), "{described}");
}

#[test]
fn a_command_removes_only_its_own_throttles() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let (site, _first, address) = start("throttles", 1, port);
    let run = |line: &str| {
        klamm(&site, &format!("{line} -b {address}"), &format!("{:200}\n", "").repeat(2000))
            .unwrap()
    };
    run("topic create a -c leader.replication.throttled.replicas=0:9");
    run("topic create b");
    run("topic create other -c follower.replication.throttled.replicas=*");
    run("cluster config --broker 1 --set leader.replication.throttled.rate=777777777");
    run("produce a --batch-size 2000");
    let _second = start("throttles", 2, port);
    while parse(Ok(run("cluster describe --json")))["brokers"].as_array().unwrap().len() < 2 {}
    let throttles = || {
        let topics = ["a", "b", "other"].map(|name| {
            parse(Ok(run(&format!("topic describe {name} --json"))))[0]["configs"].clone()
        });
        (topics, [1, 2].map(|id| run(&format!("cluster config --broker {id}"))))
    };
    let before = throttles();

    let terminal = Site::new("throttles-terminal", "");
    let line = format!("cluster rebalance --topic a --replicas 2 --throttle 10 -b {address}");
    terminal.spawn(Command::new(KLAMM).args(line.split(' '))).line_after("if this is interrupted");
    assert!(
        (0..20)
            .any(|_| run("topic describe a").contains("follower.replication.throttled.replicas"))
    );
    let interrupted = throttles();
    for rate in [100_000_000, 5] {
        let replicas = if rate == 5 { "1 --lower" } else { "2" };
        run(&format!("cluster rebalance --topic b --replicas {replicas} --throttle {rate}"));
        assert!((0..20).any(|_| throttles() == interrupted), "{:?}", throttles());
        assert_eq!(parse(Ok(run("cluster moves --json")))[0]["topic"], "a");
    }
    run("cluster rebalance --topic a --replicas 2 --throttle 100000000");
    assert!((0..20).any(|_| throttles() == before), "{:?}", throttles());
}
