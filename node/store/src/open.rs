//! Startup: opens log directories and recovers their logs.

use super::directory::Dir;
use super::format::bound::Bound;
use super::format::bounds::{BOUNDS_FILE, Bounds};
use super::format::checksum::{self, Checksums, Verdict};
use super::format::deletion::remove_folder;
use super::format::io::{
    LARGE_BYTES, SMALL_BYTES, read_at_most, read_text, remove_if_there, sync_dir,
};
use super::format::mark::take_mark;
use super::format::names::{
    CLEAN_FILE, CLEANED, COMPACTED_FILE, CORRUPT, EPOCHS_FILE, LOCK_FILE, POINTS_FILE, RESTART,
    SWAP, VERSION_FILE, is_deleted_folder, is_log_folder, is_stray_folder,
};
use super::format::ownership::{holds_no_log, is_root_file, is_unlinked};
use super::format::properties::{Identity, MetaProperties};
use super::format::replace::replace;
use super::format::replaced::ReplacedSegment;
use super::format::{state_file, version};
use super::journal::{self, Leftovers};
use super::legacy;
use super::log::{DirContext, LogState};
use super::options::Options;
use super::permits::Permits;
use super::recovery::{How, InvalidTail, reconcile};
use super::router::{Router, Routes};
use super::segment::cache::Files;
use super::tasks::{Tasks, at_most};
use super::worker::Worker;
use bytes::Bytes;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::files::CATCH_UP_FILE;
use klamm_log::files::EPOCH_FILE;
use klamm_log::files::STALE_LOGS_FILE;
use klamm_log::files::ran_with_fsync;
use klamm_log::log::checkpoint::{self, HIGH_WATERMARKS_FILE, START_OFFSETS_FILE, SYNCED_METADATA};
use klamm_log::log::snapshot::CHECKPOINT;
use klamm_log::log::{FoundDir, FoundLog, replaced};
use klamm_log::store::StoreFault;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{DirId, LogId, Offset, Uuid};
use klamm_protocol::probe;
use klamm_protocol::wire::records::control::FIRST_CHECKPOINT;
use klamm_sys::fs::{AnyFile, AnyFs, Boxed, Entry, is_full};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::sync::Arc;

/// Why a log directory cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenError {
    /// Another process uses it.
    Locked,
    /// It has no `meta.properties`.
    Unformatted,
    /// Its `meta.properties` cannot be read, or names another cluster or node.
    Foreign(String),
    /// A newer release has written it.
    Newer(String),
    /// The disk failed.
    Disk(String),
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Locked => write!(f, "another process holds its lock"),
            Self::Unformatted => {
                write!(f, "it is not formatted: it has no {}", MetaProperties::FILE)
            }
            Self::Foreign(why) | Self::Newer(why) | Self::Disk(why) => write!(f, "{why}"),
        }
    }
}

impl std::error::Error for OpenError {}

/// Makes a log directory: writes its `meta.properties`, replacing an old one, and its format
/// version. Kafka can use it until klamm first opens it.
///
/// # Errors
/// As the disk reports.
pub async fn format(fs: &AnyFs, properties: &MetaProperties) -> io::Result<()> {
    version::record(fs).await?;
    replace(fs, MetaProperties::FILE, properties.encode().into()).await
}

/// Puts the first snapshot of the metadata log into an empty directory.
///
/// # Errors
/// As the disk reports.
pub async fn put_checkpoint(fs: &AnyFs, bytes: Bytes) -> io::Result<()> {
    match fs.create_dir(METADATA_FOLDER).await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        outcome => outcome?,
    }
    replace(fs, &format!("{METADATA_FOLDER}/{FIRST_CHECKPOINT}"), bytes).await?;
    sync_dir(fs, "").await
}

/// The properties of a log directory; `None` where it is not formatted.
///
/// # Errors
/// `Foreign` or `Disk`.
pub async fn properties(fs: &AnyFs) -> Result<Option<MetaProperties>, OpenError> {
    let text = read_text(fs, MetaProperties::FILE).await.map_err(disk)?;
    text.map(|text| MetaProperties::decode(&text)).transpose().map_err(OpenError::Foreign)
}

