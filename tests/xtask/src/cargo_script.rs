//! Tests `tests/scripts/cargo.sh`, through which the suites select tests by name.

use std::{fs, path::Path, process::Output};

const MANIFEST: &str = "[package]\nname = 'sample'\nedition = '2021'\n[workspace]\n";
const SOURCE: &str = "fn main() {}\n#[test] fn put_works() {}\n#[test] fn kick_works() {}\n";

fn test_package(package: &Path, args: &str) -> Output {
    crate::command(&crate::root(), "sh")
        .args(["tests/scripts/cargo.sh", "test", "--manifest-path"])
        .arg(package.join("Cargo.toml"))
        .args(args.split(' '))
        .env("CARGO_TARGET_DIR", package.join("target"))
        // Without this variable, the script would build the server.
        .env("TRELLIS_BIN", "unused")
        .output()
        .expect("a shell")
}

#[test]
fn each_filter_must_match_a_test() {
    let package = tempfile::tempdir().expect("a temporary directory");
    let package = package.path();
    fs::create_dir(package.join("src")).expect("a directory");
    fs::write(package.join("Cargo.toml"), MANIFEST).expect("a file");
    fs::write(package.join("src/main.rs"), SOURCE).expect("a file");

    for (args, passed) in [
        ("--bin sample", 2),
        ("--bin sample put", 1),
        ("-- --nocapture --test-threads 1 put kick", 2),
        ("-- --exact put_works", 1),
    ] {
        let output = test_package(package, args);
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{args}: {output:?}");
        assert!(stdout.contains(&format!(" {passed} passed")), "{stdout}");
    }
    for (args, unmatched) in [
        ("bury", "bury"),
        ("-- put bury kick", "bury"),
        ("-- --exact put_works put", "put"),
        ("-- put kick --skip kick_works", "kick"),
    ] {
        let output = test_package(package, args);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{args}: {output:?}");
        let error = format!("the filter '{unmatched}' matches no test");
        assert!(stderr.contains(&error), "{args}: {stderr}");
    }
}
