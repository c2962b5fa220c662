//! Runs the `klamm` binary in a temporary folder, as an operator would.

use crate::node::Folder;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

/// CI sets `CI_TEST_BINARY` to the release build when it compiles the tests.
pub(crate) const KLAMM: &str = match option_env!("CI_TEST_BINARY") {
    Some(path) => path,
    None => env!("CARGO_BIN_EXE_klamm"),
};
/// A single node on a free port, with its data in the working directory.
pub(crate) const PLAIN: &str =
    "# a comment\nnode.id=3\nlisteners=PLAINTEXT://127.0.0.1:0\nlog.dirs=data\n";

/// A working directory with a `server.properties`.
pub(crate) struct Site(Folder);

impl Site {
    pub(crate) fn new(name: &str, properties: impl AsRef<[u8]>) -> Self {
        let site = Self(Folder::new(name));
        site.write("server.properties", properties);
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::create_dir_all(self.path(name).parent().expect("in the folder"))
            .expect("a temporary folder");
        std::fs::write(self.path(name), content).expect("a temporary file");
    }

    /// `klamm SUBCOMMAND server.properties`
    pub(crate) fn command(&self, subcommand: &str) -> Command {
        let mut command = Command::new(KLAMM);
        command
            .args([subcommand, "server.properties"])
            .current_dir(self.0.path())
            .env_remove("RUST_LOG");
        command
    }

    pub(crate) fn spawn(&self, command: &mut Command) -> Process {
        let output = self.path("output");
        let file = File::create(&output).expect("a temporary file");
        command
            .current_dir(self.0.path())
            .stdout(file.try_clone().expect("a descriptor"))
            .stderr(file);
        Process { child: command.spawn().expect("the binary is built"), output }
    }

    /// Runs a command to its end. Returns its output, as `Err` if it failed.
    pub(crate) fn run(&self, command: &mut Command) -> Result<String, String> {
        let mut process = self.spawn(command);
        if process.wait().success() { Ok(process.output()) } else { Err(process.output()) }
    }

    pub(crate) fn format(&self) -> Result<String, String> {
        self.run(&mut self.command("format"))
    }

    pub(crate) fn serve(&self) -> Process {
        self.spawn(&mut self.command("serve"))
    }
}

/// A running command; killed when dropped.
pub(crate) struct Process {
    child: Child,
    output: PathBuf,
}

impl Process {
    /// Standard output and standard error so far.
    pub(crate) fn output(&self) -> String {
        std::fs::read_to_string(&self.output).expect("text")
    }

    /// Waits for a line that contains `text`, and returns what follows it in that line.
    pub(crate) fn line_after(&mut self, text: &str) -> String {
        self.poll(|process| {
            let has_ended = process.child.try_wait().expect("our child").is_some();
            let output = process.output();
            let found = output
                .split_once(text)
                .and_then(|(_, rest)| rest.split_once('\n'))
                .map(|(line, _)| line.to_owned());
            assert!(found.is_some() || !has_ended, "it ended without `{text}`:\n{output}");
            found
        })
    }

    /// Waits until the node is ready, and returns the address of its first listener.
    pub(crate) fn address(&mut self) -> String {
        let line = self.line_after("klamm is ready: ");
        line.split_once("://")
            .and_then(|(_, rest)| rest.split([',', ' ']).next())
            .expect("an address")
            .to_owned()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("our child");
    }

    pub(crate) fn wait(&mut self) -> ExitStatus {
        self.poll(|process| process.child.try_wait().expect("our child"))
    }

    fn poll<T>(&mut self, mut outcome: impl FnMut(&mut Self) -> Option<T>) -> T {
        for _ in 0..6_000 {
            if let Some(outcome) = outcome(self) {
                return outcome;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("no progress for two minutes:\n{}", self.output());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
