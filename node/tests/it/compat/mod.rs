//! The interfaces and data folders of all releases still work. See
//! `docs/reference/compatibility.md`.

mod cluster;
mod commands;
mod config;
mod data;
mod flags;
mod http;

use anyhow::Result;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A file under `tests/fixtures`.
fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

fn recorded(name: &str) -> String {
    let text = std::fs::read_to_string(path(name)).expect("a recorded file");
    assert!(!text.is_empty(), "{name} is empty");
    text
}

/// A release's list has only the lines that it added.
fn of_all_releases(name: &str) -> String {
    ["0.1.0", "ad398ea"].map(|release| recorded(&format!("{release}/{name}"))).concat()
}

/// Retries for up to two minutes, then fails with the last error.
async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> T {
    let mut last = "the first attempt did not finish".to_owned();
    let retries = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last = format!("{error:#}"),
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    };
    let result = tokio::time::timeout(Duration::from_mins(2), retries).await;
    result.unwrap_or_else(|_| panic!("{last}"))
}

#[test]
fn released_flags_are_accepted() {
    flags::assert_accepted(crate::process::KLAMM, &of_all_releases("flags-klamm.txt"));
}
