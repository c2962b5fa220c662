//! A single node whose file loses a setting that deletes or admits.

use crate::process::{PLAIN, Process, Site};
use crate::security::klamm;
use rustix::process::Signal;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

const SECURED: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.\
                       StandardAuthorizer\nsuper.users=User:ANONYMOUS\n";

/// Runs the node with these lines in its file, for as long as `work` takes. That gets a function to
/// run a command with.
fn serve(site: &Site, lines: &str, work: impl FnOnce(&dyn Fn(&str) -> Result<String, String>)) {
    let mut node = start(site, lines);
    let address = node.address();
    work(&|line| klamm(site, &format!("{line} -b {address}"), ""));
    node.signal(Signal::TERM);
    assert!(node.wait().success());
}

fn start(site: &Site, lines: &str) -> Process {
    site.write("server.properties", format!("{PLAIN}{lines}"));
    site.serve()
}

fn formatted(name: &str) -> Site {
    let site = Site::new(name, PLAIN);
    site.format().expect("an empty folder");
    site
}

#[test]
fn a_single_node_keeps_its_retention_until_the_file_sets_another() {
    let site = formatted("lost-retention");
    serve(&site, "log.retention.hours=8760\n", |run| {
        drop(run("topic create t").expect("a new topic"))
    });
    for _ in 0..2 {
        serve(&site, "", |run| {
            let (health, topic) = (
                run("cluster health").expect("only a warning"),
                run("topic describe t --all --json").expect("it exists"),
            );
            assert!(health.contains("node 3 no longer sets log.retention.ms"), "{health}");
            assert!(topic.contains("31536000000"), "{topic}");
        });
    }
    assert!(
        klamm(&site, "check server.properties", "")
            .expect("only a warning")
            .contains("no longer sets log.retention.ms")
    );
    serve(&site, "log.retention.hours=168\n", |run| {
        assert!(!run("cluster health").expect("healthy").contains("log.retention.ms"));
        assert!(!run("topic describe t --all --json").expect("it exists").contains("31536000000"));
    });
}

#[test]
fn a_node_without_an_authorizer_is_refused_until_the_acls_are_removed() {
    let (site, acl) = (formatted("lost-authorizer"), "--allow ann --operation read --topic t");
    site.write("elsewhere.properties", "log.dirs=elsewhere\n");
    serve(&site, SECURED, |run| {
        run(&format!("acl add {acl}")).expect("a super user");
        assert!(
            run("check elsewhere.properties")
                .expect_err("no authorizer")
                .contains("the cluster has ACLs")
        );
    });
    let mut node = start(&site, "");
    assert!(!node.wait().success());
    let output = node.output();
    assert!(output.contains("To turn ACLs off on purpose"), "{output}");
    assert!(
        klamm(&site, "check server.properties", "")
            .expect_err("no authorizer")
            .contains("the cluster has ACLs")
    );
    serve(&site, SECURED, |run| drop(run(&format!("acl remove {acl}")).expect("a super user")));
    serve(&site, "", |run| {
        assert!(
            run("cluster health")
                .expect("only a warning")
                .contains("no longer sets authorizer.class.name")
        )
    });
    serve(&site, "authorizer.class.name=\n", |run| {
        assert!(run("acl list").expect_err("disabled").contains("No Authorizer"))
    });
}

#[test]
fn a_node_without_an_authorizer_keeps_its_http_port_closed_while_it_waits_for_the_controller() {
    let site = formatted("lost-authorizer-http");
    serve(&site, SECURED, |run| {
        drop(run("acl add --allow ann --operation read --topic t").expect("a super user"))
    });
    let controller = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent = controller.local_addr().expect("it is bound");
    let lines =
        "http.listen=127.0.0.1:0\nprocess.roles=broker\ncontroller.listener.names=CONTROLLER\n";
    let mut node = start(&site, &format!("{lines}controller.quorum.bootstrap.servers={silent}\n"));
    let http = node.line_after(", http://").split(' ').next().expect("an address").to_owned();
    let (mut stream, mut response) = (TcpStream::connect(http).expect("it listens"), String::new());
    stream.write_all(b"GET /v3/config HTTP/1.0\r\n\r\n").expect("connected");
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.contains("503") && response.contains("has not loaded the ACLs"), "{response}");
}