fn disk(error: impl fmt::Display) -> OpenError {
    OpenError::Disk(error.to_string())
}

/// A directory that is open, its logs not yet recovered.
struct Ready {
    dir: Arc<Dir>,
    properties: MetaProperties,
    clean: Option<Bytes>,
    saved: BTreeMap<String, Bytes>,
    logs: Vec<String>,
    starts: BTreeMap<String, Offset>,
    leftovers: Leftovers,
    /// Its broker epoch file names `log.durability=fsync`, or is corrupt.
    may_have_synced: bool,
}

pub(super) type Parts =
    (Router, SortedMap<DirId, Worker>, Files, Vec<(DirId, Result<FoundDir, OpenError>)>);

/// An unboxed future is compiled by each crate that polls it.
#[inline(never)]
pub(super) fn open_boxed(
    dirs: Vec<(DirId, AnyFs)>,
    identity: &Identity,
    options: Options,
) -> Boxed<'_, Parts> {
    Box::pin(open_dirs(dirs, identity, options))
}

async fn open_dirs(dirs: Vec<(DirId, AnyFs)>, identity: &Identity, options: Options) -> Parts {
    let mut ready = Vec::new();
    for (id, fs) in dirs {
        ready.push((id, enter(id, fs, identity).await));
    }
    infer_bounds(&mut ready);
    let entered = || ready.iter().flat_map(|(_, ready)| ready);
    if entered().any(|ready| ready.saved.contains_key(STALE_LOGS_FILE)) {
        entered().for_each(|ready| ready.dir.set_has_moved_logs());
    }
    let tail = if entered().any(|ready| ready.may_have_synced) {
        InvalidTail::Inspect
    } else {
        InvalidTail::Truncate
    };
    if entered().any(|ready| ready.dir.bounds.has_corrupt_record()) {
        forget_broker_epoch(&mut ready).await;
    }
    recreate_missing(&mut ready).await;
    let mut work = Vec::new();
    for (at, (_, ready)) in ready.iter().enumerate() {
        for folder in ready.iter().flat_map(|ready| &ready.logs) {
            work.push((at, LogId(work.len() as u64), folder.clone()));
        }
    }
    let recovering = work.into_iter().map(|(at, id, folder)| {
        let ready = ready[at].1.as_ref().expect("it has logs");
        async move { (at, recover_log(ready, id, folder, tail, &options).await) }
    });
    let recovered = at_most(options.recoveries, recovering).await;
    let files = Files::new(options.open_files, options.space_policy);
    let routes = Routes::default();
    let files_per_dir = options.open_files / ready.len().max(1);
    let mut found: Vec<Vec<(LogState, FoundLog)>> = ready.iter().map(|_| Vec::new()).collect();
    for (at, recovered) in recovered {
        found[at].push(recovered);
    }
    let (mut directories, mut reports) = (SortedMap::new(), Vec::new());
    for ((id, ready), found) in ready.into_iter().zip(found) {
        let (states, found): (Vec<_>, Vec<_>) = found.into_iter().unzip();
        let report = match ready {
            Ok(ready) => {
                let (tasks, mut journal) = (Tasks::default(), Leftovers::default());
                let cx = DirContext::new(
                    Arc::clone(&ready.dir),
                    options,
                    files.clone(),
                    Permits::new(files_per_dir),
                    tasks.spawner(),
                );
                let report = finish_startup(ready, found, &states, &mut journal).await;
                let worker = Worker::new(cx, tasks, routes.clone(), journal);
                // The logs of a directory that fails now are not reported, so their ids may be used
                // again.
                for (log, state) in report.iter().flat_map(|dir| &dir.logs).zip(states) {
                    worker.add_recovered(log.log, log.name.clone(), state);
                }
                directories.insert(id, worker);
                report
            }
            Err(why) => Err(why),
        };
        reports.push((id, report));
    }
    (Router::new(directories.keys().copied().collect(), routes), directories, files, reports)
}

