//! Reads a configuration file as text, in the encodings that editors save.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// A larger file is not a configuration file.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Reads UTF-8, UTF-16 or Latin-1, with or without a byte order mark.
pub fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the file is larger than {} MiB", FILE_BYTES_MAX >> 20),
        ));
    }
    decode(&bytes).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, "the file is not UTF-8, UTF-16 or Latin-1 text")
    })
}

pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => String::from_utf16le(rest).ok()?,
        [0xfe, 0xff, rest @ ..] => String::from_utf16be(rest).ok()?,
        [_, 0, ..] => String::from_utf16le(bytes).ok()?,
        [0, _, ..] => String::from_utf16be(bytes).ok()?,
        // Java reads Latin-1, but most files are written in UTF-8. Lines are decoded one by one: an
        // old comment must not garble a new value.
        _ => bytes
            .strip_prefix(b"\xef\xbb\xbf")
            .unwrap_or(bytes)
            .split_inclusive(|byte| b"\r\n".contains(byte))
            .map(utf8_or_latin1)
            .collect(),
    };
    (!text.contains('\0')).then_some(text)
}

fn utf8_or_latin1(line: &[u8]) -> String {
    std::str::from_utf8(line)
        .map_or_else(|_| line.iter().copied().map(char::from).collect(), str::to_owned)
}
