//! Prints results as tables or as JSON.

use super::terminal;
use clap::Args;
use console::{Alignment, measure_text_width, pad_str};
use serde_json::Value;
use std::io;

/// Prints a line. A command goes on quietly if its output is piped to a program that has ended.
macro_rules! outln {
    ($($text:tt)*) => { $crate::cli::output::line(format_args!($($text)*)) };
}
pub(super) use outln;

pub(super) fn line(text: std::fmt::Arguments<'_>) {
    if let Err(error) = terminal::write_line(io::stdout(), text)
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        eprintln!("klamm: cannot write to standard output: {error}");
        std::process::exit(1);
    }
}

/// A name that a client chose, on one line and with its control and direction characters escaped,
/// wherever it is printed.
pub(super) fn printable(name: &str) -> String {
    name.chars()
        .map(|c| if terminal::is_unsafe(c) { c.escape_debug().to_string() } else { c.to_string() })
        .collect()
}

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Output {
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl Output {
    /// Prints a table, or `if_empty` in place of a text table without rows.
    pub(super) fn list(self, table: &Table, if_empty: &str) {
        if self.json {
            outln!("{}", table.to_json());
        } else if table.is_empty() {
            outln!("{if_empty}");
        } else {
            table.print();
        }
    }
}

#[derive(Debug)]
pub(super) struct Table {
    heading: Vec<&'static str>,
    rows: Vec<Vec<Value>>,
}

impl Table {
    pub(super) fn new<const N: usize>(
        heading: [&'static str; N],
        rows: impl IntoIterator<Item = [Value; N]>,
    ) -> Self {
        Self { heading: heading.into(), rows: rows.into_iter().map(Vec::from).collect() }
    }

    /// Adds the columns of a table with as many rows.
    pub(super) fn append_columns(&mut self, other: Self) {
        self.heading.extend(other.heading);
        self.rows.iter_mut().zip(other.rows).for_each(|(row, more)| row.extend(more));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// An array with one object per row. The heading `LOG END` becomes the key `log_end`.
    pub(super) fn to_json(&self) -> Value {
        let keys: Vec<String> =
            self.heading.iter().map(|name| name.to_lowercase().replace(' ', "_")).collect();
        self.rows
            .iter()
            .map(|row| keys.iter().cloned().zip(row.iter().cloned()).collect::<Value>())
            .collect()
    }

    pub(super) fn print(&self) {
        let heading = self.heading.iter().map(|name| (*name).to_owned()).collect();
        columns(
            &[heading]
                .into_iter()
                .chain(self.rows.iter().map(|row| row.iter().map(cell).collect()))
                .collect::<Vec<_>>(),
        );
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(text),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(","),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

/// Prints rows of printable text in aligned columns.
pub(super) fn columns(rows: &[Vec<String>]) {
    for line in align(rows) {
        outln!("{line}");
    }
}

fn align(rows: &[Vec<String>]) -> Vec<String> {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        rows.iter()
            .filter_map(|row| row.get(column))
            .map(|cell| measure_text_width(cell))
            .max()
            .unwrap_or(0)
    };
    let widths = (0..count).map(width).collect::<Vec<_>>();
    let line = |row: &Vec<String>| {
        let pad = |(cell, width): (&String, &usize)| {
            pad_str(cell, *width, Alignment::Left, None).into_owned()
        };
        row.iter().zip(&widths).map(pad).collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// Broker ids as a cell.
pub(super) fn ids(ids: &[klamm_protocol::id::BrokerId]) -> Value {
    ids.iter().map(|id| id.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_by_their_width_on_a_terminal() {
        let rows = ["注文", "e\u{301}", "abc"].map(|name| vec![name.to_owned(), "1".to_owned()]);
        assert_eq!(align(&rows), ["注文  1", "e\u{301}     1", "abc   1"]);
    }
}
