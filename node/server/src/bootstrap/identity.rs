//! The node's identity: formats log directories, and checks that their `meta.properties` files
//! agree.
//!
//! The store implements the file format. Source: Kafka's `MetaPropertiesEnsemble` and `Formatter`.

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use klamm_config::quorum;
use klamm_metadata::controller::security::BOOTSTRAP_FILE;
use klamm_net::config::absolute;
use klamm_protocol::address::Address;
use klamm_protocol::collections::SharedSort as _;
use klamm_protocol::id::{BrokerId, DirId, Uuid};
use klamm_protocol::mutant;
use klamm_store::{self as store, Identity, MetaProperties, OpenError};
use klamm_sys::fs::AnyFs;
pub use klamm_sys::host::host_name;
use std::path::{Path, PathBuf};

/// One of the first controllers: `id@host:port:directory-id`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Its node id.
    pub node: BrokerId,
    /// Where it listens for the quorum.
    pub address: Address,
    /// The id of its metadata log directory.
    pub dir: Uuid,
}

/// Reads the list of first controllers.
///
/// # Errors
/// One line, which names the part that is wrong.
pub fn voters(list: &str) -> Result<Vec<Voter>> {
    let mut voters = Vec::<Voter>::new();
    for part in list.split(',').map(str::trim).filter(|p| !p.is_empty()) {
        let voter = voter(part).with_context(|| {
            format!(
                "`{part}` is not ID@HOST:PORT:DIRECTORY-ID, such as `1@localhost:9093:{}`",
                new_uuid()
            )
        })?;
        if voters.iter().any(|v| v.node == voter.node || v.dir == voter.dir) {
            bail!("`{part}`: duplicate node id or directory id");
        }
        voters.push(voter);
    }
    if voters.is_empty() {
        Err(anyhow!("the list of initial controllers is empty"))
    } else {
        Ok(voters)
    }
}

fn voter(text: &str) -> Option<Voter> {
    let (node, rest) = text.split_once('@')?;
    let (address, dir) = rest.rsplit_once(':')?;
    let address = quorum::address(address)?;
    let node = node.parse().ok().filter(|id| *id >= 0)?;
    Some(Voter { node: BrokerId(node), address, dir: Uuid::parse(dir)? })
}

/// A random id that Kafka's tools take on a command line: it begins with no `-`, and is none of the
/// reserved ones.
///
/// # Panics
/// If the system has no randomness.
#[must_use]
pub fn new_uuid() -> Uuid {
    loop {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).expect("the system gives random bytes");
        // Version 4, variant 2, as Java's `UUID.randomUUID`: so none of Kafka's reserved ids
        // (below 100) can come out.
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        let id = Uuid(bytes);
        if !id.to_string().starts_with('-') {
            return id;
        }
    }
}

/// What reading the log directories found.
#[derive(Debug)]
pub enum Found {
    /// Every directory is formatted, and for the same node of the same cluster.
    Formatted(Identity),
    /// None is.
    Empty,
}

/// A log directory by its path, for messages.
pub type NamedDisk = (PathBuf, AnyFs);

/// Reads `meta.properties` of each directory. One whose disk fails says nothing, unless it is
/// `metadata_dir`, which holds the metadata log.
///
/// # Errors
/// One line: some are formatted and some are not, they belong to different nodes, or one cannot be
/// read.
pub async fn read(disks: &[NamedDisk], metadata_dir: DirId) -> Result<Found> {
    let mut metas = Vec::new();
    for (index, (path, fs)) in disks.iter().enumerate() {
        match store::properties(fs).await {
            Ok(meta) => metas.push((path, meta)),
            Err(OpenError::Disk(_)) if index != usize::from(metadata_dir.0) => {}
            Err(why) => bail!("cannot use {}: {why}", path.display()),
        }
    }
    let Some((first_path, first)) =
        metas.iter().find_map(|(path, meta)| Some((path, meta.clone()?)))
    else {
        return Ok(Found::Empty);
    };
    let mut ids = Vec::new();
    for (path, meta) in &metas {
        let path = path.display();
        let Some(meta) = meta else {
            bail!(
                "{path} is not formatted, but other directories in `log.dirs` are; check that its \
                 disk is mounted. For a new disk, run `klamm format --ignore-formatted FILE`, \
                 where FILE is the node's server.properties"
            );
        };
        if meta.owner != first.owner {
            let first_path = first_path.display();
            bail!(
                "{path} belongs to {}, but {first_path} belongs to {}; `log.dirs` must list the \
                 directories of one node only",
                meta.owner,
                first.owner
            );
        }
        if ids.contains(&meta.directory) {
            bail!(
                "{path}: another directory in `log.dirs` has the same directory id {}; one is a \
                 copy of the other, so remove it from the list",
                meta.directory
            );
        }
        ids.push(meta.directory);
    }
    Ok(Found::Formatted(first.owner))
}

