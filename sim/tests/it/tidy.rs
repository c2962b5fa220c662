//! Rules for the structure of the source code: which modules may import which.

mod imports;

use imports::{Crate, Imports};
use proc_macro2::{TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

/// The root files of all crates, relative to the workspace.
fn roots() -> Vec<String> {
    let manifest = include_str!("../../../Cargo.toml");
    let (_, rest) = manifest.split_once("members = [").expect("it is a workspace");
    let (members, _) = rest.split_once(']').expect("the list ends");
    let root = |member: &str| {
        format!("{member}/src/{}.rs", if member == "jepsen" { "main" } else { "lib" })
    };
    members.split('"').skip(1).step_by(2).map(root).collect()
}

/// Parses the crate with this root file, relative to the workspace.
fn workspace_crate(root: &str) -> Crate {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    Crate::parse(Path::new(root), &|path| std::fs::read_to_string(workspace.join(path)).ok())
}

/// The shortest import cycle through each module that is on one, as `a -> b -> a`.
fn cycles(imports: &Imports) -> Vec<String> {
    let shortest = |start: &String| {
        let (mut paths, mut seen) = (VecDeque::from([vec![start.as_str()]]), BTreeSet::new());
        while let Some(path) = paths.pop_front() {
            for next in &imports[path[path.len() - 1]] {
                let longer = [&path[..], &[next.as_str()]].concat();
                if next == start {
                    return Some(longer.join(" -> "));
                }
                paths.extend(seen.insert(next).then_some(longer));
            }
        }
        None
    };
    imports.keys().filter_map(shortest).collect()
}

#[test]
fn top_level_modules_have_no_import_cycles() {
    let in_crate = |root: &String| {
        let found = cycles(&workspace_crate(root).imports(&[]));
        found.into_iter().map(|cycle| format!("{root}: {cycle}")).collect::<Vec<_>>()
    };
    let found: Vec<String> = roots().iter().flat_map(in_crate).collect();
    assert!(
        found.is_empty(),
        "import cycles; move the shared items into a lower module and re-export them:\n{}",
        found.join("\n")
    );
}

#[test]
fn the_modules_within_a_folder_of_the_node_have_no_import_cycles() {
    for (root, folder) in [
        ("node/src/lib.rs", "monitoring"),
        ("node/server/src/lib.rs", "bootstrap"),
        ("node/server/src/lib.rs", "security"),
    ] {
        assert_eq!(cycles(&workspace_crate(root).imports(&[folder])), [""; 0], "in {folder}");
    }
}

/// The store's modules from the lowest layer to the highest, as in `node/store/src/lib.rs`.
const STORE_LAYERS: [&[&str]; 12] = [
    &["tasks", "options", "pacer"],
    &["completions", "queue", "permits"],
    &["format"],
    &["segment"],
    &["directory", "journal"],
    &["recovery", "legacy"],
    &["log", "repair", "takeover"],
    &["commit", "compaction"],
    &["operations", "close", "router"],
    &["worker"],
    &["open"],
    &["contract"],
];

#[test]
fn store_components_import_only_lower_layers() {
    let store = workspace_crate("node/store/src/lib.rs");
    let layer = |module: &str| {
        let found = STORE_LAYERS.iter().position(|layer| layer.contains(&module));
        found.unwrap_or_else(|| {
            panic!(
                "store::{module} is in no layer; add it here and to the table in \
                 node/store/src/lib.rs"
            )
        })
    };
    for (from, all) in &store.imports(&[]) {
        let own = layer(from);
        let wrong: Vec<_> = all.iter().filter(|to| layer(to) >= own).collect();
        assert!(wrong.is_empty(), "store::{from} imports its own or a higher layer: {wrong:?}");
        assert_eq!(cycles(&store.imports(&[from])), [""; 0], "in node/store/src/{from}");
    }
}

/// The broker's modules from the lowest layer to the highest. `Broker` itself is above all of them.
const BROKER_LAYERS: [&[&str]; 8] = [
    &["config", "io", "health_reports", "log_ends", "record_check"],
    &["effect"],
    &["context"],
    &["storage", "legacy"],
    &["replica"],
    &["metadata", "fetcher", "alter_partition", "maintenance"],
    &["coordination", "controller", "lifecycle", "dir_health", "tiering"],
    &["api"],
];

/// The modules that may name `Broker`: its routing, and read-only access to it.
const BROKER_TOP: [&str; 6] = ["input", "inputs", "requests", "events", "view", "metrics"];

#[test]
fn broker_components_import_only_lower_layers() {
    let layer = |module: &str| {
        let top = BROKER_TOP.contains(&module).then_some(BROKER_LAYERS.len());
        let found = BROKER_LAYERS.iter().position(|layer| layer.contains(&module)).or(top);
        found.unwrap_or_else(|| {
            panic!(
                "broker::{module} is in no layer; add it here and to the table in \
                 core/src/broker/mod.rs"
            )
        })
    };
    let imports = workspace_crate("core/src/lib.rs").imports(&["broker"]);
    let edges = imports.iter().flat_map(|(from, all)| all.iter().map(move |to| (from, to)));
    let wrong: Vec<_> = edges
        .filter(|(from, to)| layer(from) < BROKER_LAYERS.len() && layer(to) >= layer(from))
        .collect();
    assert!(
        wrong.is_empty(),
        "a component imports its own or a higher layer; report upwards with an event: {wrong:?}"
    );
}

#[test]
fn broker_components_do_not_name_the_broker() {
    let broker = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/src/broker");
    let mut paths: Vec<_> = BROKER_LAYERS
        .iter()
        .flat_map(|layer| layer.iter())
        .map(|module| broker.join(module))
        .collect();
    while let Some(path) = paths.pop() {
        if let Ok(entries) = std::fs::read_dir(&path) {
            paths.extend(entries.map(|entry| entry.expect("the folder can be listed").path()));
            // A module can have both `name.rs` and a folder.
            if !path.with_extension("rs").exists() {
                continue;
            }
        }
        let source = std::fs::read_to_string(path.with_extension("rs"))
            .expect("the module has a source file");
        let tokens = source.parse().expect("the source is valid Rust");
        assert!(
            !has_identifier(tokens, "Broker"),
            "{} names `Broker`; pass it the components that it needs",
            path.display()
        );
    }
}

/// Whether `name` occurs other than as an enum variant (`Kind::Broker`).
fn has_identifier(tokens: TokenStream, name: &str) -> bool {
    let mut is_after_type = false;
    tokens.into_iter().any(|token| match token {
        TokenTree::Group(group) => has_identifier(group.stream(), name),
        TokenTree::Ident(ident) => {
            let is_variant = std::mem::replace(
                &mut is_after_type,
                ident.to_string().starts_with(char::is_uppercase),
            );
            ident == name && !is_variant
        }
        TokenTree::Punct(punct) => {
            is_after_type &= punct.as_char() == ':';
            false
        }
        TokenTree::Literal(_) => false,
    })
}

/// Parses a crate from (path, source) pairs; its root is `lib.rs`.
fn example(files: &[(&str, &str)]) -> Crate {
    let files: BTreeMap<&Path, &str> =
        files.iter().map(|(path, source)| (Path::new(*path), *source)).collect();
    Crate::parse(Path::new("lib.rs"), &|path| files.get(path).map(|source| (*source).to_owned()))
}

#[test]
fn a_cycle_is_reported() {
    let example = example(&[
        ("lib.rs", "mod a; mod b; mod c; mod d;"),
        ("a.rs", "mod inner;"),
        ("a/inner.rs", "use super::super::{b::{One, Two}};"),
        ("b/mod.rs", "fn f() { crate::c::g() }"),
        ("c.rs", "use crate::a;"),
        ("d.rs", "use crate::a::Item;"),
    ]);
    assert_eq!(
        cycles(&example.imports(&[])),
        ["a -> b -> c -> a", "b -> c -> a -> b", "c -> a -> b -> c"]
    );
}

#[test]
fn imports_are_found_in_any_form_except_tests_and_comments() {
    let imports_b = |source: &str| {
        let example = example(&[
            ("lib.rs", "mod a; mod b; pub use b::Item as Exported;"),
            ("a.rs", source),
            ("b.rs", ""),
        ]);
        example.imports(&[])["a"].contains("b")
    };
    for source in [
        "use crate::{b::{self as other}};",
        "use super::b::*;",
        "use crate::Exported;",
        "use super::*; fn f(_: b::Item) {}",
        "struct S(Vec<crate::b::Item>);",
        "fn f() { assert!(g(crate::b::LIMIT)); }",
        "macro_rules! m { () => { $crate::b::f() } }",
        "mod inline { use super::super::b; }",
        "#[cfg(not(test))] use crate::b;",
        "#[cfg(any(test, feature = \"sim\"))] use crate::b;",
    ] {
        assert!(imports_b(source), "missed: {source}");
    }
    for source in [
        "/// See [`crate::b`].\nfn f() -> &'static str { \"crate::b\" } // crate::b",
        "#[cfg(test)] mod tests;",
        "#[cfg(all(test, unix))] mod tests { use crate::b; }",
        "impl S { #[cfg(test)] fn f() { crate::b::g() } }",
        "use other_crate::b::Item;",
        "mod b {} use b::Item;",
    ] {
        assert!(!imports_b(source), "wrongly counted: {source}");
    }
}

#[test]
fn imports_between_the_children_of_a_nested_module_are_found() {
    let example = example(&[
        ("lib.rs", "mod broker; mod other {}"),
        ("broker.rs", "mod high; mod low; mod middle; use low::Item; struct Broker;"),
        ("broker/high.rs", "use crate::broker; fn f() { broker::middle::g() }"),
        ("broker/middle.rs", "use super::{Broker, Item};"),
        ("broker/low.rs", "use crate::other;"),
    ]);
    let imports = example.imports(&["broker"]);
    let edges: Vec<String> = imports
        .iter()
        .flat_map(|(from, all)| all.iter().map(move |to| format!("{from} -> {to}")))
        .collect();
    assert_eq!(edges, ["high -> middle", "middle -> low"]);
}
