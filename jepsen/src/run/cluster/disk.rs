//! Where one node keeps its data: a folder, or a file system of its own, which can stall, get full
//! and lose its power.
//!
//! It is ext4 on a loop device, and its power goes as xfstests cut it: from one moment on nothing
//! more reaches the device. What was not synced is then lost, or not, as on any disk.

use super::freeze::{Freezer, Stall};
use crate::run::world::run;
use anyhow::{Context as _, Result, anyhow, bail};
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// How large a disk of its own is. It holds the data of ten minutes many times, and is full within
/// a second.
const MIB: u64 = 256;
/// `EXT4_IOC_SHUTDOWN` without a last flush of the journal: a number that Linux never changes.
const CUT_POWER: &str = "import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], \
                         os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

pub(super) struct Disk {
    folder: PathBuf,
    /// The file that holds the file system, if it is one of its own.
    image: Option<PathBuf>,
}

impl Disk {
    /// A new disk at `folder`.
    pub(super) fn create(folder: &Path, own: bool) -> Result<Self> {
        let failed = |e: std::io::Error| anyhow!("{}: {e}", folder.display());
        fs::create_dir_all(folder).map_err(failed)?;
        let image = own.then(|| folder.with_extension("img"));
        let disk = Self { folder: folder.to_owned(), image };
        if let Some(image) = &disk.image {
            File::create(image).and_then(|file| file.set_len(MIB << 20)).map_err(failed)?;
            run("mkfs.ext4", &["-q", "-F", "-m", "0", &image.to_string_lossy()])?;
        }
        disk.mount()?;
        Ok(disk)
    }

    /// Leaves no room, to the last byte.
    pub(super) fn fill(&self) -> Result<()> {
        if !self.is_mounted() {
            bail!(
                "cannot fill the disk: {} is not on a dedicated file system",
                self.folder.display()
            );
        }
        let mut file =
            File::create(self.ballast()).with_context(|| self.folder.display().to_string())?;
        let chunk = vec![0; 1 << 20];
        // The error is what this is about.
        while file.write(&chunk).is_ok_and(|written| written > 0) {}
        Ok(())
    }

    pub(super) fn stall(&self, stall: Stall) -> Result<Freezer> {
        if self.image.is_none() || !self.is_mounted() {
            bail!(
                "cannot stall the disk: {} is not on a dedicated file system",
                self.folder.display()
            );
        }
        Freezer::start(&self.folder, stall)
    }

    /// Makes room again.
    pub(super) fn free(&self) -> Result<()> {
        fs::remove_file(self.ballast()).with_context(|| self.folder.display().to_string())
    }

    /// From now on nothing reaches the disk.
    pub(super) fn cut_power(&self) -> Result<()> {
        // A folder whose disk is not mounted belongs to the machine's own disk, which must keep its
        // power.
        if !self.is_mounted() {
            bail!(
                "cannot simulate a power loss: {} is not on a dedicated file system",
                self.folder.display()
            );
        }
        run("python3", &["-c", CUT_POWER, &self.folder.to_string_lossy()])
    }

    /// Recovers the data that had reached the disk. It must not be in use meanwhile.
    pub(super) fn restore_power(&self) -> Result<()> {
        self.unmount()?;
        self.mount()
    }

    /// Deletes it with all it holds.
    pub(super) fn remove(&self) -> Result<()> {
        self.unmount()?;
        let failed = |e: std::io::Error| anyhow!("{}: {e}", self.folder.display());
        fs::remove_dir_all(&self.folder).map_err(failed)?;
        self.image.iter().try_for_each(fs::remove_file).map_err(failed)
    }

    fn mount(&self) -> Result<()> {
        let Some(image) = &self.image else { return Ok(()) };
        let mounted =
            run("mount", &["-o", "loop", &image.to_string_lossy(), &self.folder.to_string_lossy()]);
        mounted.context(
            "cannot create a dedicated file system for a node (requires root and loop devices)",
        )
    }

    fn is_mounted(&self) -> bool {
        let device = |path: &Path| fs::metadata(path).map(|data| data.dev()).ok();
        device(&self.folder).is_some_and(|disk| Some(disk) != self.folder.parent().and_then(device))
    }

    fn unmount(&self) -> Result<()> {
        if self.image.is_none() { Ok(()) } else { run("umount", &[&self.folder.to_string_lossy()]) }
    }

    fn ballast(&self) -> PathBuf {
        self.folder.join("ballast")
    }
}
