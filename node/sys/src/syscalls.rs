//! The system calls that only Linux has, and what other Unix systems do in their place. The tests
//! run both on Linux.
#![cfg(not(madsim))]

#[cfg(target_os = "linux")]
pub(crate) use linux::{
    evict, is_cached, preallocate, prefetch, read_if_cached, send_file, send_flags, start_writeback,
};
#[cfg(not(target_os = "linux"))]
pub(crate) use portable::{
    evict, is_cached, preallocate, prefetch, read_if_cached, send_file, send_flags, start_writeback,
};

#[cfg(target_os = "linux")]
mod linux {
    use rustix::fs::{Advice, FallocateFlags, StatFs, fadvise, fallocate, fstatfs};
    use rustix::io::{ReadWriteFlags, preadv2};
    use rustix::net::SendFlags;
    use std::ffi::{c_int, c_uint};
    use std::io::{self, IoSliceMut};
    use std::num::NonZeroU64;
    use std::os::fd::BorrowedFd;

    const SYNC_FILE_RANGE_WRITE: c_uint = 2;
    const EXT4_SUPER_MAGIC: rustix::fs::FsWord = 0xEF53;

    #[expect(unsafe_code, reason = "rustix lacks this call, which takes no pointer")]
    unsafe extern "C" {
        safe fn sync_file_range(file: BorrowedFd<'_>, at: i64, len: i64, flags: c_uint) -> c_int;
    }

    /// Reads as much as the page cache has. `None` if that would have to wait for the disk.
    pub(crate) fn read_if_cached(
        file: BorrowedFd<'_>,
        buffer: &mut [u8],
        at: u64,
    ) -> Option<usize> {
        preadv2(file, &mut [IoSliceMut::new(buffer)], at, ReadWriteFlags::NOWAIT).ok()
    }

    /// Whether the page cache holds the byte at `at`, or the file ends before it. False where the
    /// file system cannot tell, as overlayfs and FUSE cannot.
    pub(crate) fn is_cached(file: BorrowedFd<'_>, at: u64) -> bool {
        preadv2(file, &mut [IoSliceMut::new(&mut [0])], at, ReadWriteFlags::NOWAIT).is_ok()
    }

    /// Hints that these bytes will be read soon.
    pub(crate) fn prefetch(file: BorrowedFd<'_>, at: u64, len: usize) {
        let _ = fadvise(file, at, NonZeroU64::new(len as u64), Advice::WillNeed);
    }

    /// It must not wait for the writes: that would take their error from the next sync.
    pub(crate) fn start_writeback(file: BorrowedFd<'_>, at: u64, len: u64) {
        sync_file_range(file, at.cast_signed(), len.cast_signed(), SYNC_FILE_RANGE_WRITE);
    }

    pub(crate) fn evict(file: BorrowedFd<'_>, at: u64, len: u64) {
        let _ = fadvise(file, at, NonZeroU64::new(len), Advice::DontNeed);
    }

    /// Hints that these bytes will be written, if more than `min_free` bytes are free. Only ext4
    /// gets the hint: XFS allocates ahead by itself, and Btrfs would stop compressing the file.
    pub(crate) fn preallocate(file: BorrowedFd<'_>, at: u64, len: u64, min_free: u64) {
        let has_room = |stat: &StatFs| {
            u64::try_from(stat.f_bsize)
                .is_ok_and(|block| stat.f_bavail.saturating_mul(block) > min_free)
        };
        if fstatfs(file).is_ok_and(|stat| stat.f_type == EXT4_SUPER_MAGIC && has_room(&stat)) {
            let _ = fallocate(file, FallocateFlags::KEEP_SIZE, at, len);
        }
    }

    /// With `more`, the system may wait for what follows before it sends a packet.
    pub(crate) fn send_flags(more: bool) -> SendFlags {
        if more { SendFlags::MORE | SendFlags::NOSIGNAL } else { SendFlags::NOSIGNAL }
    }

    /// Sends up to `len` bytes of a file to a socket, and returns how many. That is 0 at the end of
    /// the file.
    pub(crate) fn send_file(
        socket: BorrowedFd<'_>,
        file: BorrowedFd<'_>,
        mut at: u64,
        len: usize,
    ) -> io::Result<usize> {
        Ok(rustix::fs::sendfile(socket, file, Some(&mut at), len)?)
    }
}

#[cfg(any(test, not(target_os = "linux")))]
mod portable {
    use rustix::net::SendFlags;
    use std::io;
    use std::os::fd::BorrowedFd;

    /// Without a read that cannot wait, every read goes to a thread that may.
    pub(crate) fn read_if_cached(_: BorrowedFd<'_>, _: &mut [u8], _: u64) -> Option<usize> {
        None
    }