/// Whose the first of the directories is that is formatted.
///
/// # Errors
/// One line: one cannot be read.
pub async fn owner(disks: &[NamedDisk]) -> Result<Option<Identity>> {
    for (path, fs) in disks {
        if let Some(meta) = meta(path, fs).await? {
            return Ok(Some(meta.owner));
        }
    }
    Ok(None)
}

/// The id of one directory; `None` if it is not formatted.
///
/// # Errors
/// One line: it cannot be read.
pub async fn directory_id((path, fs): &NamedDisk) -> Result<Option<Uuid>> {
    Ok(meta(path, fs).await?.map(|meta| meta.directory))
}

async fn meta(path: &Path, fs: &AnyFs) -> Result<Option<MetaProperties>> {
    store::properties(fs).await.with_context(|| path.display().to_string())
}

/// What a format should write.
#[derive(Debug)]
pub struct Plan {
    /// Whose the directories will be.
    pub owner: Identity,
    /// Which directory has the metadata log.
    pub metadata_dir: DirId,
    /// The id that this one must get; a new one otherwise.
    pub metadata_id: Option<Uuid>,
    /// What goes there as the first snapshot of the metadata log: who votes at first.
    pub checkpoint: Option<Bytes>,
    /// A [`bootstrap_checkpoint`](klamm_metadata::controller::security::bootstrap_checkpoint) with
    /// the first feature levels and users.
    pub bootstrap: Option<Bytes>,
    /// Leave directories alone that are formatted for this node already.
    pub ignore_formatted: bool,
}

/// Formats every directory. One always gets a new id, unless the list of first controllers names
/// one: a wiped disk must not vote twice. Returns what was formatted.
///
/// # Errors
/// One line: a directory is formatted already, is not empty, or cannot be written.
pub async fn format(plan: &Plan, disks: &[NamedDisk]) -> Result<Vec<(PathBuf, Uuid)>> {
    format_with_ids(plan, disks, |_| new_uuid()).await
}

/// As [`format`]. `new_id` gives the id for the directory at a position in `disks`.
///
/// # Errors
/// As for [`format`].
pub async fn format_with_ids(
    plan: &Plan,
    disks: &[NamedDisk],
    new_id: impl Fn(usize) -> Uuid,
) -> Result<Vec<(PathBuf, Uuid)>> {
    let mut todo = Vec::new();
    for (index, (path, fs)) in disks.iter().enumerate() {
        let is_metadata = index == usize::from(plan.metadata_dir.0);
        let (id, checkpoint) =
            if is_metadata { (plan.metadata_id, plan.checkpoint.clone()) } else { (None, None) };
        match meta(path, fs).await? {
            None => todo.push((path, fs, id.unwrap_or_else(|| new_id(index)), checkpoint)),
            Some(meta) => {
                require_skippable(plan, path, &meta, id)?;
                // An earlier format may have been killed before its last sync.
                fs.sync_dir("").await.with_context(|| format!("cannot sync {}", path.display()))?;
            }
        }
    }
    for (path, fs, ..) in &todo {
        require_empty(path, fs, disks).await?;
    }
    let mut locks = Vec::new();
    for (path, fs, ..) in &todo {
        locks.push(
            store::lock_dir(fs)
                .await
                .with_context(|| format!("cannot format {}", path.display()))?,
        );
        if meta(path, fs).await?.is_some() {
            bail!("cannot format {}: another process has just formatted it", path.display());
        }
    }
    // A format that is broken off may be made again as it was: as long as the metadata have no
    // folder, no other one is this node's.
    todo.shared_sort_by_key(|(.., checkpoint)| checkpoint.is_none());
    let mut done = Vec::new();
    for (path, fs, id, checkpoint) in todo {
        let has_metadata = *path == disks[usize::from(plan.metadata_dir.0)].0;
        let bootstrap = if has_metadata { plan.bootstrap.clone() } else { None };
        let meta = MetaProperties { owner: plan.owner.clone(), directory: id };
        write_files(fs, checkpoint, bootstrap, &meta)
            .await
            .with_context(|| format!("cannot format {}", path.display()))?;
        done.push((path.clone(), id));
    }
    Ok(done)
}

/// Fails unless the plan may skip a directory that is formatted. `id` is the id that it must have.
fn require_skippable(
    plan: &Plan,
    path: &Path,
    meta: &MetaProperties,
    id: Option<Uuid>,
) -> Result<()> {
    if !plan.ignore_formatted {
        bail!(
            "{} is already formatted; use `--ignore-formatted` to skip it and format only the \
             other directories, or empty it if it should not belong to {}",
            path.display(),
            meta.owner
        );
    }
    if meta.owner != plan.owner {
        bail!(
            "{} is formatted for {}, not for {}; use another directory, or empty this one if its \
             data is not needed",
            path.display(),
            meta.owner,
            plan.owner
        );
    }
    if id.is_some_and(|id| id != meta.directory) {
        bail!(
            "{} is formatted with directory id {}, which differs from the one in \
             --initial-controllers",
            path.display(),
            meta.directory
        );
    }
    Ok(())
}

