//! Checks of the manual: the pages in `docs/reference` match the code, and links resolve.
//!
//! `UPDATE_EXPECT=1 cargo test --workspace --test it -- docs::` regenerates the reference pages.

mod apis;
mod config;
mod links;
mod metrics;
mod mutants;
mod rust;

use std::path::{Path, PathBuf};

const REGENERATE: &str = "UPDATE_EXPECT=1 cargo test --workspace --test it -- docs::";

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace")
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

/// The files with this extension in `directory` and its subdirectories, sorted by path.
fn files_under(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).expect("a directory of the repository") {
        let path = entry.expect("a readable entry").path();
        if path.is_dir() {
            files.extend(files_under(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// A Markdown table, without a final newline.
fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut lines = vec![format!("| {} |", header.join(" | ")), format!("|{}", "---|".repeat(N))];
    lines
        .extend(rows.into_iter().map(|cells| {
            format!("| {} |", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
        }));
    lines.join("\n")
}

/// Fails if `docs/reference/NAME` differs from `content`. With `UPDATE_EXPECT=1`, writes the page
/// instead.
fn assert_page_is_current(name: &str, content: &str) {
    let path = repository().join("docs/reference").join(name);
    let expected =
        format!("<!-- Generated from the code. Do not edit; run `{REGENERATE}` -->\n\n{content}");
    if std::env::var_os("UPDATE_EXPECT").is_some_and(|value| value == "1") {
        std::fs::write(&path, &expected).expect("a writable checkout");
    }
    let committed = read(&path);
    let equal_lines =
        committed.lines().zip(expected.lines()).take_while(|(old, new)| old == new).count();
    let line_of =
        |text: &str| text.lines().nth(equal_lines).unwrap_or("(end of the page)").to_owned();
    assert!(
        committed == expected,
        "docs/reference/{name} is out of date at line {}\n  page: {}\n  code: {}\nregenerate it with `{REGENERATE}`",
        equal_lines + 1,
        line_of(&committed),
        line_of(&expected),
    );
}
