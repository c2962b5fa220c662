//! A single node whose file loses a setting that deletes or admits.

use crate::process::{PLAIN, Process, Site};
use crate::security::klamm;
use rustix::process::Signal;

const SECURED: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n";

/// Runs the node with these lines in its file, for as long as `work` takes. That gets a function to run a command with.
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
    serve(&site, "log.retention.hours=8760\n", |run| drop(run("topic create t").expect("a new topic")));
    for _ in 0..2 {
        serve(&site, "", |run| {
            let (health, topic) =
                (run("cluster health").expect("only a warning"), run("topic describe t --all --json").expect("it exists"));
            assert!(health.contains("node 3 no longer sets log.retention.ms"), "{health}");
            assert!(topic.contains("31536000000"), "{topic}");
        });
    }
    assert!(klamm(&site, "check server.properties", "").expect("only a warning").contains("no longer sets log.retention.ms"));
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
        assert!(run("check elsewhere.properties").expect_err("no authorizer").contains("the cluster has ACLs"));
    });
    let mut node = start(&site, "");
    assert!(!node.wait().success());
    let output = node.output();
    assert!(output.contains("To turn ACLs off on purpose"), "{output}");
    assert!(klamm(&site, "check server.properties", "").expect_err("no authorizer").contains("the cluster has ACLs"));
    serve(&site, SECURED, |run| drop(run(&format!("acl remove {acl}")).expect("a super user")));
    serve(&site, "", |run| assert!(run("cluster health").expect("only a warning").contains("no longer sets authorizer.class.name")));
    serve(&site, "authorizer.class.name=\n", |run| assert!(run("acl list").expect_err("disabled").contains("No Authorizer")));
}
