//! The store on the real disk keeps its contract.

use super::disk::block_on;
use bytes::Bytes;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::{BrokerId, DirId, LogId, Offset, Ticket, Uuid};
use klamm_store::{Identity, MetaProperties, Opened, Options, contract, format, open};
use klamm_sys::fs::{AnyFs, Disk, DiskFile, Entry, Fs, Open, Space};
use std::io;

fn owner() -> Identity {
    Identity { cluster: "a-cluster".to_owned(), node: BrokerId(1) }
}

/// A store that is dropped leaves the operations behind that it has begun on other threads, where a
/// killed process would not. One thread for all of them ends those before the next store's first.
#[test]
fn the_contract_holds_on_the_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let runtime =
        tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
    runtime.block_on(contract::suite(|name| AnyFs::new(Disk::new(dir.path().join(name)).unwrap())));
}

/// A runtime gives each poll a budget; the store, which does all its work in one, must not wait for
/// more of it.
#[test]
fn many_operations_end_in_one_poll_of_a_runtime() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        let disk = AnyFs::new(Disk::new(dir.path()).unwrap());
        let properties = MetaProperties { owner: owner(), directory: Uuid([1; 16]) };
        format(&disk, &properties).await.unwrap();
        let Opened { mut store, .. } =
            open(vec![(DirId(0), disk)], &owner(), Options::default()).await;
        for n in 0..300 {
            let op = StoreOp::Create {
                log: LogId(n),
                dir: DirId(0),
                name: format!("t-{n}"),
                topic: Uuid::ZERO,
            };
            store.start(Ticket(n), op);
        }
        for _ in 0..300 {
            assert_eq!(store.completion().await.1, Ok(Stored::Done));
        }
        for n in 0..300 {
            let batches = vec![contract::batch(0, 0, 1, 0, 10)];
            store
                .start(Ticket(1000 + n), StoreOp::Append { log: LogId(n), at: Offset(0), batches });
            store.start(Ticket(2000 + n), StoreOp::Sync { log: LogId(n) });
        }
        for _ in 0..600 {
            store.completion().await.1.unwrap();
        }
        assert_eq!(store.close(Bytes::new()).await, [(DirId(0), Ok(()))]);
    });
}

/// A metadata snapshot is read whole at startup, however large the cluster is.
#[test]
fn snapshots_of_any_size_and_the_quorums_state_are_handed_over_and_left_alone() {
    const FOLDER: &str = "__cluster_metadata-0";
    let dir = tempfile::tempdir().unwrap();
    let large = vec![7; 20 << 20];
    let files = [
        ("00000000000000000000-0000000000.checkpoint", &b"first"[..]),
        ("00000000000000000900-0000000003.checkpoint", &large),
        ("00000000000000000950-0000000003.checkpoint.part", b"half"),
        ("quorum-state", b"{}"),
    ];
    block_on(async {
        let disk = AnyFs::new(Disk::new(dir.path()).unwrap());
        let properties = MetaProperties {
            owner: Identity { cluster: "c".into(), node: BrokerId(1) },
            directory: Uuid([1; 16]),
        };
        format(&disk, &properties).await.unwrap();
        std::fs::create_dir(dir.path().join(FOLDER)).unwrap();
        for (name, bytes) in files.iter() {
            std::fs::write(dir.path().join(FOLDER).join(name), bytes).unwrap();
        }
        for _ in 0..2 {
            let disk = AnyFs::new(Disk::new(dir.path()).unwrap());
            let identity = Identity { cluster: "c".into(), node: BrokerId(1) };
            let Opened { store, dirs } =
                open(vec![(DirId(0), disk)], &identity, Options::default()).await;
            let found = dirs[0].1.as_ref().unwrap();
            assert_eq!(found.logs[0].name, FOLDER);
            let saved: Vec<(&str, usize)> = found
                .saved
                .iter()
                .map(|(name, bytes)| (name.rsplit('/').next().unwrap(), bytes.len()))
                .collect();
            assert_eq!(saved, [(files[0].0, 5), (files[1].0, large.len()), (files[3].0, 2)]);
            assert_eq!(store.close(Bytes::new()).await, [(DirId(0), Ok(()))]);
        }
    });
    assert!(files.iter().all(|(name, _)| dir.path().join(FOLDER).join(name).exists()));
}

/// Like NFS, it refuses to unlink the name that a deleted file has while it is open.
#[derive(Clone)]
struct Nfs(Disk);

impl Fs for Nfs {
    type File = DiskFile;

    async fn remove_file(&self, path: &str) -> io::Result<()> {
        if path.contains("/.nfs") {
            Err(io::ErrorKind::ResourceBusy.into())
        } else {
            self.0.remove_file(path).await
        }
    }
    async fn open(&self, path: &str, how: Open) -> io::Result<DiskFile> {
        self.0.open(path, how).await
    }
    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to).await
    }
    async fn create_dir(&self, path: &str) -> io::Result<()> {
        self.0.create_dir(path).await
    }
    async fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.0.remove_dir(path).await
    }
    async fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        self.0.list(path).await
    }
    async fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.0.sync_dir(path).await
    }
    async fn space(&self) -> io::Result<Space> {
        self.0.space().await
    }
    async fn lock(&self, path: &str) -> io::Result<DiskFile> {
        self.0.lock(path).await
    }
}

#[test]
fn on_nfs_the_folder_of_a_deleted_log_is_removed_when_its_files_are_closed() {
    let temp = tempfile::tempdir().unwrap();
    block_on(async {
        let (fs, dir, log) = (AnyFs::new(Nfs(Disk::new(temp.path()).unwrap())), DirId(0), LogId(0));
        format(&fs, &MetaProperties { owner: owner(), directory: Uuid([1; 16]) }).await.unwrap();
        let mut store = open(vec![(dir, fs)], &owner(), Options::default()).await.store;
        let mut run = async |op| {
            store.start(Ticket(1), op);
            store.completion().await.1.expect("the directory is online");
        };
        run(StoreOp::Create { log, dir, name: "t-0".to_owned(), topic: Uuid([2; 16]) }).await;
        std::fs::write(temp.path().join("t-0/.nfs0001"), "").unwrap();
        run(StoreOp::Delete { log, aside: false }).await;
        let deleted = temp.path().join(format!("t-0.{:032x}-delete", 0));
        while deleted.join("partition.metadata").exists() {
            run(StoreOp::Space { dir }).await;
        }
        std::fs::remove_file(deleted.join(".nfs0001")).unwrap();
        while deleted.exists() {
            run(StoreOp::Space { dir }).await;
        }
    });
}
