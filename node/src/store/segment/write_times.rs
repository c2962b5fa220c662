//! The file times of segments whose records have no timestamps: retention has nothing else to go by after a restart.

use crate::store::format::names::Kind;
use crate::sys::fs::AnyFs;
use klamm_core::id::{LogId, Offset};
use klamm_core::log::FoundDir;
use klamm_core::time::Timestamp;

/// Log, base offset and modification time of each such segment. `disks` are in the order of `log.dirs`.
pub(crate) async fn write_times(disks: &[AnyFs], dirs: &[FoundDir]) -> Vec<(LogId, Offset, Timestamp)> {
    let mut times = Vec::new();
    for dir in dirs {
        for log in &dir.logs {
            let Ok(recovered) = &log.state else { continue };
            for segment in &recovered.segments {
                if segment.bytes > 0 && segment.max_timestamp == Timestamp::NONE {
                    let time = disks[usize::from(dir.dir.0)].modified(&Kind::Log.path(&log.name, segment.base)).await;
                    times.extend(time.map(|time| (log.log, segment.base, time)));
                }
            }
        }
    }
    times
}
