//! A bit flips on the disk of a running leader, and no client sees it.

use crate::process::{Process, Site};
use crate::security::klamm;
use rustix::process::Signal;
use std::os::unix::fs::FileExt as _;

/// Node 1 is the only controller. The scrubber is off.
fn site(id: usize, controller_port: u16) -> Site {
    let (roles, listener) = if id == 1 {
        ("broker,controller", format!(",CONTROLLER://127.0.0.1:{controller_port}"))
    } else {
        ("broker", String::new())
    };
    let properties = format!(
        "node.id={id}\nprocess.roles={roles}\nlog.dirs=data\nlisteners=PLAINTEXT://127.0.0.1:\
         0{listener}\nlog.scrub.max.bytes.per.second=0
         controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@127.0.0.1:\
         {controller_port}\nauto.leader.rebalance.enable=false"
    );
    let site = Site::new(&format!("flipped-{id}"), properties);
    site.run(site.command("format").args(["--cluster-id", "d5smHfTlRSeGUekGf7_DOg"]))
        .expect("valid properties");
    site
}

fn start(site: &Site) -> Process {
    let mut node = site.serve();
    node.line_after("this broker is unfenced");
    node
}

#[test]
fn a_consumer_gets_the_right_value_from_another_replica() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let (sites, terminal) = ([1, 2].map(|id| site(id, port)), Site::new("flipped-terminal", ""));
    let (mut first, mut second) = (start(&sites[0]), start(&sites[1]));
    let address = first.address();
    let run = |line: &str, input: &str| {
        klamm(&terminal, &format!("{line} -b {address}"), input).expect(line)
    };
    let values: String = (0..2000).map(|number| format!("pay {number:04}{:500}.\n", "")).collect();
    run("topic create t -P 2 -R 2", "");
    for partition in 0..2 {
        run(&format!("produce t -p {partition}"), &values);
    }
    // After a restart, no batch is in memory.
    second.signal(Signal::TERM);
    assert!(second.wait().success());
    let mut second = start(&sites[1]);
    run("cluster health --wait 100", "");
    run("cluster elect t", "");
    for partition in 0..2 {
        let path = sites[1].path(&format!("data/t-{partition}/00000000000000000000.log"));
        let at = std::fs::read(&path)
            .unwrap()
            .windows(8)
            .position(|bytes| bytes == b"pay 1000")
            .unwrap();
        std::fs::File::options()
            .write(true)
            .open(path)
            .unwrap()
            .write_all_at(b"9", at as u64 + 4)
            .unwrap();
    }
    for partition in 0..2 {
        assert!(
            run(&format!("consume t -p {partition} --from-beginning -e"), "") == values,
            "partition {partition}"
        );
    }
    second.line_after("is corrupt at offset");
}
