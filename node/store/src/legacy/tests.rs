use super::*;
use crate::{Identity, OpenError, Options, format, open, with_header};
use klamm_log::log::FoundDir;
use klamm_protocol::id::{BrokerId, DirId, Uuid};
use klamm_sys::fs::{Disk, DiskFile, Fs, Space};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use tempfile::TempDir;

const FLOOR: &str = "__cluster_metadata-0/recovery-floor";
/// The state files of version 11, and whether each has a checksum file.
const STATE: [(&str, &str, bool); 8] = [
    ("broker-epoch", "15 Fsync\n", true),
    ("directory-ids", "id /data\n", true),
    ("void-logs", "", true),
    ("catch-up-checkpoint", "0\nt-0 unknown\n", true),
    ("pending-moves", "topic 0 directory\n", false),
    ("scrub-position", "1 2 3\n", false),
    (FLOOR, "3 40\n", true),
    ("t-0/incomplete-after-repair", "7\n", false),
];

/// The content of each file, and `None` for each folder.
type Tree = BTreeMap<String, Option<Vec<u8>>>;

struct Site(TempDir);

fn owner() -> Identity {
    Identity { cluster: "cluster".to_owned(), node: BrokerId(1) }
}

impl Site {
    /// A directory of version 11 after a clean shutdown.
    async fn old() -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        format(&site.fs(), &MetaProperties { owner: owner(), directory: Uuid([1; 16]) })
            .await
            .unwrap();
        site.remove(VERSION_FILE);
        for (path, content, has_checksum) in STATE {
            site.write(path, content);
            if has_checksum {
                site.write_checksum(path, content);
            }
        }
        site.write("t-0/leader-epoch-checkpoint", "0\n0\n");
        site.write_checksum("t-0/leader-epoch-checkpoint", "0\n0\n");
        site.write("t-0/00000000000000000000.layout.tmp", "gaps");
        site.write("t-0/00000000000000000000.layout.tmp.cleaned", "new gaps");
        site.write("photos-2024/format-version", "not klamm's");
        site.write("durable-bounds.tmp", [0; 512]);
        site.write(KAFKA_CLEAN_FILE, "mark");
        site
    }

    fn fs(&self) -> AnyFs {
        AnyFs::new(Disk::as_is(self.0.path()))
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn write_checksum(&self, path: &str, content: &str) {
        let suffix = if path == FLOOR { "deleted" } else { "tmp" };
        self.write(&format!("{path}.{:08x}.crc.{suffix}", crc32c::crc32c(content.as_bytes())), "");
    }

    fn remove(&self, path: &str) {
        fs::remove_file(self.0.path().join(path)).unwrap();
    }

    fn tree(&self) -> Tree {
        let (mut tree, mut folders) = (Tree::new(), vec![self.0.path().to_owned()]);
        while let Some(folder) = folders.pop() {
            for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
                let name = path.strip_prefix(self.0.path()).unwrap().to_str().unwrap();
                tree.insert(name.to_owned(), fs::read(&path).ok());
                folders.extend(path.is_dir().then_some(path));
            }
        }
        tree
    }

    async fn open(&self) -> Result<FoundDir, OpenError> {
        open(vec![(DirId(0), self.fs())], &owner(), Options::default()).await.dirs.remove(0).1
    }

    /// A directory of the current version after a clean shutdown.
    async fn upgraded() -> Self {
        let site = Self::old().await;
        start(&site.fs()).await.unwrap();
        site
    }
}

async fn start(fs: &AnyFs) -> io::Result<()> {
    upgrade(fs, version::read(fs).await?).await
}

/// A disk that is full for good after so many changes. Even a removal fails, as after a crash.
#[derive(Clone)]
struct Failing(Disk, Arc<AtomicI32>);

impl Failing {
    fn after(changes: i32, root: &Path) -> AnyFs {
        AnyFs::new(Self(Disk::as_is(root), Arc::new(changes.into())))
    }

    fn change(&self) -> io::Result<&Disk> {
        let is_full = self.1.fetch_sub(1, Ordering::Relaxed) <= 0;
        if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(&self.0) }
    }
}

impl Fs for Failing {
    type File = DiskFile;

    async fn open(&self, path: &str, how: Open) -> io::Result<DiskFile> {
        if how == Open::Existing { &self.0 } else { self.change()? }.open(path, how).await
    }
    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.change()?.rename(from, to).await
    }
    async fn remove_file(&self, path: &str) -> io::Result<()> {
        self.change()?.remove_file(path).await
    }
    async fn create_dir(&self, path: &str) -> io::Result<()> {
        self.change()?.create_dir(path).await
    }
    async fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.change()?.remove_dir(path).await
    }
    async fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        self.0.list(path).await
    }
    async fn sync_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
    async fn space(&self) -> io::Result<Space> {
        self.0.space().await
    }
    async fn lock(&self, path: &str) -> io::Result<DiskFile> {
        self.0.lock(path).await
    }
}

