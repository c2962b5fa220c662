//! A client in a process of its own, in another language: it is given the beginning of an operation
//! as a line of a history, and answers with its end. So no verdict depends on klamm's client alone.

use super::{Clients, GROUP, PARTITIONS};
use anyhow::{Context as _, Result};
use klamm_checker::history::{Action, Completion, Op, Process, Stage, write_json_line};
use klamm_client::consumer::Protocol;
use klamm_sys::poll_until;
use klamm_sys::wait::Wait;
use std::env;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as Pair;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

/// How often to look whether a client has ended.
const LOOK: Duration = Duration::from_millis(10);

const PROGRAM: &str = include_str!("../../../clients/librdkafka.py");

pub(in super::super) struct Foreign {
    process: Process,
    child: Child,
    line: BufReader<UnixStream>,
}

/// A Python that has librdkafka: the one that `jepsen/system/clients/install` brings, or the
/// machine's own.
pub(in super::super) fn python() -> Result<PathBuf> {
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache =
        cache.or_else(|| env::home_dir().map(|home| home.join(".cache"))).unwrap_or_default();
    let knows = |python: &Path| {
        let tried = Command::new(python)
            .args(["-c", "import confluent_kafka"])
            .stderr(Stdio::null())
            .status();
        tried.is_ok_and(|status| status.success())
    };
    let known = [cache.join("klamm-ci/python/bin/python"), PathBuf::from("python3")];
    let found = known.into_iter().find(|python| knows(python));
    found.context(
        "cannot find a Python with confluent-kafka: run jepsen/system/clients/install or `pip \
         install confluent-kafka`",
    )
}

impl Foreign {
    pub(super) fn start(python: &Path, clients: &Clients, process: Process) -> Result<Self> {
        Self::spawn(python, clients, process).with_context(|| {
            format!("cannot start the librdkafka client with {}", python.display())
        })
    }

    pub(super) async fn act(&mut self, action: &Action) -> Completion {
        self.exchange(action).await.unwrap_or_else(|e| {
            Completion::info(format!("lost contact with the client process: {e}"))
        })
    }

    /// It ends when there is nothing more to read.
    pub(super) async fn close(&mut self) {
        drop(self.line.get_mut().shutdown().await);
        poll_until!(Wait::every(LOOK), matches!(self.child.try_wait(), Ok(None)), |runs| !runs);
    }

    fn spawn(python: &Path, clients: &Clients, process: Process) -> io::Result<Self> {
        let (ours, theirs) = Pair::pair()?;
        ours.set_nonblocking(true)?;
        let bootstrap: Vec<String> = clients.bootstrap.iter().map(ToString::to_string).collect();
        let acks = if clients.acks_of_one { "1" } else { "all" };
        let mut command = Command::new(python);
        command.args(["-c", PROGRAM]).args([
            &bootstrap.join(","),
            &process.to_string().replace(' ', "-"),
            acks,
            &PARTITIONS.to_string(),
        ]);
        if let Some(protocol) = &clients.group {
            command
                .args([GROUP, if *protocol == Protocol::Classic { "classic" } else { "consumer" }]);
        }
        command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs));
        Ok(Self {
            process,
            child: command.spawn()?,
            line: BufReader::new(UnixStream::from_std(ours)?),
        })
    }

    async fn exchange(&mut self, action: &Action) -> io::Result<Completion> {
        let asked = Op {
            index: 0,
            time: 0,
            process: self.process,
            stage: Stage::Invoke,
            action: action.clone(),
            error: None,
            rebalances: Vec::new(),
            ends: std::collections::BTreeMap::new(),
            holds: Vec::new(),
            commits: std::collections::BTreeMap::new(),
        };
        let mut text = Vec::new();
        write_json_line(&asked, &mut text)?;
        self.line.write_all(&text).await?;
        let mut answer = String::new();
        if self.line.read_line(&mut answer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(completion(serde_json::from_str(&answer)?))
    }
}

impl Drop for Foreign {
    fn drop(&mut self) {
        // It may have ended by itself.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn completion(op: Op) -> Completion {
    let error = op.error.unwrap_or_default();
    let completion = match op.stage {
        Stage::Ok => Completion::ok(op.action),
        Stage::Fail => Completion::fail(error),
        Stage::Info | Stage::Invoke => Completion::info(error),
    };
    op.rebalances.into_iter().fold(completion.committed(op.commits), Completion::rebalanced)
}