/// Locks a directory until the handle is dropped.
pub async fn lock_dir(fs: &AnyFs) -> Result<AnyFile, OpenError> {
    fs.lock(LOCK_FILE).await.map_err(|error| {
        if error.kind() == io::ErrorKind::WouldBlock { OpenError::Locked } else { disk(error) }
    })
}

/// A node that has no bounds, as after an upgrade, takes them from its checkpointed high
/// watermarks. Under fsync those records were synced.
fn infer_bounds(all: &mut [(DirId, Result<Ready, OpenError>)]) {
    let dirs = || all.iter().flat_map(|(_, ready)| ready);
    if !dirs().any(|ready| ran_with_fsync(&ready.saved) && ready.dir.bounds.all().is_empty()) {
        return;
    }
    let present: SortedSet<&String> = dirs().flat_map(|ready| &ready.logs).collect();
    let mut lacks_a_log = false;
    for ready in dirs() {
        let highs = ready
            .saved
            .get(HIGH_WATERMARKS_FILE)
            .and_then(|bytes| checkpoint::decode(&String::from_utf8_lossy(bytes)))
            .unwrap_or_default();
        lacks_a_log |= highs.keys().any(|folder| !present.contains(folder));
        for folder in ready.logs.iter().filter(|folder| ready.dir.bounds.get(folder).is_none()) {
            if let Some(high) = highs.get(folder) {
                ready.dir.bounds.track(folder, Bound::up_to(Uuid::ZERO, *high));
            }
        }
    }
    // The log was lost, or deleted just before a crash. Without its broker epoch the node is not
    // elected before it has caught up.
    if lacks_a_log {
        all.iter_mut()
            .flat_map(|(_, ready)| ready)
            .filter_map(|ready| ready.saved.get_mut(EPOCH_FILE))
            .for_each(Bytes::clear);
    }
}

/// Makes this start count as unclean (KIP-966). Without its bound, nothing shows that a log has
/// lost batches, its folder or its topic id.
async fn forget_broker_epoch(dirs: &mut [(DirId, Result<Ready, OpenError>)]) {
    for (_, outcome) in dirs {
        let Some(fs) = outcome
            .as_mut()
            .ok()
            .and_then(|ready| ready.saved.remove(EPOCH_FILE).map(|_| ready.dir.fs.clone()))
        else {
            continue;
        };
        if let Err(error) = remove_if_there(&fs, EPOCH_FILE).await.and(sync_dir(&fs, "").await) {
            *outcome = Err(disk(error));
        }
    }
}

/// Adds the logs whose folders have disappeared. A folder that was moved to another directory of
/// this node has not.
async fn recreate_missing(dirs: &mut [(DirId, Result<Ready, OpenError>)]) {
    let present: BTreeSet<String> = dirs
        .iter()
        .flat_map(|(_, ready)| ready.iter().flat_map(|ready| ready.logs.clone()))
        .collect();
    for (_, outcome) in dirs {
        let Ok(ready) = outcome else { continue };
        match reconcile::recreate_missing(&ready.dir, &present).await {
            Ok(folders) => ready.logs.extend(folders),
            Err(error) => *outcome = Err(disk(error)),
        }
    }
}

