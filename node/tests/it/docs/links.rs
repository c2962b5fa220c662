//! Every relative link in `README.md` and `docs/` points to an existing file, and every anchor to a
//! heading in it.

use super::{files_under, read, repository};
use crate::node::Folder;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use std::collections::BTreeSet;
use std::path::Path;

#[test]
fn relative_links_resolve() {
    let mut pages = files_under(&repository().join("docs"), "md");
    pages.push(repository().join("README.md"));
    let report = |page: &Path| {
        broken_links(page)
            .into_iter()
            .map(|link| format!("{}: {link}", page.display()))
            .collect::<Vec<_>>()
    };
    let broken: Vec<String> = pages.iter().flat_map(|page| report(page)).collect();
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn missing_files_and_anchors_are_detected() {
    let folder = Folder::new("docs-links");
    std::fs::create_dir_all(folder.path()).expect("a temporary directory");
    let write = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).expect("a temporary file")
    };
    write(
        "other.md",
        "# The `log.dirs` key (KIP-113)\n## Limits\n## Limits\n```sh\n# comment\n```\n",
    );
    write(
        "page.md",
        "# Top\n\
         [a](other.md#the-logdirs-key-kip-113) [b](other.md#limits-1) [c](#top) [d](.) [e](https://example.org/x) `[f](code.md)`\n\n\
         | Broken |\n|---|\n| [g](missing.md) ![h](missing.png) [i](other.md#comment) [j](#limits) |\n",
    );
    assert_eq!(
        broken_links(&folder.path().join("page.md")),
        ["missing.md", "missing.png", "other.md#comment", "#limits"]
    );
}

fn broken_links(page: &Path) -> Vec<String> {
    let text = read(page);
    let destinations = parse(&text).filter_map(|event| {
        let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event else {
            return None;
        };
        Some(dest_url.into_string())
    });
    let is_external = |link: &str| link.contains("://") || link.starts_with("mailto:");
    destinations.filter(|link| !is_external(link) && !resolves(page, link)).collect()
}

fn resolves(page: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() {
        page.to_owned()
    } else {
        page.parent().expect("a file in a directory").join(path)
    };
    target.exists()
        && (anchor.is_empty() || (target.is_file() && anchors(&read(&target)).contains(anchor)))
}

/// The anchors that GitHub gives to the headings of a page. A repeated heading gets the suffix
/// `-1`, `-2` and so on.
fn anchors(text: &str) -> BTreeSet<String> {
    let (mut anchors, mut heading) = (BTreeSet::new(), String::new());
    for event in parse(text) {
        if let Event::Start(Tag::Heading { .. }) = event {
            heading.clear();
        } else if let Event::Text(words) | Event::Code(words) = event {
            heading.push_str(&words);
        } else if let Event::End(TagEnd::Heading(_)) = event {
            let slug: String = heading
                .to_lowercase()
                .replace(' ', "-")
                .matches(|c: char| c.is_alphanumeric() || "-_".contains(c))
                .collect();
            let mut candidates =
                std::iter::once(slug.clone()).chain((1..).map(|n| format!("{slug}-{n}")));
            anchors.insert(
                candidates
                    .find(|candidate| !anchors.contains(candidate))
                    .expect("an endless sequence"),
            );
        }
    }
    anchors
}

fn parse(text: &str) -> Parser<'_> {
    Parser::new_ext(text, Options::ENABLE_TABLES)
}
