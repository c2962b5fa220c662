//! The file times of segments, from which retention counts after a restart.

use crate::format::names::Kind;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::FoundDir;
use klamm_protocol::id::{LogId, Offset};
use klamm_protocol::time::CLOCK_TOLERANCE_MS;
use klamm_protocol::time::Timestamp;
use klamm_sys::fs::AnyFs;

/// Log, base offset and modification time of each segment that has records and a plausible time.
/// `disks` are in the order of `log.dirs`.
pub async fn write_times(disks: &[AnyFs], dirs: &[FoundDir]) -> Vec<(LogId, Offset, Timestamp)> {
    let (mut times, mut clock_lag_ms) = (Vec::new(), 0);
    for dir in dirs {
        let disk = &disks[usize::from(dir.dir.0)];
        for log in &dir.logs {
            let Ok(recovered) = &log.state else { continue };
            let mut earliest = disk
                .modified(&format!("{}/partition.metadata", log.name))
                .await
                .unwrap_or_default();
            for segment in recovered.segments.iter().filter(|segment| segment.bytes > 0) {
                let Some(time) = disk.modified(&Kind::Log.path(&log.name, segment.base)).await
                else {
                    continue;
                };
                if log.name == METADATA_FOLDER {
                    // Its batches have the cluster's time, so the last one shows how far this
                    // node's clock was behind.
                    clock_lag_ms = segment.max_timestamp.0.saturating_sub(time.0).max(0);
                }
                // A segment that seems older than its log, or than the segments before it, was
                // written while the clock was behind.
                if time.0.saturating_add(CLOCK_TOLERANCE_MS) >= earliest.0 {
                    times.push((log.log, segment.base, time));
                }
                // Compaction rewrites the oldest segments.
                if segment.base >= recovered.cleaned {
                    earliest = earliest.max(time);
                }
            }
        }
    }
    times
        .into_iter()
        .map(|(log, base, time)| (log, base, Timestamp(time.0.saturating_add(clock_lag_ms))))
        .collect()
}