/// Locks a directory and reads its small files.
async fn enter(id: DirId, fs: AnyFs, identity: &Identity) -> Result<Ready, OpenError> {
    let held = lock_dir(&fs).await?;
    let version = version::read(&fs).await.map_err(|error| {
        // An error of the operating system has no message of its own.
        let is_newer = error.kind() == io::ErrorKind::Unsupported && error.get_ref().is_some();
        if is_newer { OpenError::Newer(error.to_string()) } else { disk(error) }
    })?;
    let properties = properties(&fs).await?.ok_or(OpenError::Unformatted)?;
    check(&properties, identity)?;
    verify_properties(&fs, &properties).await.map_err(disk)?;
    legacy::upgrade(&fs, version).await.map_err(disk)?;
    let clean = take_mark(&fs, CLEAN_FILE).await.map_err(disk)?;
    let bounds = Bounds::read(fs.clone()).await.map_err(disk)?;
    let leftovers = journal::replay(&fs, &bounds)
        .await
        .map_err(|error| disk(format!("replaying the journal: {error}")))?;
    let entries = fs.list("").await.map_err(disk)?;
    let checksums = Checksums::among(&entries);
    let has_epoch_file = entries.iter().any(|entry| entry.name == EPOCH_FILE);
    let mut saved = read_root(&fs, &entries, &checksums).await.map_err(disk)?;
    let points = decode_offsets(saved.remove(POINTS_FILE).as_ref());
    let logs = own_logs(&fs, &entries, |folder| {
        bounds.get(folder).is_some() || points.contains_key(folder)
    })
    .await;
    let is_own =
        |name: &String| is_root_file(name) || is_stray_folder(name) || name.starts_with("journal-");
    fs.make_private(
        entries.into_iter().map(|entry| entry.name).filter(is_own).chain(logs.clone()).collect(),
    )
    .await;
    let folders = logs.clone();
    saved.extend(fs.together(|fs| other_files(fs, folders)).await.map_err(disk)?);
    restore_start_offsets(&fs, &checksums, &bounds, &mut saved).await.map_err(disk)?;
    let may_have_synced =
        ran_with_fsync(&saved) || (has_epoch_file && !saved.contains_key(EPOCH_FILE));
    let starts = decode_offsets(saved.get(START_OFFSETS_FILE));
    // A bound of which only the end is known can be far too low for a voter to rely on.
    let synced = bounds
        .get(METADATA_FOLDER)
        .filter(|bound| bound.end > Offset::ZERO && *bound != Bound::up_to(bound.topic, bound.end));
    saved.extend(synced.map(|bound| {
        (SYNCED_METADATA.to_owned(), checkpoint::encode_tail((bound.epoch, bound.end)))
    }));
    let dir = Arc::new(Dir::new(id, fs, Some(held), points, bounds));
    Ok(Ready { dir, properties, clean, saved, logs, starts, leftovers, may_have_synced })
}

async fn verify_properties(fs: &AnyFs, properties: &MetaProperties) -> io::Result<()> {
    let checksums = Checksums::among(&fs.list("").await?);
    is_usable(fs, &checksums, MetaProperties::FILE, properties.encode().as_bytes()).await.map(drop)
}

/// Rebuilds the log start offsets if their checkpoint is corrupt or lost.
async fn restore_start_offsets(
    fs: &AnyFs,
    checksums: &Checksums,
    bounds: &Bounds,
    saved: &mut BTreeMap<String, Bytes>,
) -> io::Result<()> {
    if !saved.contains_key(START_OFFSETS_FILE) && !checksums.of(START_OFFSETS_FILE).is_empty() {
        let rebuilt = reconcile::starts_file(bounds.all());
        match replace(fs, START_OFFSETS_FILE, rebuilt.clone()).await {
            Err(error) if !is_full(&error) => return Err(error),
            Ok(()) | Err(_) => saved.insert(START_OFFSETS_FILE.to_owned(), rebuilt),
        };
    }
    Ok(())
}

/// Reads the small files of a directory, and removes what interrupted operations have left there.
async fn read_root(
    fs: &AnyFs,
    entries: &[Entry],
    checksums: &Checksums,
) -> io::Result<BTreeMap<String, Bytes>> {
    let mut saved = BTreeMap::new();
    for Entry { name, is_dir, .. } in entries {
        if *is_dir {
            if is_deleted_folder(name) {
                probe!("recovery removed a folder that was half made or half removed");
                remove_folder(fs, name).await?;
            }
        } else if [BOUNDS_FILE, LOCK_FILE, VERSION_FILE, MetaProperties::FILE].contains(&&**name)
            || journal::is_journal_file(name)
            || checksum::subject(name).is_some()
            || state_file::is_marker(name)
        {
            // The store's own.
        } else if name.ends_with(".tmp") {
            if is_root_file(name) {
                remove_if_there(fs, name).await?;
            }
        } else {
            save_other(fs, checksums, name.clone(), SMALL_BYTES, &mut saved).await?;
        }
    }
    for name in state_file::REQUIRED {
        let marker = state_file::marker(name);
        if entries.iter().any(|entry| entry.name == marker) {
            saved.entry(name.to_owned()).or_default();
        } else if saved.contains_key(name) {
            state_file::mark_required(fs, name).await?;
        }
    }
    Ok(saved)
}

