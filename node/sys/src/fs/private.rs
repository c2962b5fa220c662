//! Keeps files and folders from other users. What the owner's group may do is left to the umask.

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

const OTHERS: u32 = 0o007;
const STICKY: u32 = 0o1000;

/// Covers everything that the process creates, also through libraries.
#[cfg(feature = "http")]
pub fn restrict_umask() {
    use rustix::fs::Mode;
    let inherited = rustix::process::umask(Mode::RWXO);
    rustix::process::umask(inherited | Mode::RWXO);
}

/// Opens for reading and writing. The mode also holds under a default ACL, which overrides the
/// umask, and in a program that embeds the node.
pub(super) fn file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o666 & !OTHERS);
    options
}

pub(super) fn folder() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o777 & !OTHERS);
    builder
}

/// Takes the access of others from one file or folder. A sticky folder, such as `/tmp`, is shared
/// on purpose and stays so.
pub fn revoke(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & OTHERS == 0 || mode & STICKY != 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS))
}

/// The same for a folder and the files in it. The folder comes last, so one that is private already
/// need not be listed.
pub(super) fn revoke_with_files(path: &Path) -> io::Result<()> {
    let meta = fs::metadata(path)?;
    if meta.is_dir() && meta.permissions().mode() & OTHERS != 0 {
        for entry in fs::read_dir(path)?.flatten().filter(|entry| entry.path().is_file()) {
            // The folder protects a file that belongs to another user.
            let _ = revoke(&entry.path());
        }
    }
    revoke(path)
}
