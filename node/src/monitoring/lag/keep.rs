//! Saves the monitor's history across restarts, in one file that is replaced atomically.

use super::watch::Monitor;
use anyhow::{Context as _, Result, anyhow};
use klamm_client::lag::SavedHistory;
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

const FILE: &str = "history.json";

/// The file: what was seen, by cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
struct HistoryFile(BTreeMap<String, SavedCluster>);

#[derive(Debug, Default, Serialize, Deserialize)]
struct SavedCluster {
    /// By group: time in ms, and lag.
    lags: BTreeMap<String, Vec<(i64, u64)>>,
    /// By topic and partition: time in ms, and end.
    ends: BTreeMap<String, BTreeMap<i32, Vec<(i64, i64)>>>,
}

impl From<SavedHistory> for SavedCluster {
    fn from(past: SavedHistory) -> Self {
        let lags = past.lags.into_iter().map(|(group, points)| {
            (group, points.into_iter().map(|(at, lag)| (at.0, lag)).collect())
        });
        let mut saved = Self { lags: lags.collect(), ends: BTreeMap::new() };
        for (part, points) in past.ends {
            let points = points.into_iter().map(|(at, end)| (at.0, end.0)).collect();
            saved.ends.entry(part.topic.to_string()).or_default().insert(part.partition.0, points);
        }
        saved
    }
}

impl From<SavedCluster> for SavedHistory {
    fn from(saved: SavedCluster) -> Self {
        let lags = saved.lags.into_iter().map(|(group, points)| {
            (group, points.into_iter().map(|(at, lag)| (Timestamp(at), lag)).collect())
        });
        let ends = saved.ends.into_iter().flat_map(|(topic, partitions)| {
            let part = move |partition| TopicPartition::new(topic.as_str(), partition);
            partitions.into_iter().map(move |(partition, points)| {
                (
                    part(partition),
                    points.into_iter().map(|(at, end)| (Timestamp(at), Offset(end))).collect(),
                )
            })
        });
        Self { lags: lags.collect(), ends: ends.collect() }
    }
}

impl Monitor {
    /// Takes up what was kept in `folder`, which is made if it is not there.
    ///
    /// # Errors
    /// One line: the folder cannot be used, or the file is none of ours.
    pub fn load_history(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        let path = folder.join(FILE);
        let cannot = |why: &dyn std::fmt::Display| {
            anyhow!(
                "cannot use {}: {why}; move it away to start with an empty history",
                path.display()
            )
        };
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(e) => return Err(cannot(&e)),
        };
        let HistoryFile(clusters) = serde_json::from_slice(&text).map_err(|e| cannot(&e))?;
        for (name, saved) in clusters {
            if let Some(mut seen) = self.seen(&name) {
                seen.cluster.restore(saved.into());
            }
        }
        Ok(())
    }

    /// Keeps everything in `folder`.
    ///
    /// # Errors
    /// As the file system reports.
    pub fn keep(&self, folder: &Path) -> io::Result<()> {
        let past =
            |name: &str| self.seen(name).expect("it is one of its names").cluster.saved_history();
        let saved =
            HistoryFile(self.names().map(|name| (name.to_owned(), past(name).into())).collect());
        let new = folder.join(format!("{FILE}.new"));
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec(&saved)?)?;
        file.sync_all()?;
        fs::rename(new, folder.join(FILE))
    }
}
