//! A single node reports a corrupt log and keeps its bytes, and `klamm repair` brings the intact records back.

use crate::process::{KLAMM, PLAIN, Site};
use rustix::process::Signal;
use std::fs::{File, read};
use std::process::Command;

const SEGMENT: &str = "data/orders-0/00000000000000000000.log";

#[test]
fn a_flipped_byte_costs_one_batch_and_only_after_an_explicit_repair() {
    let (site, client) = (Site::new("repair", PLAIN), Site::new("repair-client", ""));
    site.format().unwrap();
    let mut node = site.serve();
    for value in ["first", "second", "third"] {
        client.write("input", value);
        let input = File::open(client.path("input")).unwrap();
        client.run(Command::new(KLAMM).args(["produce", "-b", &node.address(), "orders"]).stdin(input)).unwrap();
    }
    drop(node);
    let mut corrupt = read(site.path(SEGMENT)).unwrap();
    let at = corrupt.windows(6).position(|bytes| bytes == b"second").unwrap();
    corrupt[at] ^= 1;
    site.write(SEGMENT, &corrupt);

    let mut node = site.serve();
    assert!(node.line_after("orders-0 is offline").contains("klamm repair"));
    assert!(site.run(&mut site.command("repair")).unwrap_err().contains("stop the node first"));
    node.signal(Signal::TERM);
    assert!(node.wait().success());
    assert!(site.run(&mut site.command("repair")).unwrap_err().contains("orders-0: offsets 1 to 1 are corrupt"));
    assert_eq!(read(site.path(SEGMENT)).unwrap(), corrupt);

    site.run(site.command("repair").args(["--apply", "orders-0"])).unwrap();
    assert_eq!(read(site.path(&format!("{SEGMENT}.1.corrupt"))).unwrap(), corrupt);
    let mut node = site.serve();
    let consumed = client.run(Command::new(KLAMM).args(["consume", "-b", &node.address(), "--from-beginning", "-e", "orders"]));
    assert_eq!(consumed.unwrap(), "first\nthird\n");
}
