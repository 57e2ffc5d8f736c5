//! The files of a crate must not import each other in a cycle.

use std::collections::{BTreeSet, VecDeque};

use super::{
    Finding, Tree,
    imports::{self, Graph},
};

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let roots = tree
        .files
        .iter()
        .filter(|file| file.path.ends_with("/src/lib.rs") || file.path.ends_with("/src/main.rs"));
    roots
        .flat_map(|root| match imports::graph(tree, root) {
            Ok(graph) => report_cycles(&graph),
            Err(finding) => vec![finding],
        })
        .collect()
}

/// Reports enough cycles to mention every file that is part of one.
fn report_cycles(graph: &Graph<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut reported = BTreeSet::new();
    for &file in graph.keys() {
        if !reported.contains(file)
            && let Some(cycle) = shortest_cycle(graph, file)
        {
            let mut text = "import cycle:".to_owned();
            for (from, to) in cycle.iter().zip(&cycle[1..]) {
                text += &format!("\n    {from} uses {} from {to}", graph[from][to]);
            }
            findings.push(Finding::new(file, 0, text));
            reported.extend(cycle);
        }
    }
    findings
}

/// Returns the files on a shortest path from `start` back to itself, including both ends.
fn shortest_cycle<'a>(graph: &Graph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let mut visited = BTreeSet::new();
    let mut paths = VecDeque::from([vec![start]]);
    while let Some(path) = paths.pop_front() {
        for (&next, _) in graph.get(path.last()?).into_iter().flatten() {
            let longer = [&path[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            if visited.insert(next) {
                paths.push_back(longer);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a crate in which `b` depends on `a`. The arguments are appended to `lib.rs` and
    /// `a.rs`.
    fn findings(lib: &str, a: &str) -> Vec<String> {
        let tree = Tree::from_files(&[
            (
                "crates/api/src/lib.rs",
                &format!("mod a; mod b; struct Root; {lib}"),
            ),
            ("crates/api/src/a.rs", &format!("pub struct A; {a}")),
            (
                "crates/api/src/a/child.rs",
                "use crate::b::B; pub struct C;",
            ),
            (
                "crates/api/src/b/mod.rs",
                "use crate::a::A; pub struct B; pub fn b() {}",
            ),
        ]);
        check(&tree)
            .iter()
            .map(|it| it.text.replace("crates/api/src/", ""))
            .collect()
    }

    #[test]
    fn a_cycle_is_printed_once_with_the_cause_of_each_step() {
        let expected = "import cycle:
    a.rs uses child::C from a/child.rs
    a/child.rs uses crate::b::B from b/mod.rs
    b/mod.rs uses crate::a::A from a.rs";
        assert_eq!(findings("", "mod child; type T = child::C;"), [expected]);
    }

    #[test]
    fn every_form_of_reference_leads_to_the_defining_file() {
        for (lib, a) in [
            ("", "use crate::{b::{B as _}};"),
            ("", "use super::b::{self}; fn b() { b::b() }"),
            ("", "use crate::b::*; type T = Vec<B>;"),
            ("", "fn f() { use crate::b::B; }"),
            ("", "fn f() { super::b::B::new(); }"),
            ("", "fn f() { vec![S { field: crate::b::B }]; }"),
            ("", "#[openapi(paths(crate::b::b))] struct S;"),
            ("", "mod inline { use super::super::b::B; }"),
            ("", "#[cfg(not(test))] mod inline { use crate::b::B; }"),
            ("", "pub use crate::b::B; type T = B;"),
            ("pub use self::b::B as Renamed;", "use crate::Renamed;"),
            ("pub use b::*;", "use crate::B;"),
            ("pub use b::b;", "fn f() { crate::b() }"),
        ] {
            let found = findings(lib, a).concat();
            assert!(
                found.contains("from b/mod.rs") && !found.contains("lib.rs"),
                "{a}: {found}"
            );
        }
    }

    #[test]
    fn declarations_reexports_tests_and_unrelated_names_are_not_dependencies() {
        for (lib, a) in [
            ("pub use a::A;", "use crate::Root;"),
            ("pub use b::b; fn f(b: u8) -> u8 { b }", "use crate::Root;"),
            ("", "#[cfg(test)] mod tests { use crate::b::B; }"),
            ("", "#[cfg(test)] mod child; #[cfg(test)] use child::C;"),
            ("", "/// [`crate::b::B`]\nconst S: &str = \"crate::b::B\";"),
            ("", "use crate::b::*; use other::B; type T = B;"),
            (
                "pub use a::*;",
                "use super::*; use anyhow::anyhow; type T = String;",
            ),
        ] {
            assert_eq!(findings(lib, a), [""; 0], "{lib} {a}");
        }
    }

    #[test]
    fn every_crate_is_checked() {
        for name in ["service", "node"] {
            let tree = Tree::from_files(&[
                (
                    &format!("crates/{name}/src/lib.rs"),
                    "mod a; struct R(a::A);",
                ),
                (&format!("crates/{name}/src/a.rs"), "struct A(super::R);"),
            ]);
            assert_eq!(check(&tree).len(), 1, "{name}");
        }
    }

    #[test]
    fn unreadable_modules_are_reported() {
        assert_eq!(findings("mod c;", ""), ["c.rs is missing"]);
        assert!(findings("", "fn")[0].starts_with("invalid Rust"));
    }
}
