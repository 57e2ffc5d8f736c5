//! The project's build tools: `cargo xtask tidy`, `cargo xtask test` and `cargo xtask seeded-bugs`.
//!
//! They are written in Rust so that they run wherever the project builds.

#[cfg(test)]
mod cargo_script;
mod process;
mod seeded;
mod suite;
mod tidy;

use std::path::PathBuf;
use std::process::ExitCode;

pub(crate) use process::{cargo, command};

const USAGE: &str = "usage: cargo xtask <command>

  tidy            the conventions: layers, names, banned words, sizes, documents, citations
  test [--tier=TIER]… [NAME]… [NEXTEST OPTION]…
                  the tests of these tiers (tests/tiers.toml; by default all) whose names contain one of the NAMEs;
                  each NAME must match a test
  seeded-bugs [--only BUG,…] [--with SUITE,…] [--every] [--no-control]
                  applies each patch in tests/mutations to a copy of the sources, and checks that its test fails";

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let result = match args.next().as_deref() {
        Some("tidy") => tidy::run(&root()),
        Some("test") => suite::run(&root(), &args.collect::<Vec<_>>()),
        Some("seeded-bugs") => seeded::run(&root(), &args.collect::<Vec<_>>()),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(64);
        }
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the root of the checkout that contains the current directory. It is not fixed at build
/// time, because a plain `cargo xtask` may run a binary that another checkout has built.
fn root() -> PathBuf {
    let current_dir = std::env::current_dir().unwrap_or_default();
    let root = current_dir
        .ancestors()
        .find(|dir| dir.join("tests/xtask").is_dir());
    root.unwrap_or(&current_dir).to_path_buf()
}
