//! The Rust that the manual shows. `klamm-sim` compiles its code blocks as doctests.

use super::{files_under, read, repository};
use klamm::client::{Client, Connector};
use klamm::clock::Clock;
use klamm_core::client::share::{Command, ShareConsumer};
use std::path::Path;

#[test]
fn only_the_page_that_is_a_doctest_has_rust_blocks() {
    let mut pages = files_under(&repository().join("docs"), "md");
    pages.push(repository().join("README.md"));
    pages.retain(|page| read(page).contains("```rust"));
    assert_eq!(pages, [repository().join("docs/testing/applications.md")]);
}

#[expect(dead_code, reason = "it only has to compile")]
fn use_the_names_in_the_text(consumer: ShareConsumer, clock: Clock, command: Command) {
    let connector = Connector::from_file(Path::new("client.properties")).expect("it is valid");
    let mut client = Client::with_connector(consumer, clock, "example", connector);
    if matches!(command, Command::Poll { .. } | Command::Acknowledge { .. }) {
        client.tell(command);
    }
}
