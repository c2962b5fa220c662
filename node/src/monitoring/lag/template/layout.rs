//! Formats a time by a Go layout, which spells out the reference time
//! `Mon Jan 2 15:04:05 MST 2006`. Always in UTC.

use jiff::Timestamp;

/// The elements of a layout and their `strftime` equivalents. One that is a prefix of another comes
/// after it.
const ELEMENTS: &[(&str, &str)] = &[
    ("January", "%B"),
    ("Jan", "%b"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("MST", "UTC"),
    ("2006", "%Y"),
    ("002", "%j"),
    ("01", "%m"),
    ("02", "%d"),
    ("03", "%I"),
    ("04", "%M"),
    ("05", "%S"),
    ("06", "%y"),
    ("15", "%H"),
    ("_2006", "_%Y"),
    ("_2", "%e"),
    ("1", "%-m"),
    ("2", "%-d"),
    ("3", "%-I"),
    ("4", "%-M"),
    ("5", "%-S"),
    ("PM", "%p"),
    ("pm", "%P"),
    ("Z07:00", "Z"),
    ("Z0700", "Z"),
    ("Z07", "Z"),
    ("-07:00", "+00:00"),
    ("-0700", "+0000"),
    ("-07", "+00"),
    (".000000000", ".%9f"),
    (".000000", ".%6f"),
    (".000", ".%3f"),
    (".999999999", "%.f"),
    (".999999", "%.f"),
    (".999", "%.f"),
    ("%", "%%"),
];

pub(super) fn format(time: Timestamp, layout: &str) -> String {
    let (mut pattern, mut rest) = (String::new(), layout);
    while let Some(next) = rest.chars().next() {
        let literal = &rest[..next.len_utf8()];
        let (element, equivalent) = ELEMENTS
            .iter()
            .copied()
            .find(|(element, _)| rest.starts_with(element))
            .unwrap_or((literal, literal));
        pattern += equivalent;
        rest = &rest[element.len()..];
    }
    time.strftime(&pattern).to_string()
}
