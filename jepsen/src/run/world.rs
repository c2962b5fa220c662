//! Where nodes run: each in a network of its own, joined by a bridge on which packets can be
//! dropped; or all on this machine's loopback.
//!
//! The networks, the mounts and every process live in kernel namespaces of this run. They end with
//! it however it ends, so that nothing is ever left to be removed.

use anyhow::{Context as _, Result, anyhow};
use klamm_protocol::address::Address;
use std::collections::BTreeSet;
use std::env;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

/// Set where the namespaces stand already.
const INSIDE: &str = "JEPSEN_INSIDE";
const BROKER_PORT: u16 = 9092;
const CONTROLLER_PORT: u16 = 9093;
const HTTP_PORT: u16 = 9644;
/// Of a run without namespaces: how far the controllers' ports are from the brokers'.
const CONTROLLERS_FROM: u16 = 100;
const HTTP_FROM: u16 = 50;
/// Where clients stand on the bridge.
const CLIENTS: &str = "10.82.0.250";

#[derive(Clone, Copy, Debug)]
pub(super) enum World {
    /// All nodes on loopback, from this port on: nothing can be cut.
    Shared { port: u16 },
    /// Each node in its own network.
    Apart,
}

/// Pairs of sender and receiver; node 0 stands for the clients.
pub(super) type Ways = BTreeSet<(u32, u32)>;

/// Whether this process runs in namespaces of its own.
pub(super) fn is_inside() -> bool {
    env::var_os(INSIDE).is_some()
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|me| me.uid() == 0)
}

/// Checks that programs are on the `PATH`. The error names the missing ones and their Debian
/// packages.
pub(super) fn require(programs: &[&str]) -> Result<()> {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_missing =
        |program: &&str| !env::split_paths(&path).any(|folder| folder.join(program).is_file());
    let missing: Vec<&str> = programs.iter().copied().filter(is_missing).collect();
    let packages = missing.iter().map(|program| match *program {
        "unshare" | "nsenter" | "setpriv" | "fsfreeze" => "util-linux",
        "ip" | "tc" => "iproute2",
        "nft" => "nftables",
        "mkfs.ext4" => "e2fsprogs",
        "umount" => "mount",
        other => other,
    });
    let packages = Vec::from_iter(packages.collect::<BTreeSet<_>>()).join(" ");
    if missing.is_empty() {
        Ok(())
    } else {
        Err(anyhow!(
            "cannot find {} on the PATH: run `apt-get install {packages}`",
            missing.join(", ")
        ))
    }
}

/// Becomes the same command in namespaces of its own; returns only if that fails, with the reason.
pub(super) fn enter(has_pid_namespace: bool) -> anyhow::Error {
    if let Err(why) = require(&["unshare", "nsenter", "mount", "ip", "nft", "tc"]) {
        return anyhow!("{why:#}, or use --no-namespaces with --nemesis kill,pause,restart");
    }
    let apart = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
    let apart = if has_pid_namespace { &apart[..] } else { &apart[..2] };
    let as_root = if is_root() { &[][..] } else { &["--user", "--map-root-user"][..] };
    let permitted = Command::new("unshare")
        .args(as_root)
        .args(apart)
        .arg("true")
        .stderr(Stdio::null())
        .status();
    if !permitted.is_ok_and(|status| status.success()) {
        return anyhow!(
            "cannot create namespaces: run as root, or use --no-namespaces with --nemesis \
             kill,pause,restart"
        );
    }
    let me = match env::current_exe() {
        Ok(me) => me,
        Err(why) => return anyhow!("cannot locate the klamm-jepsen executable: {why}"),
    };
    let failed = Command::new("unshare")
        .args(as_root)
        .args(apart)
        .arg(me)
        .args(env::args_os().skip(1))
        .env(INSIDE, "1")
        .exec();
    anyhow!("cannot start `unshare`: {failed}")
}

