//! Finds the imports between the modules of a crate by parsing its source. Code under
//! `#[cfg(test)]` is skipped.
//!
//! Only paths are followed. Calling a method of a type that is never named is not seen as an
//! import.

use proc_macro2::{TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Attribute, Meta, Token, UseTree};

/// For each child of a module, the other children that it or its descendants import.
pub(crate) type Imports = BTreeMap<String, BTreeSet<String>>;

/// The segments of a Rust path.
pub(super) type Segments = Vec<String>;

/// Returns the contents of a source file, if it exists.
type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// How many `use` declarations are followed to resolve one name. Glob imports can refer to each
/// other in a loop.
const MAX_HOPS: usize = 4;

/// The paths in one module, as written.
#[derive(Default)]
pub(super) struct Module {
    pub(super) paths: BTreeSet<Segments>,
    /// The names that `use` declarations bring into scope.
    pub(super) aliases: BTreeMap<String, Segments>,
    pub(super) globs: Vec<Segments>,
}

/// The modules of a crate, by their path from its root.
pub(crate) struct Crate(pub(super) BTreeMap<Segments, Module>);

impl Crate {
    /// Parses the root file and every module file that it declares.
    pub(crate) fn parse(root: &Path, read: Read<'_>) -> Self {
        let dir = root.parent().expect("a file has a parent directory").to_owned();
        let mut parser = Parser {
            read,
            modules: BTreeMap::from([(Vec::new(), Module::default())]),
            current: Vec::new(),
            dir,
        };
        parser.file(&[root.to_owned()]);
        Self(parser.modules)
    }

    /// The imports between the children of `parent`: `&[]` for the crate root, `&["broker"]` for
    /// `crate::broker`.
    ///
    /// A name that `parent` re-exports counts as an import of the child it comes from. Items that
    /// `parent` defines itself do not count.
    pub(crate) fn imports(&self, parent: &[&str]) -> Imports {
        let parent: Segments = parent.iter().map(|&segment| segment.to_owned()).collect();
        assert!(self.0.contains_key(&parent), "there is no module {}", parent.join("::"));
        let name_in_parent = |path: &[String]| path.strip_prefix(&parent[..])?.first().cloned();
        let mut imports = Imports::new();
        for (at, module) in &self.0 {
            let Some(child) = name_in_parent(at) else { continue };
            let names = module
                .paths
                .iter()
                .filter_map(|path| name_in_parent(&self.resolve(at, path, MAX_HOPS)?));
            let targets = names
                .filter_map(|name| name_in_parent(&self.resolve(&parent, &[name], MAX_HOPS)?));
            imports
                .entry(child.clone())
                .or_default()
                .extend(targets.filter(|target| *target != child));
        }
        imports
    }

    /// The path from the crate root for a path written in module `at`. `None` for other crates and
    /// for items of `at` itself.
    fn resolve(&self, at: &[String], path: &[String], hops: usize) -> Option<Segments> {
        let (first, rest) = path.split_first()?;
        match first.as_str() {
            "crate" => Some(rest.to_vec()),
            "self" => Some([at, rest].concat()),
            "super" if rest.first().is_some_and(|next| next == "super") => {
                self.resolve(at.split_last()?.1, rest, hops)
            }
            "super" => Some([at.split_last()?.1, rest].concat()),
            _ if self.0.contains_key(&[at, &path[..1]].concat()) => Some([at, path].concat()),
            _ => {
                let (module, hops) = (self.0.get(at)?, hops.checked_sub(1)?);
                match module.aliases.get(first) {
                    Some(target) => self.resolve(at, &[target, rest].concat(), hops),
                    None => module
                        .globs
                        .iter()
                        .find_map(|glob| self.resolve(&self.resolve(at, glob, hops)?, path, hops)),
                }
            }
        }
    }
}

struct Parser<'a> {
    read: Read<'a>,
    modules: BTreeMap<Segments, Module>,
    current: Segments,
    /// The directory with the files of the current module's children.
    dir: PathBuf,
}

