//! The folder of a run: what clients saw, in both forms, the verdict, and the page. Decides what
//! makes a run invalid besides its history.

use super::page::page;
use anyhow::{Result, anyhow, bail};
use klamm_checker::check::{Kind, Report, Verdict};
use klamm_checker::edn::write_edn_line;
use klamm_checker::history::{History, Op, write_json_line};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

pub(super) struct Store {
    folder: PathBuf,
}

/// What came of a run.
#[derive(Serialize)]
pub(super) struct Outcome {
    /// The run's parameters.
    #[serde(serialize_with = "as_map")]
    pub(super) run: Vec<(&'static str, String)>,
    /// How often each fault came.
    pub(super) faults: BTreeMap<String, usize>,
    /// Nodes that ended by themselves, which none may.
    pub(super) deaths: Vec<String>,
    /// How many threads of the last phase did not get to the end of every key.
    pub(super) unread: usize,
    /// Whether any of them did.
    pub(super) is_read: bool,
    /// In a tiered run, the bytes that the nodes downloaded for clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) bucket_bytes_read: Option<u64>,
    pub(super) report: Report,
}

impl Store {
    /// A new folder, or one that is empty.
    pub(super) fn create(folder: &Path) -> Result<Self> {
        let failed = |e: io::Error| anyhow!("{}: {e}", folder.display());
        fs::create_dir_all(folder).map_err(failed)?;
        if fs::read_dir(folder).map_err(failed)?.next().is_some() {
            bail!("{} is not empty: pass a new or empty directory with --store", folder.display());
        }
        Ok(Self { folder: folder.to_owned() })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn write(&self, history: &History, outcome: &Outcome) -> Result<()> {
        let failed = |e: io::Error| anyhow!("{}: {e}", self.folder.display());
        self.history("history.jsonl", history, |op, file| write_json_line(op, file))
            .map_err(failed)?;
        self.history("history.edn", history, |op, file| write_edn_line(op, file))
            .map_err(failed)?;
        let verdict = serde_json::to_string_pretty(outcome).expect("an outcome is plain data");
        fs::write(self.folder.join("verdict.json"), verdict + "\n").map_err(failed)?;
        let page = page(history, outcome, &self.folder.display().to_string());
        fs::write(self.folder.join("index.html"), page).map_err(failed)
    }

    fn history(
        &self,
        name: &str,
        history: &History,
        write: impl Fn(&Op, &mut BufWriter<File>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut file = BufWriter::new(File::create(self.folder.join(name))?);
        history.ops().iter().try_for_each(|op| write(op, &mut file))?;
        file.flush()
    }
}

impl Outcome {
    pub(super) fn verdict(&self) -> Verdict {
        match self.report.verdict {
            // The records could not be checked.
            Verdict::Invalid
                if !self.is_read
                    && self.deaths.is_empty()
                    && self.report.bad().all(|kind| kind == Kind::Unseen) =>
            {
                Verdict::Undecided
            }
            Verdict::Invalid => Verdict::Invalid,
            // A node that ends by itself has found itself wrong, or is.
            Verdict::Valid | Verdict::Undecided if !self.deaths.is_empty() => Verdict::Invalid,
            // Unread records may or may not exist.
            Verdict::Valid | Verdict::Undecided if self.unread > 0 => Verdict::Undecided,
            // The run has not tested tiered storage.
            Verdict::Valid if self.bucket_bytes_read == Some(0) => Verdict::Undecided,
            verdict @ (Verdict::Valid | Verdict::Undecided) => verdict,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.report)?;
        for death in &self.deaths {
            writeln!(f, "{death}")?;
        }
        if self.unread > 0 {
            writeln!(
                f,
                "{} clients did not reach the end of every key during the final reads",
                self.unread
            )?;
        }
        if let Some(bytes) = self.bucket_bytes_read {
            writeln!(f, "{bytes} bytes were read from the bucket")?;
        }
        let faults: Vec<String> =
            self.faults.iter().map(|(name, count)| format!("{count} {name}")).collect();
        writeln!(
            f,
            "faults: {}",
            if faults.is_empty() { "none".to_owned() } else { faults.join(", ") }
        )?;
        write!(f, "{}", self.verdict())
    }
}

fn as_map<S: Serializer>(pairs: &[(&'static str, String)], to: S) -> Result<S::Ok, S::Error> {
    to.collect_map(pairs.iter().map(|(name, value)| (name, value)))
}
