//! Runs the code blocks of the README, the guides and the recipes, and compares the output that
//! they show. `procedures` runs what other pages say about deleting, replacing or moving data.
//!
//! The examples use the default ports, so each test re-executes itself in a network namespace that
//! has only loopback.

mod guides;
mod page;
mod procedures;
mod recipes;
mod shell;
mod tutorial;

use std::{env, process::Command};

use trellis_testkit::{process::temporary_dir, repository_path};

use self::shell::Shell;

/// Set for the re-executed test: its working directory, which the parent removes once all processes
/// have exited.
const DIRECTORY: &str = "TRELLIS_EXAMPLES_DIR";

/// The PID namespace ensures that no example outlives the test.
const UNSHARE_FLAGS: [&str; 4] = ["--net", "--pid", "--fork", "--kill-child"];

/// Runs `body` in new namespaces. `test` is the calling test's path below this module. `prepare`
/// runs first, while the network is still available.
fn in_namespace(test: &str, prepare: impl FnOnce(), body: impl FnOnce(&Shell)) {
    in_namespace_with(&[], test, prepare, body);
}

/// Like [`in_namespace`], with further flags for `unshare`.
fn in_namespace_with(
    flags: &[&str],
    test: &str,
    prepare: impl FnOnce(),
    body: impl FnOnce(&Shell),
) {
    if let Some(directory) = env::var_os(DIRECTORY) {
        let shell = Shell::new(directory.into());
        body(&shell);
        return shell.write("done", "");
    }
    prepare();
    let directory = temporary_dir().expect("a temporary directory");
    let status = Command::new("unshare")
        .args(UNSHARE_FLAGS)
        .args(flags)
        .args(["sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"])
        .arg(env::current_exe().expect("the test binary"))
        .args(["--exact", &format!("compat::examples::{test}")])
        .arg("--nocapture")
        .env(DIRECTORY, directory.path())
        .status()
        .expect("unshare runs");
    assert!(status.success(), "an example failed; see the output above");
    let done = directory.path().join("done");
    assert!(done.exists(), "the filter did not match this test's name");
}

/// Go cannot fetch the client library from inside the namespace. This does nothing if it is cached.
fn download_go_modules() {
    let download = Command::new("go")
        .args(["mod", "download"])
        .current_dir(repository_path("tests/clients/go"))
        .status();
    assert!(download.expect("Go is installed").success());
}

#[track_caller]
fn assert_contains(output: &str, expected: &str) {
    assert!(output.contains(expected), "no {expected:?} in:\n{output}");
}