/// No earlier release can start while a state file has a header.
fn assert_guarded(tree: &Tree) {
    let has_header = |(path, ..): &(&str, _, _)| {
        tree.get(*path).is_some_and(|file| file.as_ref().unwrap().starts_with(b"klamm "))
    };
    let is_guarded = GUARDS.iter().all(|guard| tree.get(*guard) == Some(&None));
    assert!(is_guarded || !STATE.iter().any(has_header), "{:?}", tree.keys());
}

#[tokio::test]
async fn an_upgrade_gives_each_file_its_name_and_header() {
    let site = Site::old().await;
    site.write("journal-0.tmp", "frames");
    start(&site.fs()).await.unwrap();
    let mut tree = site.tree();
    assert_eq!(tree.remove(CLEAN_FILE).flatten().unwrap(), b"mark");
    for (path, content, _) in STATE.into_iter().chain([(VERSION_FILE, "12\n", false)]) {
        assert_eq!(tree.remove(path).flatten().unwrap(), with_header(path, content.into()));
    }
    let epochs = format!("t-0/leader-epoch-checkpoint.{:08x}.crc32c", crc32c::crc32c(b"0\n0\n"));
    let properties = format!("meta.properties.{:08x}.crc.tmp", crc32c::crc32c(&[1; 16]));
    let expected = [
        ".kafka_cleanshutdown",
        "__cluster_metadata-0",
        "catch-up-checkpoint.required",
        "directory-ids.required",
        "durable-bounds",
        "durable-bounds.tmp",
        "journal-0.wal",
        "meta.properties",
        &properties,
        "not-for-kafka-or-older-klamm",
        "photos-2024",
        "photos-2024/format-version",
        "t-0",
        "t-0/00000000000000000000.layout",
        "t-0/00000000000000000000.layout.cleaned",
        "t-0/leader-epoch-checkpoint",
        &epochs,
    ];
    assert_eq!(tree.keys().collect::<Vec<_>>(), expected);
    assert_eq!(tree["photos-2024/format-version"].as_deref(), Some(&b"not klamm's"[..]));
    start(&Failing::after(0, site.0.path())).await.expect("it is complete");
}

#[tokio::test]
async fn the_broker_gets_the_same_content_before_and_after_an_upgrade() {
    let site = Site::old().await;
    for is_first in [true, false] {
        let found = site.open().await.unwrap();
        assert_eq!(found.clean.is_some(), is_first);
        let expected = STATE.map(|(path, content, _)| (path.to_owned(), Bytes::from(content)));
        assert_eq!(found.saved, BTreeMap::from(expected));
    }
}

#[tokio::test]
async fn an_upgrade_that_fails_at_any_change_is_completed_by_the_next_start() {
    let complete = Site::upgraded().await.tree();
    // `klamm format` records the version, but does not keep earlier releases out.
    for is_recorded in [false, true] {
        for changes in 0.. {
            let site = Site::old().await;
            if is_recorded {
                version::record(&site.fs()).await.unwrap();
            }
            let Err(error) = start(&Failing::after(changes, site.0.path())).await else { break };
            assert!(error.to_string().ends_with("free some space, and start again"), "{error}");
            let (interrupted, mut expected) = (site.tree(), complete.clone());
            assert_guarded(&interrupted);
            // Between the two renames, an earlier release could start and outdate the mark.
            if !interrupted.contains_key(KAFKA_CLEAN_FILE) {
                assert!(interrupted.contains_key(KAFKA_GUARD), "the next step needs no space");
                expected.remove(CLEAN_FILE);
            }
            start(&site.fs()).await.unwrap();
            assert_eq!(site.tree(), expected, "after {changes} changes");
        }
    }
}

#[tokio::test]
async fn a_mark_is_kept_only_while_no_earlier_release_can_have_run() {
    for (guard, is_clean) in
        [(KAFKA_GUARD, true), (KAFKA_CLEAN_FILE, false), (OLD_BOUNDS_FILE, false)]
    {
        let site = Site::upgraded().await;
        fs::remove_dir(site.0.path().join(guard)).unwrap();
        assert_eq!(site.open().await.unwrap().clean.is_some(), is_clean, "without {guard}");
    }
}

