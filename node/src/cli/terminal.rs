//! Keeps records and names from controlling a terminal. All output of the commands passes through
//! [`escape`] if it goes to one.

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};

/// Replaces the standard macro in all commands.
macro_rules! println {
    ($($text:tt)*) => { $crate::cli::output::line(format_args!($($text)*)) };
}

/// Replaces the standard macro in all commands. There is nowhere to report that it has failed.
macro_rules! eprintln {
    ($($text:tt)*) => { drop($crate::cli::terminal::write_line(std::io::stderr(), format_args!($($text)*))) };
}

pub(super) fn write_line(
    mut out: impl Write + IsTerminal,
    text: std::fmt::Arguments<'_>,
) -> io::Result<()> {
    let line = format!("{text}\n");
    if out.is_terminal() {
        out.write_all(escape(line.as_bytes()).as_bytes())
    } else {
        out.write_all(line.as_bytes())
    }
}

/// Whether a character can start an escape sequence, move the cursor, or change the direction of
/// the text around it.
pub(super) fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Keeps line feeds and tabs. Other unsafe characters become `\u001b`, so that JSON keeps its
/// meaning, and bytes that are not UTF-8 become `\x9b`.
pub(super) fn escape(bytes: &[u8]) -> Cow<'_, str> {
    let needs_escape = |c: char| is_unsafe(c) && c != '\n' && c != '\t';
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.contains(needs_escape)
    {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if needs_escape(c) {
                escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
            } else {
                escaped.push(c);
            }
        }
        escaped.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_and_stray_bytes_are_escaped() {
        assert_eq!(escape("é\t€\n".as_bytes()), "é\t€\n");
        assert_eq!(escape(b"\x1b[2J\r\x07\x7f \x9b"), "\\u001b[2J\\u000d\\u0007\\u007f \\x9b");
        assert_eq!(escape("\u{9b}\u{202e}\u{2066}".as_bytes()), "\\u009b\\u202e\\u2066");
    }

    #[test]
    fn json_keeps_its_meaning() {
        let value = serde_json::json!({ "k\u{202e}": "\\\u{9b}\u{1b}\u{7f}" });
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&escape(value.to_string().as_bytes()))
                .unwrap(),
            value
        );
    }
}