impl World {
    /// Builds it for `nodes` nodes.
    pub(super) fn build(self, nodes: u32) -> Result<Self> {
        if let Self::Shared { .. } = self {
            return Ok(self);
        }
        line("ip", "link set lo up")?;
        line("mount", "-t tmpfs tmpfs /run")?;
        line("mkdir", "/run/netns")?;
        line("ip", "link add hub type bridge forward_delay 0")?;
        line("ip", &format!("addr add {CLIENTS}/24 dev hub"))?;
        line("ip", "link set hub up")?;
        for node in 1..=nodes {
            line("ip", &format!("netns add n{node}"))?;
            line("ip", &format!("link add v{node} type veth peer name eth0 netns n{node}"))?;
            line("ip", &format!("link set v{node} master hub up"))?;
            line("ip", &format!("-n n{node} addr add {}/24 dev eth0", host(node)))?;
            line("ip", &format!("-n n{node} link set eth0 up"))?;
            line("ip", &format!("-n n{node} link set lo up"))?;
        }
        line("nft", "add table bridge jepsen")?;
        line("nft", "add set bridge jepsen cut { type ipv4_addr . ipv4_addr ; }")?;
        // Between nodes packets are forwarded; to and from clients they end and begin on the bridge
        // itself.
        for hook in ["forward", "input", "output"] {
            line(
                "nft",
                &format!(
                    "add chain bridge jepsen {hook} {{ type filter hook {hook} priority 0 ; }}"
                ),
            )?;
            line(
                "nft",
                &format!(
                    "add rule bridge jepsen {hook} ether type ip ip saddr . ip daddr @cut drop"
                ),
            )?;
        }
        Ok(self)
    }

    /// Where the node's clients and peers find it.
    pub(super) fn broker(self, node: u32) -> Address {
        match self {
            Self::Shared { port } => {
                Address { host: "127.0.0.1".to_owned(), port: port + small(node) }
            }
            Self::Apart => Address { host: host(node), port: BROKER_PORT },
        }
    }

    /// Where the node's controller listens.
    pub(super) fn controller(self, node: u32) -> Address {
        match self {
            Self::Shared { port } => Address {
                host: "127.0.0.1".to_owned(),
                port: port + CONTROLLERS_FROM + small(node),
            },
            Self::Apart => Address { host: host(node), port: CONTROLLER_PORT },
        }
    }

    /// Where the node serves its metrics, in a run that reads them.
    pub(super) fn http(self, node: u32) -> Address {
        match self {
            Self::Shared { port } => {
                Address { host: "127.0.0.1".to_owned(), port: port + HTTP_FROM + small(node) }
            }
            Self::Apart => Address { host: host(node), port: HTTP_PORT },
        }
    }

    /// A command that runs where this node runs, and ends with its parent.
    pub(super) fn command(self, node: u32) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]);
        if let Self::Apart = self {
            // `ip netns exec` would give it mounts of its own, which keep a disk from being
            // unmounted.
            command.args(["nsenter", &format!("--net=/run/netns/n{node}")]);
        }
        command
    }

    /// From now on exactly these ways are closed.
    pub(super) fn cut(self, ways: &Ways) -> Result<()> {
        line("nft", "flush set bridge jepsen cut")?;
        if ways.is_empty() {
            return Ok(());
        }
        let pairs: Vec<String> =
            ways.iter().map(|(from, to)| format!("{} . {}", host(*from), host(*to))).collect();
        line("nft", &format!("add element bridge jepsen cut {{ {} }}", pairs.join(" , ")))
    }

    /// Lets so much through to and from a node in a second, and the rest wait; or everything again.
    pub(super) fn slow(self, node: u32, kbit: Option<u32>) -> Result<()> {
        for (place, device) in
            [(String::new(), format!("v{node}")), (format!("-n n{node} "), "eth0".to_owned())]
        {
            match kbit {
                Some(kbit) => line(
                    "tc",
                    &format!(
                        "{place}qdisc replace dev {device} root tbf rate {kbit}kbit burst 4kb \
                         latency 2s"
                    ),
                )?,
                None => line("tc", &format!("{place}qdisc del dev {device} root"))?,
            }
        }
        Ok(())
    }
}

fn host(node: u32) -> String {
    if node == 0 { CLIENTS.to_owned() } else { format!("10.82.0.{node}") }
}

fn small(node: u32) -> u16 {
    u16::try_from(node).expect("there are few nodes")
}

/// Runs a command whose arguments hold no blanks.
fn line(program: &str, arguments: &str) -> Result<()> {
    run(program, &arguments.split(' ').collect::<Vec<_>>())
}

/// Runs a command to its end, which must be a good one.
pub(super) fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output =
        Command::new(program).args(arguments).output().with_context(|| format!("`{program}`"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(anyhow!(
        "`{program} {}` failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    ))
}
