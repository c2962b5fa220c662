//! Voters and features are changed with klamm's commands alone.

use crate::commands::parse;
use crate::process::Site;
use crate::security::klamm;
use rustix::process::Signal;
use serde_json::{Value, json};

#[test]
fn a_controller_becomes_a_voter_and_is_removed_again() {
    let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let ports = listeners.map(|listener| listener.local_addr().unwrap().port());
    let sites = [1, 2].map(|id| {
        let properties = format!(
            "node.id={id}\nprocess.roles=broker,controller\nlog.dirs=data\ncontroller.listener.\
             names=CONTROLLER
             \
             listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:{}\ncontroller.quorum.\
             bootstrap.servers=127.0.0.1:{}",
            ports[id - 1],
            ports[0]
        );
        Site::new(&format!("voters-{id}"), properties)
    });
    let cluster = klamm(&sites[0], "id", "").unwrap();
    for (site, option) in sites.iter().zip(["--standalone", "--no-initial-controllers"]) {
        site.run(site.command("format").args(["--cluster-id", cluster.trim(), option])).unwrap();
    }
    let mut first = sites[0].serve();
    let address = first.address();
    let run = |line: &str| klamm(&sites[1], &format!("cluster {line} -b {address}"), "");
    // The command waits for a node that has not caught up.
    let mut second = std::thread::scope(|scope| {
        let adding = scope.spawn(|| run("add-voter server.properties"));
        std::thread::sleep(std::time::Duration::from_millis(500));
        let second = sites[1].serve();
        assert!(adding.join().unwrap().unwrap().contains("added voter 2"));
        second
    });
    second.line_after("this broker is unfenced");
    let ids = |table: &str, column: &str| -> Value {
        parse(run("describe --json"))[table]
            .as_array()
            .unwrap()
            .iter()
            .map(|row| row[column].clone())
            .collect()
    };
    assert!(run("add-voter server.properties").unwrap().contains("already a voter"));
    assert_eq!(ids("quorum", "voter"), json!([1, 2]));
    run("remove-voter 2").unwrap();
    assert_eq!((ids("quorum", "voter"), ids("observers", "observer")), (json!([1]), json!([2])));
    assert!(run("remove-voter 2").unwrap_err().contains("is no voter"));

    let level = || {
        parse(run("features --json"))
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["feature"] == "group.version")
            .unwrap()["level"]
            .clone()
    };
    assert!(run("features --set group.version=0 --dry-run").unwrap_err().contains("downgrade"));
    run("features --set group.version=0 --downgrade --dry-run").unwrap();
    assert_eq!(level(), 1);
    run("features --set group.version=0 --downgrade").unwrap();
    assert_eq!(level(), 0);

    let error =
        klamm(&sites[1], &format!("cluster describe -b 127.0.0.1:{}", ports[0]), "").unwrap_err();
    assert!(error.contains("is a controller listener"), "{error}");
}

#[test]
fn commands_name_the_nodes_that_are_down_and_keep_a_majority_of_the_voters() {
    let listeners = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let controllers = listeners.map(|listener| listener.local_addr().unwrap().to_string());
    let sites = [1, 2, 3].map(|id| {
        let properties = format!(
            "node.id={id}\nprocess.roles=broker,controller\nlog.dirs=data\ncontroller.listener.\
             names=CONTROLLER
             \
             listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://{}\ncontroller.quorum.bootstrap.\
             servers={}",
            controllers[id - 1],
            controllers.join(",")
        );
        Site::new(&format!("voters-down-{id}"), properties)
    });
    let new_id = || klamm(&sites[0], "id", "").unwrap().trim().to_owned();
    let (cluster, voters) = (
        new_id(),
        [1, 2, 3].map(|id| format!("{id}@{}:{}", controllers[id - 1], new_id())).join(","),
    );
    for site in &sites {
        site.run(site.command("format").args([
            "--cluster-id",
            &cluster,
            "--initial-controllers",
            &voters,
        ]))
        .unwrap();
    }
    let mut nodes = [sites[0].serve(), sites[1].serve()];
    let mut third = sites[2].serve();
    // A voter whose log is still empty cannot elect a leader without the third.
    let [address, frozen] = nodes.each_mut().map(|node| {
        node.line_after("this broker is unfenced");
        node.address()
    });
    third.line_after("this broker is unfenced");
    third.signal(Signal::TERM);
    third.wait();
    let run = |line: &str| klamm(&sites[0], &format!("cluster {line} -b {address}"), "");

    while !run("describe --json").unwrap_or_else(|printed| printed).contains("\"behind\"") {
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    let error = run("remove-voter 2").unwrap_err();
    assert!(error.contains("voter 3 is not in sync"), "{error}");
    assert!(run("remove-voter 3").unwrap().contains("2 remain"));

    nodes[1].signal(Signal::STOP);
    let error = klamm(&sites[0], &format!("transaction list -b {address}"), "").unwrap_err();
    assert!(
        error.contains(&format!("{frozen}: cannot list transactions: no response within")),
        "{error}"
    );
}
