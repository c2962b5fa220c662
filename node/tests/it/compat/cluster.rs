//! Three processes of the current build on a copy of a release's data folders.

use super::{eventually, path};
use crate::clients::address;
use crate::process::{Process, Site};
use anyhow::anyhow;
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use rustix::process::Signal;
use std::net::TcpListener;
use std::process::Command;

pub(super) const NODES: [u16; 3] = [1, 2, 3];
/// Node n listens on the base port plus n for clients, and this much higher for the quorum and for
/// HTTP.
const CONTROLLER: u16 = 3;
const HTTP: u16 = 6;

pub(super) struct Cluster {
    processes: Vec<Process>,
    sites: [Site; 3],
    base: u16,
    _reservation: TcpListener,
}

impl Cluster {
    pub(super) fn unpack(release: &str) -> Self {
        let (base, reservation) = reserve_ports();
        let sites = NODES.map(|node| {
            let site = Site::new(&format!("compat-{base}-{node}"), properties(base, node));
            let mut tar = Command::new("tar");
            tar.arg("-xzf").arg(path(release).join("cluster.tar.gz")).arg(format!("node-{node}"));
            site.run(&mut tar).expect("tar extracts the fixture");
            site
        });
        Self { processes: Vec::new(), sites, base, _reservation: reservation }
    }

    /// Starts all nodes and waits until each sees all replicas in sync.
    pub(super) async fn start(&mut self) {
        self.processes = self.sites.iter().map(Site::serve).collect();
        for process in &mut self.processes {
            process.address();
        }
        for node in NODES {
            eventually(async || {
                let metadata = self.admin(node).metadata(None).await?;
                // Until the nodes register again, the metadata has the ports and ISRs from before
                // the crash.
                let is_registered = |node: &u16| {
                    metadata.brokers.iter().any(|broker| broker.port == i32::from(self.base + node))
                };
                let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
                let is_ready = NODES.iter().all(is_registered)
                    && partitions.all(|partition| partition.isr_nodes.len() == NODES.len());
                if is_ready {
                    Ok(())
                } else {
                    Err(anyhow!("not all replicas are in sync: {metadata:?}"))
                }
            })
            .await;
        }
    }

    /// Stops the node with the highest id cleanly.
    pub(super) fn stop_last(&mut self) {
        let mut process = self.processes.pop().expect("a running node");
        process.signal(Signal::TERM);
        assert!(process.wait().success(), "{}", process.output());
    }

    /// Returns the paths that `find` prints for these arguments, in the folders of all nodes.
    pub(super) fn find(&self, arguments: &str) -> String {
        // `Site::run` would share its output file with the running node.
        let find = |site: &Site| {
            Command::new("find")
                .args(arguments.split(' '))
                .current_dir(site.path(""))
                .output()
                .expect("find runs")
        };
        self.sites
            .iter()
            .map(|site| String::from_utf8_lossy(&find(site).stdout).into_owned())
            .collect()
    }

    pub(super) fn kill(&mut self) {
        self.processes.clear();
    }

    pub(super) fn broker(&self, node: u16) -> Address {
        address(&format!("127.0.0.1:{}", self.base + node))
    }

    pub(super) fn admin(&self, node: u16) -> Admin {
        Admin::new(vec![self.broker(node)])
    }

    pub(super) fn http(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.base + HTTP + node)
    }

    /// The log output of the running nodes.
    pub(super) fn output(&self) -> String {
        self.processes.iter().map(Process::output).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.output());
        }
    }
}

/// Voters need each other's ports in advance. Finds ten free ones below the ephemeral range;
/// holding the first keeps other tests off them.
fn reserve_ports() -> (u16, TcpListener) {
    let bind = |port: u16| TcpListener::bind(("127.0.0.1", port)).ok();
    let mut blocks = (22400..22800).step_by(10).filter_map(|base| Some((base, bind(base)?)));
    blocks
        .find(|(base, _)| (1..10).all(|index| bind(base + index).is_some()))
        .expect("ten free ports")
}

fn properties(base: u16, node: u16) -> String {
    let voters =
        NODES.map(|voter| format!("{voter}@127.0.0.1:{}", base + CONTROLLER + voter)).join(",");
    let (broker, controller, http) = (base + node, base + CONTROLLER + node, base + HTTP + node);
    // The offsets must not expire as the fixture ages.
    format!(
        "process.roles=broker,controller\n\
         node.id={node}\n\
         log.dirs=node-{node}\n\
         listeners=PLAINTEXT://127.0.0.1:{broker},CONTROLLER://127.0.0.1:{controller}\n\
         controller.listener.names=CONTROLLER\n\
         controller.quorum.voters={voters}\n\
         http.listen=127.0.0.1:{http}\n\
         offsets.topic.num.partitions=2\n\
         offsets.retention.minutes=52560000\n"
    )
}
