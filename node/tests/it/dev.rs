//! `klamm dev` as a script uses it.

use crate::commands::parse;
use crate::process::{KLAMM, Site};
use crate::security::klamm;
use rustix::process::Signal;
use std::net::TcpListener;
use std::process::Command;

fn dev(options: &str) -> Command {
    let mut command = Command::new(KLAMM);
    command.arg("dev").args(options.split(' '));
    command
}

fn free_ports(from: u16) -> u16 {
    let is_free = |first: &u16| {
        (*first..=first + 200).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
    };
    (from..from + 2_000).step_by(250).find(is_free).expect("free ports")
}

#[test]
fn ready_means_that_all_brokers_serve_and_other_options_are_refused_without_a_trace() {
    let port = free_ports(12_000);
    let (site, client) = (Site::new("dev", ""), Site::new("dev-client", ""));
    let run = |line: &str| klamm(&client, &format!("{line} -b 127.0.0.1:{port}"), "");
    for (topic, options) in [("a", ""), ("b", " --chaos --no-schedule")] {
        let mut cluster = site.spawn(&mut dev(&format!("--port {port}{options}")));
        cluster.line_after("klamm is ready");
        run(&format!("topic create {topic} -P 3")).unwrap();
        let described = parse(run("cluster describe --json"));
        let brokers = described["brokers"].as_array().unwrap();
        assert!(
            brokers.len() == 3
                && brokers.iter().all(|it| it["state"] == "online" && it["program"] == "klamm"),
            "{described}"
        );
        cluster.signal(Signal::TERM);
        assert!(cluster.wait().success());
        assert!(!cluster.output().contains("timed out after"), "{}", cluster.output());

        for (options, advice) in [
            (format!("--port {port} --brokers 4"), "`--brokers 3`".to_owned()),
            (format!("--port {}", port + 1), format!("`--port {port}`")),
            (format!("--port {port} -o advertised.listeners=PLAINTEXT://a:1"), "--host".to_owned()),
        ] {
            assert!(site.run(&mut dev(&options)).unwrap_err().contains(&advice), "{options}");
        }
        assert!(!site.path("klamm-dev/n4").exists());
    }
}

#[test]
fn with_a_host_the_brokers_advertise_it_and_accept_clients_there() {
    let port = free_ports(14_000);
    let (site, client) = (Site::new("dev-host", ""), Site::new("dev-host-client", ""));
    let mut cluster = site.spawn(&mut dev(&format!("--port {port} --host 127.0.0.2")));
    cluster.line_after("klamm is ready");
    let run = |line: &str, input: &str| {
        klamm(&client, &format!("{line} -b 127.0.0.2:{port}"), input).unwrap()
    };
    let described = run("cluster describe", "");
    assert!(
        (port..port + 3).all(|port| described.contains(&format!("127.0.0.2:{port}"))),
        "{described}"
    );
    run("topic create t -P 3", "");
    run("produce t", "record\n");
    assert_eq!(run("consume t --from-beginning -e", "").trim(), "record");
}

#[test]
fn with_tiered_a_topic_can_be_tiered_and_the_option_stays_required() {
    let port = free_ports(16_000);
    let (site, client) = (Site::new("dev tiered", ""), Site::new("dev-tiered-client", ""));
    let options = format!("--port {port} --brokers 1");
    let mut cluster = site.spawn(&mut dev(&format!("{options} --tiered")));
    cluster.line_after("klamm is ready");
    cluster.line_after("tiered storage uses the bucket");
    assert!(site.path("klamm-dev/bucket/klamm-bucket").exists());
    klamm(
        &client,
        &format!("topic create t -c remote.storage.enable=true -b 127.0.0.1:{port}"),
        "",
    )
    .unwrap();
    drop(cluster);
    assert!(site.run(&mut dev(&options)).unwrap_err().contains("was used with --tiered"));
}
