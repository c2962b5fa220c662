//! The format version that a log directory records (docs/reference/compatibility.md).

use super::io::read_small;
use super::names::VERSION_FILE;
use super::replace::replace;
use super::state_file;
use klamm_protocol::guard;
use klamm_sys::fs::AnyFs;
use std::io;

/// The format version that this build writes, and the newest that it reads.
pub const FORMAT_VERSION: u32 = 12;

fn parse(content: &[u8]) -> Option<u32> {
    str::from_utf8(content).ok()?.trim_end().parse().ok()
}

/// Why this build cannot use a directory with this [`VERSION_FILE`], if that is intact and names a
/// newer version.
#[must_use]
pub fn newer_format(file: &[u8]) -> Option<String> {
    let version = parse(state_file::decode(VERSION_FILE, file)?)?;
    guard!(NewerFormatOpened, version > FORMAT_VERSION).then(|| {
        format!(
            "its file {VERSION_FILE} names format version {version}, but this release reads only \
             versions up to {FORMAT_VERSION}; run the newer release of klamm that wrote it"
        )
    })
}

/// The version of a directory; `None` before version 12, and if Apache Kafka has formatted it.
///
/// # Errors
/// `Unsupported` if the version is newer than this build's. Otherwise the file is corrupt, or the
/// disk has failed.
pub(crate) async fn read(fs: &AnyFs) -> io::Result<Option<u32>> {
    let Some(file) = read_small(fs, VERSION_FILE).await? else { return Ok(None) };
    if let Some(why) = newer_format(&file) {
        return Err(io::Error::new(io::ErrorKind::Unsupported, why));
    }
    let version = state_file::decode(VERSION_FILE, &file).and_then(parse);
    version.map(Some).ok_or_else(|| {
        io::Error::other(format!(
            "{VERSION_FILE} does not match its checksum. Delete it, unless a newer release of klamm \
             has used this directory"
        ))
    })
}

/// Records that a directory has the current format.
pub(crate) async fn record(fs: &AnyFs) -> io::Result<()> {
    replace(fs, VERSION_FILE, format!("{FORMAT_VERSION}\n").into()).await
}