impl Parser<'_> {
    /// Parses the first of `candidates` that exists.
    fn file(&mut self, candidates: &[PathBuf]) {
        let name = candidates[0].display();
        let source = candidates
            .iter()
            .find_map(|path| (self.read)(path))
            .unwrap_or_else(|| panic!("cannot read {name}"));
        self.visit_file(
            &syn::parse_file(&source)
                .unwrap_or_else(|error| panic!("cannot parse {name}: {error}")),
        );
    }

    fn module(&mut self) -> &mut Module {
        self.modules.get_mut(&self.current).expect("a module is added before it is visited")
    }

    fn use_tree(&mut self, prefix: &[String], tree: &UseTree) {
        let with = |ident: &syn::Ident| {
            if ident == "self" && !prefix.is_empty() {
                prefix.to_vec()
            } else {
                [prefix, &[ident.to_string()]].concat()
            }
        };
        let (path, rename) = match tree {
            UseTree::Path(path) => return self.use_tree(&with(&path.ident), &path.tree),
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.use_tree(prefix, tree));
            }
            UseTree::Glob(_) => {
                self.module().paths.insert(prefix.to_vec());
                return self.module().globs.push(prefix.to_vec());
            }
            UseTree::Name(name) => (with(&name.ident), None),
            UseTree::Rename(rename) => (with(&rename.ident), Some(rename.rename.to_string())),
        };
        self.module()
            .aliases
            .insert(rename.unwrap_or_else(|| path[path.len() - 1].clone()), path.clone());
        self.module().paths.insert(path);
    }

    /// Collects every `a::b` from the unparsed arguments or body of a macro.
    fn tokens(&mut self, tokens: TokenStream) {
        let (mut paths, mut colons): (Vec<Segments>, usize) = (Vec::new(), 0);
        for token in tokens {
            match (&token, paths.last_mut()) {
                (TokenTree::Ident(ident), Some(path)) if colons == 2 => {
                    path.push(ident.to_string())
                }
                (TokenTree::Ident(ident), _) => paths.push(vec![ident.to_string()]),
                (TokenTree::Group(group), _) => self.tokens(group.stream()),
                (TokenTree::Punct(_) | TokenTree::Literal(_), _) => {}
            }
            colons = if matches!(&token, TokenTree::Punct(punct) if punct.as_char() == ':') {
                colons + 1
            } else {
                0
            };
        }
        self.module().paths.extend(paths.into_iter().filter(|path| path.len() > 1));
    }
}

/// Whether the attributes include `#[cfg(test)]` or `#[cfg(all(test, ..))]`.
fn is_test_only(attributes: &[Attribute]) -> bool {
    fn requires_test(meta: &Meta) -> bool {
        let Meta::List(list) = meta else { return meta.path().is_ident("test") };
        let inner = || list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated);
        (list.path.is_ident("cfg") || list.path.is_ident("all"))
            && inner().is_ok_and(|all| all.iter().any(requires_test))
    }
    attributes.iter().any(|attribute| requires_test(&attribute.meta))
}

/// Defines visitor methods that skip test-only nodes.
macro_rules! skip_tests {
    ($($method:ident: $node:ident),*) => {$(
        fn $method(&mut self, node: &syn::$node) {
            if !is_test_only(&node.attrs) {
                visit::$method(self, node);
            }
        }
    )*};
}

impl Visit<'_> for Parser<'_> {
    skip_tests!(
        visit_item_const: ItemConst, visit_item_enum: ItemEnum, visit_item_fn: ItemFn, visit_item_impl: ItemImpl,
        visit_item_macro: ItemMacro, visit_item_static: ItemStatic, visit_item_struct: ItemStruct, visit_item_trait: ItemTrait,
        visit_item_type: ItemType, visit_impl_item_fn: ImplItemFn, visit_field: Field
    );

    fn visit_item_mod(&mut self, item: &syn::ItemMod) {
        if is_test_only(&item.attrs) {
            return;
        }
        let name = item.ident.to_string();
        assert!(
            !item.attrs.iter().any(|attribute| attribute.path().is_ident("path")),
            "#[path] on module {name} is not supported"
        );
        self.dir.push(&name);
        self.current.push(name);
        self.modules.entry(self.current.clone()).or_default();
        match &item.content {
            Some((_, items)) => items.iter().for_each(|item| self.visit_item(item)),
            None => self.file(&[self.dir.with_extension("rs"), self.dir.join("mod.rs")]),
        }
        self.current.pop();
        self.dir.pop();
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        if !is_test_only(&item.attrs) && item.leading_colon.is_none() {
            self.use_tree(&[], &item.tree);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        // A single lower-case name is a variable or a function, even if a module has the same name.
        let is_value =
            path.get_ident().is_some_and(|name| name.to_string().starts_with(char::is_lowercase));
        if path.leading_colon.is_none() && !is_value {
            self.module()
                .paths
                .insert(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        }
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.visit_path(&call.path);
        self.tokens(call.tokens.clone());
    }

    /// `pub(in crate::a)` is not an import.
    fn visit_visibility(&mut self, _: &syn::Visibility) {}
}