/// The folders of logs. One that `is_known` from the directory's own records counts even if its
/// files are lost.
async fn own_logs(fs: &AnyFs, entries: &[Entry], is_known: impl Fn(&str) -> bool) -> Vec<String> {
    let mut logs = Vec::new();
    for Entry { name, .. } in
        entries.iter().filter(|entry| entry.is_dir && is_log_folder(&entry.name))
    {
        if !is_known(name) && holds_no_log(fs, name).await {
            tracing::warn!("ignoring the folder {name} in a log directory: it holds no log");
        } else {
            logs.push(name.clone());
        }
    }
    logs
}

fn check(properties: &MetaProperties, identity: &Identity) -> Result<(), OpenError> {
    if properties.owner == *identity {
        return Ok(());
    }
    Err(OpenError::Foreign(format!("it belongs to {}, not to {identity}", properties.owner)))
}

async fn other_files(fs: AnyFs, folders: Vec<String>) -> io::Result<BTreeMap<String, Bytes>> {
    let mut saved = BTreeMap::new();
    for folder in &folders {
        save_others(&fs, folder, &mut saved).await?;
    }
    Ok(saved)
}

/// Small files in a log's folder that are not the store's own.
async fn save_others(
    fs: &AnyFs,
    folder: &str,
    saved: &mut BTreeMap<String, Bytes>,
) -> io::Result<()> {
    // Kafka's `.part` is a snapshot that was not fetched to its end.
    const OWN: [&str; 11] = [
        ".log",
        ".layout",
        checksum::SUFFIX,
        ".index",
        ".timeindex",
        ".snapshot",
        ".tmp",
        ".deleted",
        ".part",
        EPOCHS_FILE,
        "partition.metadata",
    ];
    const RESHAPING: [&str; 5] = [RESTART, SWAP, CLEANED, COMPACTED_FILE, CORRUPT];
    let entries = fs.list(folder).await?;
    let checksums = Checksums::among(&entries);
    // Recovery completes an interrupted restart, which may keep segments.
    if folder != METADATA_FOLDER
        && entries.iter().any(|entry| {
            ReplacedSegment::parse(&entry.name).is_some() || entry.name.ends_with(RESTART)
        })
    {
        saved.insert(replaced::path(folder, replaced::ALL), Bytes::new());
    }
    for entry in entries {
        if entry.is_dir
            || is_unlinked(&entry.name)
            || OWN.iter().chain(&RESHAPING).any(|own| entry.name.ends_with(own))
        {
            continue;
        }
        let path = format!("{folder}/{}", entry.name);
        let most = if path.ends_with(CHECKPOINT) { LARGE_BYTES } else { SMALL_BYTES };
        save_other(fs, &checksums, path, most, saved).await?;
    }
    Ok(())
}

/// Reads a file that the core may have saved. What cannot be one of its own may be anything: a log
/// of the node's output, a backup, a core dump.
async fn save_other(
    fs: &AnyFs,
    checksums: &Checksums,
    path: String,
    most: u64,
    saved: &mut BTreeMap<String, Bytes>,
) -> io::Result<()> {
    let is_foreign = !path.starts_with(METADATA_FOLDER)
        && !klamm_log::files::FILES.contains(&&*path)
        && path != CATCH_UP_FILE
        && !checksum::covers(&path);
    match read_at_most(fs, &path, most).await {
        Err(error)
            if is_foreign
                && [io::ErrorKind::InvalidData, io::ErrorKind::PermissionDenied]
                    .contains(&error.kind()) =>
        {
            probe!("a file that is none of the node's is passed over");
        }
        outcome => {
            let Some(bytes) = outcome? else { return Ok(()) };
            if state_file::is_state_file(&path) {
                saved.extend(state_file::load(&path, &bytes)?.map(|content| (path, content)));
            } else if !checksum::covers(&path) || is_usable(fs, checksums, &path, &bytes).await? {
                saved.insert(path, bytes);
            }
        }
    }
    Ok(())
}