async fn write_files(
    fs: &AnyFs,
    checkpoint: Option<Bytes>,
    bootstrap: Option<Bytes>,
    meta: &MetaProperties,
) -> std::io::Result<()> {
    fs.make_private(Vec::new()).await;
    store::undo_interrupted_format(fs).await?;
    mutant!(IdentityBeforeVoters, store::format(fs, meta).await?);
    // Before the identity, so that a formatted directory always has its voters.
    if let Some(checkpoint) = checkpoint {
        store::put_checkpoint(fs, checkpoint).await?;
    }
    if let Some(bootstrap) = bootstrap {
        store::replace(fs, BOOTSTRAP_FILE, bootstrap).await?;
    }
    store::format(fs, meta).await
}

/// Another of the node's directories may be nested in this one.
async fn require_empty(path: &Path, fs: &AnyFs, disks: &[NamedDisk]) -> Result<()> {
    let obstacles = store::obstacles_to_format(fs).await;
    let mut obstacles = obstacles.with_context(|| format!("cannot format {}", path.display()))?;
    obstacles.retain(|name| {
        !disks
            .iter()
            .any(|(other, _)| Path::new(&absolute(other)).starts_with(absolute(&path.join(name))))
    });
    let Some(first) = obstacles.first() else { return Ok(()) };
    Err(anyhow!(
        "cannot format {}: it is not empty (it contains {first:?}), and has no {file}. Use a new \
         or empty directory. If this is a log directory that has lost its {file}, restore that \
         file, or move the contents away and replace the directory as after a lost disk",
        path.display(),
        file = MetaProperties::FILE
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::collections::SortedSet;
    use klamm_sys::fs::Disk;

    struct Temp(tempfile::TempDir);

    impl Temp {
        fn new() -> Self {
            Self(tempfile::tempdir().expect("a temporary folder"))
        }

        fn disks(&self, names: &[&str]) -> Vec<NamedDisk> {
            names
                .iter()
                .map(|name| {
                    (
                        self.0.path().join(name),
                        AnyFs::new(
                            Disk::new(self.0.path().join(name)).expect("a temporary folder"),
                        ),
                    )
                })
                .collect()
        }
    }

    fn plan(node: i32, ignore_formatted: bool) -> Plan {
        Plan {
            owner: Identity { cluster: "some-cluster".to_owned(), node: BrokerId(node) },
            metadata_dir: DirId(0),
            metadata_id: Uuid::parse("AAAAAAAAAAAAAAAAAAABAA"),
            checkpoint: None,
            bootstrap: None,
            ignore_formatted,
        }
    }

    #[tokio::test]
    async fn a_formatted_directory_reads_back_and_is_not_formatted_again() {
        let temp = Temp::new();
        let disks = temp.disks(&["a", "b"]);
        assert!(matches!(read(&disks, DirId(0)).await, Ok(Found::Empty)));
        let made = format(&plan(3, false), &disks).await.expect("empty folders");
        let Ok(Found::Formatted(identity)) = read(&disks, DirId(0)).await else {
            panic!("just formatted")
        };
        assert_eq!(identity, Identity { cluster: "some-cluster".to_owned(), node: BrokerId(3) });
        assert_eq!(Some(made[0].1), plan(3, false).metadata_id);
        assert_ne!(made[0].1, made[1].1);
        assert!(
            format!("{:#}", format(&plan(3, false), &disks).await.expect_err("formatted"))
                .contains("already formatted")
        );
        assert_eq!(format(&plan(3, true), &disks).await.expect("nothing to do"), []);
    }

    #[tokio::test]
    async fn a_lost_directory_is_noticed_and_comes_back_with_a_new_id() {
        let temp = Temp::new();
        let disks = temp.disks(&["a", "b"]);
        let first = format(&plan(3, false), &disks).await.expect("empty folders");
        disks[1].1.remove_file(MetaProperties::FILE).await.expect("just made");
        assert!(
            format!("{:#}", read(&disks, DirId(0)).await.expect_err("one is missing"))
                .contains("--ignore-formatted")
        );
        let again = format(&plan(3, true), &disks).await.expect("one is missing");
        assert_eq!(again.len(), 1);
        assert_ne!(again[0].1, first[1].1, "a wiped disk must not vote twice");
    }

    #[tokio::test]
    async fn the_first_snapshot_goes_where_the_metadata_log_will_be_and_nowhere_over_another() {
        let temp = Temp::new();
        let disks = temp.disks(&["a", "b"]);
        let plan = || Plan {
            metadata_dir: DirId(1),
            checkpoint: Some(Bytes::from_static(b"voters")),
            ..plan(3, true)
        };
        let made = format(&plan(), &disks).await.expect("empty folders");
        assert_eq!(Some(made[0].1), plan().metadata_id, "it is the first one");
        let path =
            temp.0.path().join("b/__cluster_metadata-0/00000000000000000000-0000000000.checkpoint");
        assert_eq!(std::fs::read(&path).expect("written"), b"voters");
        assert!(!temp.0.path().join("a/__cluster_metadata-0").exists());
        let other = Plan { metadata_id: Some(new_uuid()), ..plan() };
        assert!(
            format!("{:#}", format(&other, &disks).await.expect_err("another id"))
                .contains("differs from the one in --initial-controllers")
        );
        disks[1].1.remove_file(MetaProperties::FILE).await.expect("just made");
        assert_eq!(
            format(&plan(), &disks).await.expect("as after a crash within a format").len(),
            1
        );
        disks[1].1.remove_file(MetaProperties::FILE).await.expect("just made");
        std::fs::write(path.with_file_name("00000000000000000000.log"), b"").expect("a folder");
        assert!(
            format!("{:#}", format(&plan(), &disks).await.expect_err("an old log"))
                .contains("it is not empty")
        );
    }

    #[tokio::test]
    async fn only_empty_directories_are_formatted() {
        let temp = Temp::new();
        let disks = temp.disks(&["a", "b", "a/nested"]);
        std::fs::create_dir(temp.0.path().join("a/lost+found")).expect("a folder");
        for name in ["report.tmp", ".profile", "durable-bounds.tmp"] {
            std::fs::write(temp.0.path().join("b").join(name), "").expect("a file");
            assert!(
                format!("{:#}", format(&plan(3, true), &disks).await.expect_err(name))
                    .contains(name)
            );
            std::fs::remove_file(temp.0.path().join("b").join(name)).expect("it is still there");
            assert_eq!(
                ["a", "b"].map(|dir| std::fs::read_dir(temp.0.path().join(dir))
                    .expect("a folder")
                    .count()),
                [2, 0],
                "nothing is written"
            );
        }
        assert_eq!(format(&plan(3, false), &disks).await.expect("they are empty").len(), 3);
    }

    #[tokio::test]
    async fn an_interrupted_format_is_repeated_without_its_voters_and_users() {
        let temp = Temp::new();
        let (disks, content) = (temp.disks(&["a"]), Some(Bytes::from_static(b"old")));
        format(&Plan { checkpoint: content.clone(), bootstrap: content, ..plan(3, false) }, &disks)
            .await
            .expect("an empty folder");
        std::fs::rename(
            temp.0.path().join("a/meta.properties"),
            temp.0.path().join("a/meta.properties.tmp"),
        )
        .expect("just made");
        format(&Plan { metadata_id: None, ..plan(3, false) }, &disks)
            .await
            .expect("it holds no data");
        assert!(
            !temp.0.path().join("a/bootstrap.checkpoint").exists()
                && !temp.0.path().join("a/__cluster_metadata-0").exists()
        );
    }

    #[tokio::test]
    async fn directories_of_two_nodes_do_not_mix() {
        let temp = Temp::new();
        let disks = temp.disks(&["a", "b"]);
        format(&plan(3, false), &disks[..1]).await.expect("an empty folder");
        format(&Plan { metadata_id: None, ..plan(4, false) }, &disks[1..])
            .await
            .expect("an empty folder");
        assert!(
            format!("{:#}", read(&disks, DirId(0)).await.expect_err("two nodes"))
                .contains("belongs to node 4")
        );
    }

    #[test]
    fn the_list_of_first_controllers() {
        let list = "1@127.0.0.1:9093:AAAAAAAAAAAAAAAAAAABAA, 2@host-b:9094:AAAAAAAAAAAAAAAAAAACAA";
        let got = voters(list).expect("well-formed");
        assert_eq!(
            got.iter().map(|v| format!("{} {}", v.node, v.address)).collect::<Vec<_>>(),
            ["1 127.0.0.1:9093", "2 host-b:9094"]
        );
        for bad in [
            "",
            "1@h:AAAAAAAAAAAAAAAAAAABAA",
            "x@h:1:AAAAAAAAAAAAAAAAAAABAA",
            "1@h:1:short",
            "1@h:1:AAAAAAAAAAAAAAAAAAABAA,1@h:2:AAAAAAAAAAAAAAAAAAACAA",
        ] {
            assert!(voters(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn new_ids_differ_and_suit_a_command_line() {
        let ids = (0..200).map(|_| new_uuid().to_string()).collect::<SortedSet<_>>();
        assert_eq!(ids.len(), 200);
        assert!(ids.iter().all(|id| !id.starts_with('-')));
    }
}