    pub(crate) fn is_cached(_: BorrowedFd<'_>, _: u64) -> bool {
        false
    }

    pub(crate) fn prefetch(_: BorrowedFd<'_>, _: u64, _: usize) {}

    pub(crate) fn start_writeback(_: BorrowedFd<'_>, _: u64, _: u64) {}

    pub(crate) fn evict(_: BorrowedFd<'_>, _: u64, _: u64) {}

    pub(crate) fn preallocate(_: BorrowedFd<'_>, _: u64, _: u64, _: u64) {}

    /// Rust programs ignore SIGPIPE, so no flag is needed against it.
    pub(crate) fn send_flags(_: bool) -> SendFlags {
        SendFlags::empty()
    }

    pub(crate) fn send_file(
        _: BorrowedFd<'_>,
        _: BorrowedFd<'_>,
        _: u64,
        _: usize,
    ) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
mod tests {
    /// The same tests for each implementation.
    macro_rules! contract {
        ($system:ident) => {
            mod $system {
                use super::super::$system::*;
                use std::io::{ErrorKind, Read as _};
                use std::net::{TcpListener, TcpStream};
                use std::os::fd::AsFd as _;
                use std::os::unix::fs::FileExt as _;

                fn file_with(content: &[u8]) -> std::fs::File {
                    let file = tempfile::tempfile().unwrap();
                    file.write_all_at(content, 0).unwrap();
                    file
                }

                #[test]
                fn a_file_arrives_whole_through_a_socket_that_fills_up() {
                    let content: Vec<u8> = (0..24_u32 << 20).map(|at| (at % 251) as u8).collect();
                    let file = file_with(&content);
                    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
                    let sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
                    let mut receiver = listener.accept().unwrap().0;
                    sender.set_nonblocking(true).unwrap();
                    assert_eq!(rustix::net::send(&sender, &content[..7], send_flags(true)), Ok(7));
                    let (mut sent, mut received) = (7, Vec::new());
                    loop {
                        match send_file(sender.as_fd(), file.as_fd(), sent, 1 << 20) {
                            Ok(0) => break,
                            Ok(more) => sent += more as u64,
                            Err(full) if full.kind() == ErrorKind::WouldBlock => {
                                let waiting = sent - received.len() as u64;
                                receiver.by_ref().take(waiting).read_to_end(&mut received).unwrap();
                            }
                            Err(error)
                                if error.kind() == ErrorKind::Unsupported
                                    && stringify!($system) == "portable" =>
                            {
                                return;
                            }
                            Err(error) => panic!("{error}"),
                        }
                    }
                    assert!(!received.is_empty(), "the socket was never full");
                    drop(sender);
                    receiver.read_to_end(&mut received).unwrap();
                    assert!(received == content);
                }

                #[test]
                fn hints_lose_no_unsynced_bytes() {
                    let (content, mut read) = (vec![7; 1 << 20], Vec::new());
                    let mut file = file_with(&content);
                    preallocate(file.as_fd(), 1 << 19, 1 << 20, 0);
                    start_writeback(file.as_fd(), 0, 1 << 19);
                    evict(file.as_fd(), 0, 1 << 20);
                    file.read_to_end(&mut read).unwrap();
                    assert!(read == content);
                }

                #[test]
                fn nothing_is_preallocated_when_space_is_short() {
                    let file = file_with(b"");
                    preallocate(file.as_fd(), 0, 1 << 20, u64::MAX);
                    assert_eq!(rustix::fs::fstat(&file).unwrap().st_blocks, 0);
                }

                /// Like overlayfs and FUSE, procfs rejects reads that must not wait.
                #[test]
                #[cfg(target_os = "linux")]
                fn a_file_system_that_cannot_tell_counts_as_cold() {
                    assert!(!is_cached(std::fs::File::open("/proc/self/maps").unwrap().as_fd(), 0));
                }

                #[test]
                fn a_cached_read_gives_the_right_bytes_or_none() {
                    let (file, mut buffer) = (file_with(b"0123456789"), [0; 4]);
                    prefetch(file.as_fd(), 0, 10);
                    assert_eq!(
                        is_cached(file.as_fd(), 3),
                        read_if_cached(file.as_fd(), &mut buffer, 3).is_some()
                    );
                    assert!(
                        read_if_cached(file.as_fd(), &mut buffer, 3)
                            .is_none_or(|read| buffer[..read] == *b"3456")
                    );
                }
            }
        };
    }

    #[cfg(target_os = "linux")]
    contract!(linux);
    contract!(portable);
}
