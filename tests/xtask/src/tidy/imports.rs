//! Builds the import graph between the files of one crate.
//!
//! A file depends on the file that defines an item that it imports or names by a path. Module
//! declarations and re-exports are not dependencies themselves, and `#[cfg(test)]` modules are
//! skipped. The analysis is syntactic: it does not see method calls or items that a macro defines,
//! and it applies a `use` in a function to the whole module.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{TokenStream, TokenTree};
use syn::{
    Item, ItemMod, UseTree, Visibility,
    visit::{self, Visit},
};

use super::{Finding, SourceFile, Tree};

/// Maps each file to the files that it depends on, each with one path that causes the dependency.
pub(super) type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, String>>;

type Path = Vec<String>;

/// Follows the module declarations from `root`, the crate's `lib.rs` or `main.rs`.
pub(super) fn graph<'a>(tree: &'a Tree, root: &'a SourceFile) -> Result<Graph<'a>, Finding> {
    let mut krate = Crate {
        tree,
        directory: root.path.trim_end_matches(|c| c != '/'),
        modules: BTreeMap::new(),
    };
    krate.add_file(Path::new(), root)?;
    let mut graph = Graph::new();
    for (scope, module) in &krate.modules {
        for path in &module.references {
            let is_variable = matches!(&path[..], [name] if module.variables.contains(name));
            if !is_variable
                && let Some(file) = krate.resolve(scope, path, &[])
                && file != module.file
            {
                let edges = graph.entry(module.file).or_default();
                edges.entry(file).or_insert_with(|| path.join("::"));
            }
        }
    }
    Ok(graph)
}

struct Crate<'a> {
    tree: &'a Tree,
    directory: &'a str,
    modules: BTreeMap<Path, Module<'a>>,
}

impl<'a> Crate<'a> {
    fn add_file(&mut self, scope: Path, file: &'a SourceFile) -> Result<(), Finding> {
        let parsed = syn::parse_file(&file.text)
            .map_err(|error| Finding::new(&file.path, 0, format!("invalid Rust: {error}")))?;
        self.add_module(scope, &file.path, &parsed.items)
    }

    fn add_module(&mut self, scope: Path, file: &'a str, items: &[Item]) -> Result<(), Finding> {
        let mut module = Module {
            file,
            ..Module::default()
        };
        for item in items {
            match item {
                Item::Mod(child) if is_test_only(child) => {}
                Item::Mod(child) => self.add_child(&scope, file, child)?,
                item => {
                    module.definitions.extend(defined_name(item));
                    module.visit_item(item);
                }
            }
        }
        self.modules.insert(scope, module);
        Ok(())
    }

    fn add_child(
        &mut self,
        parent: &[String],
        file: &'a str,
        child: &ItemMod,
    ) -> Result<(), Finding> {
        let scope = join(parent, &child.ident);
        if let Some((_, items)) = &child.content {
            return self.add_module(scope, file, items);
        }
        let stem = format!("{}{}", self.directory, scope.join("/"));
        let is_source =
            |it: &&SourceFile| matches!(it.path.strip_prefix(&stem), Some(".rs" | "/mod.rs"));
        match self.tree.files.iter().find(is_source) {
            Some(source) => self.add_file(scope, source),
            None => Err(Finding::new(file, 0, format!("{stem}.rs is missing"))),
        }
    }

    /// Returns the file that defines the item at `path`, as seen from the module `scope`. Returns
    /// `None` for a module or an item of another crate. `pending` lists the lookups in progress,
    /// because imports can be circular.
    fn resolve(&self, scope: &[String], path: &[String], pending: &[Path]) -> Option<&'a str> {
        let (name, rest) = path.split_first()?;
        let qualified = join(scope, name);
        match name.as_str() {
            "crate" => return self.resolve(&[], rest, pending),
            "self" => return self.resolve(scope, rest, pending),
            "super" => return self.resolve(scope.split_last()?.1, rest, pending),
            // A function may share its name with a module, but only as the last segment.
            _ if !rest.is_empty() && self.modules.contains_key(&qualified) => {
                return self.resolve(&qualified, rest, pending);
            }
            _ if pending.contains(&qualified) => return None,
            _ => {}
        }
        let module = self.modules.get(scope)?;
        let pending = [pending, &[qualified]].concat();
        let follow = |prefixes: &[Path], tail: &[String]| {
            prefixes
                .iter()
                .find_map(|prefix| self.resolve(scope, &[prefix, tail].concat(), &pending))
        };
        let defined = module.definitions.contains(name).then_some(module.file);
        match module.imports.get(name) {
            Some(targets) => follow(targets, rest).or(defined),
            None => defined.or_else(|| follow(&module.globs, path)),
        }
    }
}