#[tokio::test]
async fn a_corrupt_version_file_can_be_deleted() {
    let site = Site::upgraded().await;
    site.write(VERSION_FILE, "klamm format-version 1 00000000\n12\n");
    let why = site.open().await.unwrap_err().to_string();
    assert!(why.contains("Delete it"), "{why}");
    site.remove(VERSION_FILE);
    let found = site.open().await.unwrap();
    assert!(found.clean.is_some());
    assert!(STATE.iter().all(|(path, content, _)| found.saved[*path] == *content));
}

#[tokio::test]
async fn a_revert_restores_the_old_format_except_for_the_checksums_of_state_files() {
    let mut old = Site::old().await.tree();
    old.retain(|path, _| !checksum::subject(path).is_some_and(state_file::is_state_file));
    let site = Site::upgraded().await;
    revert(&site.fs()).await.unwrap();
    assert_eq!(site.tree(), old);
    assert!(revert(&site.fs()).await.is_err(), "klamm has not shut it down");
}

#[tokio::test]
async fn a_revert_that_fails_at_any_change_is_undone_by_the_next_start() {
    for changes in 0.. {
        let site = Site::upgraded().await;
        if revert(&Failing::after(changes, site.0.path())).await.is_ok() {
            break;
        }
        assert_guarded(&site.tree());
        let saved = site.open().await.unwrap().saved;
        assert!(STATE.iter().all(|(path, content, _)| saved[*path] == *content), "{saved:?}");
    }
}

#[tokio::test]
async fn a_corrupt_or_lost_file_stays_so_through_an_upgrade_and_a_revert() {
    let site = Site::old().await;
    site.write("broker-epoch", "17 Fsync\n");
    site.write("directory-ids", "if /data\n");
    site.remove("catch-up-checkpoint");
    for _ in 0..2 {
        let saved = site.open().await.unwrap().saved;
        assert_eq!(saved.get("broker-epoch"), None);
        assert_eq!(saved["directory-ids"], format!("{:08x}", crc32c::crc32c(b"id /data\n")));
        assert_eq!(saved["catch-up-checkpoint"], "");
        site.write(CLEAN_FILE, "mark");
        revert(&site.fs()).await.unwrap();
    }
}

#[tokio::test]
async fn a_corrupt_essential_file_stops_the_start_in_both_formats() {
    for path in ["void-logs", FLOOR] {
        for site in [Site::old().await, Site::upgraded().await] {
            let intact = site.tree().remove(path).flatten().unwrap();
            site.write(path, "4 40\n");
            let why = site.open().await.unwrap_err().to_string();
            assert!(why.contains(&format!("{path} does not match its checksum")), "{why}");
            site.write(path, intact);
            site.open().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_required_file_is_lost_only_after_it_was_saved() {
    let site = Site(tempfile::tempdir().unwrap());
    format(&site.fs(), &MetaProperties { owner: owner(), directory: Uuid([1; 16]) }).await.unwrap();
    assert!(site.open().await.unwrap().saved.is_empty());
    for name in REQUIRED {
        crate::replace(&site.fs(), name, "content".into()).await.unwrap();
        site.remove(name);
        assert_eq!(site.open().await.unwrap().saved[name], "");
    }
}

#[tokio::test]
async fn a_newer_format_is_refused_by_name_and_left_unchanged() {
    let site = Site::upgraded().await;
    site.write(".lock", "");
    site.write(VERSION_FILE, with_header(VERSION_FILE, "13\n".into()));
    let before = site.tree();
    let Err(OpenError::Newer(why)) = site.open().await else { panic!("it is not refused") };
    assert!(why.contains("names format version 13") && why.contains("up to 12"), "{why}");
    assert!(crate::repair::Directory::lock(site.fs()).await.is_err());
    assert!(crate::takeover::take_over(&[site.fs()], DirId(0), &|_| false).await.is_err());
    assert_eq!(site.tree(), before);
}

#[tokio::test]
async fn a_repair_reads_the_old_format_without_upgrading_it() {
    let site = Site::old().await;
    let (before, fs) = (site.tree(), site.fs());
    assert_eq!(bounds_file(&fs.list("").await.unwrap()), OLD_BOUNDS_FILE);
    assert!(open_layout(&fs, "t-0", Offset::ZERO).await.unwrap().exists());
    assert_eq!(read_state_file(&fs, FLOOR).await.unwrap().unwrap(), "3 40\n");
    let dir = crate::repair::Directory::lock(fs.clone()).await.unwrap();
    dir.check("t-0").await.unwrap();
    assert_eq!(site.tree(), before);
    dir.forget_broker_epoch().await.unwrap();
    assert_eq!(state_file::read(&fs, "broker-epoch").await.unwrap().unwrap(), "unclean Fsync\n");
}
