//! Checks that a crate depends only on crates of lower layers (`docs/ARCHITECTURE.md`), and that
//! certain libraries are used only in their designated places.

use super::{Finding, SourceFile, Tree};

/// The layer of each crate, by the name of its directory in `crates/`.
const LAYERS: &[(&str, u8)] = &[
    ("types", 0),
    ("metrics", 0),
    ("limits", 0),
    ("queue", 1),
    ("wire", 1),
    ("tls", 1),
    ("rpc", 2),
    ("api", 2),
    ("consensus", 3),
    ("cli", 3),
    ("cluster", 4),
    ("store", 4),
    ("node", 5),
    ("push", 6),
    ("service", 7),
    ("transfer", 7),
    ("beanstalk", 8),
    ("sqs", 8),
    ("http", 9),
    ("proxy", 9),
    ("trellis", 10),
];

/// The crates that must not use tasks, clocks, randomness or I/O.
const PURE_CRATES: &[&str] = &["types", "queue", "wire", "api"];

/// The libraries that a pure crate may use only in its tests.
const IMPURE_LIBRARIES: &[&str] = &[
    "async-trait",
    "axum",
    "futures",
    "libc",
    "mio",
    "openraft",
    "parking_lot",
    "rand",
    "rocksdb",
    "rustix",
    "socket2",
    "tokio",
    "tokio-stream",
    "tokio-util",
    "tonic",
    "tracing",
];

/// A library that may be used only in files whose paths start with one of `paths`.
struct Restriction {
    library: &'static str,
    paths: &'static [&'static str],
}

const RESTRICTIONS: &[Restriction] = &[
    // `store` implements openraft's log storage, and its tests run openraft's storage test suite.
    Restriction {
        library: "openraft",
        paths: &[
            "crates/consensus/",
            "crates/store/src/log",
            "crates/store/src/tests/",
            // Micro-benchmarks of the log.
            "tests/bench/benches/micro/store.rs",
        ],
    },
    Restriction {
        library: "rocksdb",
        paths: &["crates/store/"],
    },
    Restriction {
        library: "rustls",
        // The test kit has a TLS client.
        paths: &["crates/tls/", "tests/testkit/src/certificates.rs"],
    },
    Restriction {
        library: "axum",
        paths: &["crates/http/"],
    },
    Restriction {
        library: "reqwest",
        paths: &["crates/push/"],
    },
    Restriction {
        library: "tonic",
        paths: &[
            "crates/rpc/",
            "crates/consensus/",
            "crates/cluster/",
            "crates/node/",
            // The in-memory network returns the status codes of gRPC.
            "tests/harness/src/fake_peers.rs",
            // The benchmark compares Trellis with etcd, whose API is gRPC.
            "tests/bench/src/drive/etcd.rs",
        ],
    },
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for manifest in tree.with_suffix("Cargo.toml") {
        check_manifest(manifest, &mut findings);
    }
    for file in tree.with_suffix(".rs") {
        for restriction in RESTRICTIONS {
            if restriction
                .paths
                .iter()
                .any(|path| file.path.starts_with(path))
                || file.path.starts_with("tests/xtask/")
            {
                continue;
            }
            for (number, code) in file.code_lines() {
                if uses_library(code, restriction.library) {
                    let text = format!(
                        "{} is used only in {}",
                        restriction.library,
                        restriction.paths.join(", ")
                    );
                    findings.push(Finding::new(&file.path, number, text));
                }
            }
        }
    }
    findings
}

/// Returns whether `code` contains a path that starts with `library::`, or is `use library;`.
fn uses_library(code: &str, library: &str) -> bool {
    let path = format!("{library}::");
    let starts_word = |at: usize| {
        !code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':' || c == '.')
    };
    code.match_indices(&path).any(|(at, _)| starts_word(at))
        || code.trim() == format!("use {library};")
}

