//! Splits the input into lines. They end in LF or CRLF, or in CR if the input has no LF. Otherwise
//! a CR is part of a value.

use anyhow::{Result, bail};
use bytes::{Buf as _, Bytes, BytesMut};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

#[derive(Debug)]
pub(super) struct Lines {
    rest: BytesMut,
    /// The last byte of a line, once it is known.
    ending: Option<u8>,
    /// The size of the largest record. More input without an LF cannot be one line.
    line_bytes_max: usize,
    number: u64,
}

impl Lines {
    pub(super) fn new(line_bytes_max: usize) -> Self {
        Self { rest: BytesMut::new(), ending: None, line_bytes_max, number: 0 }
    }

    pub(super) fn push(&mut self, chunk: &[u8]) -> Result<()> {
        self.rest.extend_from_slice(chunk);
        if self.number == 0 && matches!(self.rest[..], [0xff, 0xfe, _, 0, ..] | [0xfe, 0xff, 0, ..])
        {
            bail!("the input is in UTF-16; convert it first, as with `iconv -f UTF-16 -t UTF-8`");
        }
        Ok(())
    }

    /// The next line without its end, and its number. What follows the last line break is a line
    /// once the input has ended.
    pub(super) fn next(&mut self, has_ended: bool) -> Option<(u64, Bytes)> {
        if self.ending.is_none() {
            let may_be_cr = has_ended || self.rest.len() > self.line_bytes_max;
            self.ending = (*b"\n\r")
                .into_iter()
                .find(|byte| (*byte == b'\n' || may_be_cr) && self.rest.contains(byte));
        }
        let mut line = match self.ending.and_then(|ending| memchr::memchr(ending, &self.rest)) {
            Some(at) => {
                let mut line = self.rest.split_to(at + 1);
                line.truncate(if line.ends_with(b"\r\n") { at - 1 } else { at });
                line.freeze()
            }
            None if has_ended && !self.rest.is_empty() => self.rest.split().freeze(),
            None => return None,
        };
        self.number += 1;
        if self.number == 1 && line.starts_with(BYTE_ORDER_MARK) {
            line.advance(BYTE_ORDER_MARK.len());
        }
        Some((self.number, line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(input: &str, has_ended: bool) -> Vec<Bytes> {
        let mut lines = Lines::new(10);
        lines.push(input.as_bytes()).unwrap();
        std::iter::from_fn(|| lines.next(has_ended)).map(|(_, line)| line).collect()
    }

    #[test]
    fn lines_are_cut_at_line_breaks_and_at_the_end() {
        assert_eq!(split("\u{feff}one\r\n\ntwo", false), ["one", ""]);
        assert_eq!(split("one\r\n\ntwo", true), ["one", "", "two"]);
    }

    #[test]
    fn a_carriage_return_ends_a_line_only_in_input_without_line_feeds() {
        assert_eq!(split("a\rb\r", true), ["a", "b"]);
        assert_eq!(split("a\rb\nc\rd", true), ["a\rb", "c\rd"]);
        assert_eq!(split("a\rb\r", false), [""; 0]);
        assert_eq!(split("first\rsecond\rthi", false), ["first", "second"]);
    }

    #[test]
    fn utf16_is_refused() {
        assert!(
            Lines::new(10)
                .push(b"\xff\xfea\0\n\0")
                .is_err_and(|why| why.to_string().contains("UTF-16"))
        );
    }
}