#[derive(Default)]
struct Module<'a> {
    file: &'a str,
    definitions: BTreeSet<String>,
    /// The targets of `use` declarations, by the name that they introduce.
    imports: BTreeMap<String, Vec<Path>>,
    globs: Vec<Path>,
    references: BTreeSet<Path>,
    /// Local variables, which may shadow a re-exported function.
    variables: BTreeSet<String>,
}

impl Module<'_> {
    fn add_use(&mut self, prefix: &[String], tree: &UseTree, is_reexport: bool) {
        let (ident, alias) = match tree {
            UseTree::Path(it) => {
                return self.add_use(&join(prefix, &it.ident), &it.tree, is_reexport);
            }
            UseTree::Group(group) => {
                for tree in &group.items {
                    self.add_use(prefix, tree, is_reexport);
                }
                return;
            }
            UseTree::Glob(_) => return self.globs.push(prefix.to_vec()),
            UseTree::Name(it) => (&it.ident, None),
            UseTree::Rename(it) => (&it.ident, Some(it.rename.to_string())),
        };
        let target = if ident == "self" {
            prefix.to_vec()
        } else {
            join(prefix, ident)
        };
        if !is_reexport {
            self.references.insert(target.clone());
        }
        if let Some(name) = alias.or_else(|| target.last().cloned()) {
            self.imports.entry(name).or_default().push(target);
        }
    }
}

impl Visit<'_> for Module<'_> {
    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.add_use(&[], &item.tree, !matches!(item.vis, Visibility::Inherited));
    }

    fn visit_pat_ident(&mut self, pattern: &syn::PatIdent) {
        self.variables.insert(pattern.ident.to_string());
        visit::visit_pat_ident(self, pattern);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        if path.leading_colon.is_none() {
            let segments = path.segments.iter().map(|it| it.ident.to_string());
            self.references.insert(segments.collect());
        }
        visit::visit_path(self, path);
    }

    /// Finds qualified paths in the arguments of macros and attributes, which `syn` does not parse.
    fn visit_token_stream(&mut self, tokens: &TokenStream) {
        let mut paths: Vec<Path> = Vec::new();
        let mut separator = String::new();
        for token in tokens.clone() {
            match token {
                TokenTree::Ident(ident) => {
                    match paths.last_mut().filter(|_| separator == "::") {
                        Some(path) => path.push(ident.to_string()),
                        None => paths.push(vec![ident.to_string()]),
                    }
                    separator.clear();
                }
                TokenTree::Punct(punct) => separator.push(punct.as_char()),
                TokenTree::Group(group) => self.visit_token_stream(&group.stream()),
                TokenTree::Literal(_) => {}
            }
        }
        self.references
            .extend(paths.into_iter().filter(|path| path.len() > 1));
    }
}

fn join(prefix: &[String], name: &impl ToString) -> Path {
    [prefix, &[name.to_string()]].concat()
}

fn is_test_only(module: &ItemMod) -> bool {
    let mut conditions = module.attrs.iter().filter(|it| it.path().is_ident("cfg"));
    conditions.any(|it| {
        it.parse_args::<syn::Ident>()
            .is_ok_and(|name| name == "test")
    })
}

fn defined_name(item: &Item) -> Option<String> {
    let ident = match item {
        Item::Const(it) => &it.ident,
        Item::Enum(it) => &it.ident,
        Item::Fn(it) => &it.sig.ident,
        Item::Macro(it) => it.ident.as_ref()?,
        Item::Static(it) => &it.ident,
        Item::Struct(it) => &it.ident,
        Item::Trait(it) => &it.ident,
        Item::Type(it) => &it.ident,
        Item::Union(it) => &it.ident,
        _ => return None,
    };
    Some(ident.to_string())
}