/// Whether a small file matches its checksum. One that has none gets it now.
async fn is_usable(
    fs: &AnyFs,
    checksums: &Checksums,
    path: &str,
    content: &[u8],
) -> io::Result<bool> {
    let verdict = checksums.verify(fs, path, content).await?;
    if verdict == Verdict::Unchecked {
        checksum::adopt(fs, path, content).await?;
    }
    Ok(verdict != Verdict::Corrupt)
}

fn decode_offsets(file: Option<&Bytes>) -> BTreeMap<String, Offset> {
    file.and_then(|bytes| checkpoint::decode(&String::from_utf8_lossy(bytes))).unwrap_or_default()
}

async fn recover_log(
    ready: &Ready,
    id: LogId,
    folder: String,
    tail: InvalidTail,
    options: &Options,
) -> (LogState, FoundLog) {
    let dir = &ready.dir;
    let point = dir.point(&folder).unwrap_or_default();
    let start =
        reconcile::start(dir, &folder, ready.starts.get(&folder).copied().unwrap_or_default());
    let how = if ready.clean.is_some() { How::Trust { point } } else { How::Scan { point } };
    let topic = reconcile::topic(dir, &folder).await;
    let (state, found) = match reconcile::load(dir, &folder, how, tail, start, options).await {
        Ok(loaded) => {
            (LogState::recovered(loaded.recovered.start, Ok(loaded.segments)), Ok(loaded.recovered))
        }
        Err(fault) => (LogState::recovered(start, Err(fault.clone())), Err(fault)),
    };
    (state, FoundLog { log: id, name: folder, topic, state: found })
}

/// Saves the bounds and recovery points that recovery has reached. `journal` gets the entries of
/// the logs that did not open.
async fn finish_startup(
    ready: Ready,
    logs: Vec<FoundLog>,
    states: &[LogState],
    journal: &mut Leftovers,
) -> Result<FoundDir, OpenError> {
    let dir = ready.dir;
    dir.keep_points(&ready.logs);
    for found in &logs {
        if let Ok(recovered) = &found.state {
            dir.set_point(&found.name, recovered.end);
        }
    }
    if dir.offline().is_none() {
        *journal = ready.leftovers.settle(&dir.fs, &logs).await.map_err(disk)?;
        let bounds = logs.iter().zip(states).map(|(log, state)| {
            (log.name.clone(), reconcile::bound_after(&dir, log, state.segments()))
        });
        dir.bounds
            .reset(bounds.collect())
            .await
            .map_err(|error| disk(why(dir.bounds_failed(&error))))?;
    }
    match dir.save_points().await {
        Ok(()) => {}
        Err(StoreFault::Full) => {
            probe!("the recovery points could not be saved on a full disk");
            // Saving them makes durable the names that the process before has left, on which this
            // one acts.
            sync_dir(&dir.fs, "").await.map_err(disk)?;
        }
        Err(fault) => return Err(disk(why(fault))),
    }
    match dir.offline() {
        Some(fault) => Err(disk(why(fault))),
        None => Ok(FoundDir {
            dir: dir.id,
            id: ready.properties.directory,
            clean: ready.clean,
            logs,
            saved: ready.saved,
        }),
    }
}

fn why(fault: StoreFault) -> String {
    match fault {
        StoreFault::Offline { why, .. } | StoreFault::Damaged { why, .. } => why,
        StoreFault::Full | StoreFault::Closed | StoreFault::Gone => fault.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::BrokerId;

    #[test]
    fn a_directory_of_another_node_or_cluster_is_refused() {
        let owner =
            |cluster: &str, node| Identity { cluster: cluster.to_owned(), node: BrokerId(node) };
        let properties = MetaProperties { owner: owner("c", 1), directory: Uuid::ZERO };
        assert_eq!(check(&properties, &owner("c", 1)), Ok(()));
        for other in [owner("d", 1), owner("c", 2)] {
            assert!(matches!(check(&properties, &other), Err(OpenError::Foreign(_))));
        }
    }
}