fn check_manifest(manifest: &SourceFile, findings: &mut Vec<Finding>) {
    let error = |text: String| Finding::new(&manifest.path, 0, text);
    let table: toml::Table = match manifest.text.parse() {
        Ok(table) => table,
        Err(parse_error) => {
            return findings.push(error(format!("not TOML: {}", parse_error.message())));
        }
    };
    // Skip workspace manifests. A fuzz target is its own workspace, because it is built with
    // another toolchain and flags.
    if !table.contains_key("package") || table.contains_key("workspace") {
        return;
    }
    if table
        .get("lints")
        .and_then(|lints| lints.get("workspace"))
        .and_then(toml::Value::as_bool)
        != Some(true)
    {
        findings.push(error(
            "a crate takes the workspace's lints: [lints] workspace = true".into(),
        ));
    }

    let dir = manifest.path.trim_end_matches("/Cargo.toml");
    // Packages outside `crates/`, such as tests and benchmarks, may depend on any layer.
    let Some(crate_name) = dir.strip_prefix("crates/") else {
        return;
    };
    let Some(layer) = layer_of(crate_name) else {
        return findings.push(error(format!("the crate '{crate_name}' stands on no layer; give it one here and in docs/ARCHITECTURE.md")));
    };

    for (section, tests_only) in [
        ("dependencies", false),
        ("build-dependencies", false),
        ("dev-dependencies", true),
    ] {
        let Some(dependencies) = table.get(section).and_then(toml::Value::as_table) else {
            continue;
        };
        for name in dependencies.keys() {
            if PURE_CRATES.contains(&crate_name)
                && !tests_only
                && IMPURE_LIBRARIES.contains(&name.as_str())
            {
                findings.push(error(format!(
                    "{crate_name} is pure: it can't depend on {name}"
                )));
            }
            let Some(dependency) = name.strip_prefix("trellis-") else {
                continue;
            };
            // A crate enables a feature for its own tests by depending on itself.
            if tests_only && dependency == crate_name {
                continue;
            }
            match layer_of(dependency) {
                Some(dependency_layer) if dependency_layer >= layer => findings.push(error(format!("{crate_name} is on layer {layer}: it depends only on lower layers, not on {name}"))),
                None if !tests_only => findings.push(error(format!(
                    "{name} is for tests: it belongs in [dev-dependencies]"
                ))),
                _ => {}
            }
        }
    }
}

fn layer_of(crate_name: &str) -> Option<u8> {
    LAYERS
        .iter()
        .find(|(name, _)| *name == crate_name)
        .map(|(_, layer)| *layer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(path: &str, text: &str) -> Vec<String> {
        check(&Tree::from_files(&[(path, text)]))
            .into_iter()
            .map(|finding| finding.text)
            .collect()
    }

    fn manifest(dependencies: &str) -> String {
        format!("[package]\nname = \"x\"\n[lints]\nworkspace = true\n{dependencies}")
    }

    #[test]
    fn a_crate_may_use_lower_layers_and_no_others() {
        let lower_layer = manifest("[dependencies]\ntrellis-queue.workspace = true\n");
        assert!(findings("crates/rpc/Cargo.toml", &lower_layer).is_empty());

        let same_layer = manifest("[dependencies]\ntrellis-store.workspace = true\n");
        assert_eq!(
            findings("crates/cluster/Cargo.toml", &same_layer).len(),
            1,
            "cluster and store share a layer"
        );

        let higher_layer = manifest("[dev-dependencies]\ntrellis-node.workspace = true\n");
        assert_eq!(
            findings("crates/queue/Cargo.toml", &higher_layer).len(),
            1,
            "not even in tests"
        );
    }

    #[test]
    fn a_pure_crate_may_not_depend_on_tokio() {
        let tokio = manifest("[dependencies]\ntokio.workspace = true\n");
        assert_eq!(findings("crates/queue/Cargo.toml", &tokio).len(), 1);
        assert!(findings("crates/node/Cargo.toml", &tokio).is_empty());
    }

    #[test]
    fn test_tools_stay_out_of_the_product() {
        let product = manifest("[dependencies]\ntrellis-testkit.workspace = true\n");
        assert_eq!(findings("crates/node/Cargo.toml", &product).len(), 1);
        let tests = manifest("[dev-dependencies]\ntrellis-testkit.workspace = true\n");
        assert!(findings("crates/node/Cargo.toml", &tests).is_empty());
    }

    #[test]
    fn openraft_is_rejected_outside_its_allowed_paths() {
        assert_eq!(
            findings("crates/node/src/a.rs", "use openraft::Raft;\n").len(),
            1
        );
        assert!(findings("crates/node/src/a.rs", "// openraft::Raft would do this\n").is_empty());
        assert!(findings("crates/consensus/src/a.rs", "use openraft::Raft;\n").is_empty());
        assert!(findings("crates/store/src/log/writer.rs", "use openraft::Raft;\n").is_empty());
        assert_eq!(
            findings("crates/store/src/state/mod.rs", "use openraft::Raft;\n").len(),
            1
        );
    }
}
