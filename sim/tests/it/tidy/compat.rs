//! Only the `compat` modules may name what they define, whether by its own path or by a released one (docs/adr/0010).

use super::imports::{Crate, Module, Segments};
use super::{ROOTS, example, workspace_crate};
use std::collections::{BTreeMap, BTreeSet};

/// How many `use` declarations are followed to resolve one name. Glob imports can refer to each other in a loop.
const MAX_HOPS: usize = 6;

/// The modules of several crates. Each path starts with the name of a crate.
struct Workspace(BTreeMap<Segments, Module>);

impl Workspace {
    fn new<'a>(crates: impl IntoIterator<Item = (&'a str, Crate)>) -> Self {
        let modules =
            |(name, parsed): (&'a str, Crate)| parsed.0.into_iter().map(move |(path, it)| ([vec![name.to_owned()], path].concat(), it));
        Self(crates.into_iter().flat_map(modules).collect())
    }

    /// Each use of an adapter outside of the `compat` modules, as `module uses item`.
    fn uses_of_adapters(&self) -> Vec<String> {
        let is_adapter = |path: &Segments| path.get(1).is_some_and(|module| module == "compat");
        let mut found = BTreeSet::new();
        for (at, module) in self.0.iter().filter(|(at, _)| !is_adapter(at)) {
            let items = module.paths.iter().chain(&module.calls).filter_map(|path| self.resolve(at, path, MAX_HOPS));
            found.extend(items.filter(is_adapter).map(|item| format!("{} uses {}", at.join("::"), item.join("::"))));
        }
        found.into_iter().collect()
    }

    /// The module or item that a path in `at` leads to, through all re-exports. `None` for items of `at` and of other workspaces.
    fn resolve(&self, at: &[String], path: &[String], hops: usize) -> Option<Segments> {
        let mut current = if self.0.contains_key(&path[..1]) { path[..1].to_vec() } else { self.look_up(at, &path[0], hops)? };
        for name in &path[1..] {
            if self.0.contains_key(&current) {
                current = self.look_up(&current, name, hops).unwrap_or_else(|| [current, vec![name.clone()]].concat());
            }
        }
        Some(current)
    }

    /// A child or an import of a module.
    fn look_up(&self, at: &[String], name: &str, hops: usize) -> Option<Segments> {
        let (module, child) = (self.0.get(at)?, [at, &[name.to_owned()]].concat());
        match name {
            "crate" => Some(at[..1].to_vec()),
            "self" => Some(at.to_vec()),
            "super" => Some(at[..at.len() - 1].to_vec()),
            _ if self.0.contains_key(&child) => Some(child),
            _ => {
                let hops = hops.checked_sub(1)?;
                match module.aliases.get(name) {
                    Some(target) => self.resolve(at, target, hops),
                    None => module.globs.iter().find_map(|glob| self.look_up(&self.resolve(at, glob, hops)?, name, hops)),
                }
            }
        }
    }
}

#[test]
fn only_compat_modules_use_the_adapters() {
    let name = |root| match root {
        "core/src/lib.rs" => "klamm_core",
        "node/src/lib.rs" => "klamm",
        "sim/src/lib.rs" => "klamm_sim",
        "jepsen/src/lib.rs" => "klamm_jepsen",
        binary => binary,
    };
    let found = Workspace::new(ROOTS.map(|root| (name(root), workspace_crate(root)))).uses_of_adapters();
    // The names of the released keys are part of the tape format.
    let allowed = ["klamm_sim::world::chance uses klamm_core::compat::messages::ApiKey"];
    assert_eq!(found, allowed, "use the current types instead; docs/COMPATIBILITY.md lists them");
}

#[test]
fn an_adapter_is_found_by_any_path() {
    let is_found = |file: &str, source: &str| {
        let text = |name: &str, fixed: &str| format!("{fixed} {}", if name == file { source } else { "" });
        let base = example(&[
            ("lib.rs", "mod compat; pub mod wire; mod user;"),
            ("compat.rs", &text("compat", "pub mod extension {} pub struct Old; pub fn decode() {}")),
            ("wire.rs", &text("wire", "pub use crate::compat::{Old, decode, extension}; pub struct New;")),
            ("user.rs", &text("user", "")),
        ]);
        let other = example(&[("lib.rs", &text("other", "mod compat { use base::wire::Old; }"))]);
        !Workspace::new([("base", base), ("other", other)]).uses_of_adapters().is_empty()
    };
    for (file, source) in [
        ("user", "use crate::compat::Old;"),
        ("user", "pub(crate) use crate::compat::Old;"),
        ("user", "use super::wire::{Old as Renamed};"),
        ("user", "use crate::wire; fn f() { assert!(wire::extension::g()) }"),
        ("user", "use crate::wire::*; fn f(_: Old) {}"),
        ("wire", "fn f(_: Old) {}"),
        ("wire", "fn f() { decode() }"),
        ("other", "use base::wire::extension::Extension;"),
        ("other", "pub use base::wire::Old;"),
    ] {
        assert!(is_found(file, source), "missed in {file}: {source}");
    }
    for (file, source) in
        [("compat", "use crate::wire::Old;"), ("user", "use crate::wire::*; fn f(_: New) {}"), ("other", "use base::wire::New;")]
    {
        assert!(!is_found(file, source), "wrongly found in {file}: {source}");
    }
}
