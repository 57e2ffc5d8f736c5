//! Tests the build scripts with two checkouts that share a build cache. Each is a tiny workspace
//! whose server prints the checkout's name.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use trellis_testkit::{process::temporary_dir, repository_path};

struct Checkout(PathBuf);

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
    fs::write(path, text).expect("written");
}

fn write_crate(directory: &Path, name: &str, rest_of_manifest: &str, (file, code): (&str, &str)) {
    let manifest = format!("[package]\nname = '{name}'\nedition = '2024'\n{rest_of_manifest}");
    write(&directory.join("Cargo.toml"), &manifest);
    write(&directory.join("src").join(file), code);
}

/// Creates the checkouts `a` and `b`. All their files are older than any build.
fn two_checkouts(root: &Path) -> [Checkout; 2] {
    write_crate(&root.join("dependency"), "dependency", "", ("lib.rs", ""));
    ["a", "b"].map(|name| {
        let checkout = root.join(name);
        let manifest = "[dependencies]\ndependency.path = '../dependency'\n\
            [workspace]\nmembers = ['features']";
        let main = format!("fn main() {{ print!(\"{name}\"); }}");
        write_crate(&checkout, "trellis", manifest, ("main.rs", &main));
        write_crate(
            &checkout.join("features"),
            "trellis-features",
            "",
            ("lib.rs", ""),
        );
        for script in ["cache", "cargo", "server", "target"] {
            let path = format!("tests/scripts/{script}.sh");
            let text = fs::read_to_string(repository_path(&path)).expect("the script");
            write(&checkout.join(path), &text);
        }
        Checkout(checkout)
    })
}

impl Checkout {
    fn start(&self, line: &str) -> Child {
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(&self.0);
        shell.env("BUILD_CACHE", self.0.with_file_name("cache"));
        for inherited in ["CARGO_TARGET_DIR", "CARGO_BUILD_BUILD_DIR"] {
            shell.env_remove(inherited);
        }
        shell
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        shell.spawn().expect("a shell")
    }

    fn start_build(&self) -> Child {
        self.start("sh tests/scripts/server.sh dev")
    }

    /// Returns the path of the server, and Cargo's messages.
    fn build(&self) -> (String, String) {
        finish(self.start_build())
    }
}

/// Returns the stdout and stderr of a process, which must succeed.
fn finish(child: Child) -> (String, String) {
    let output = child.wait_with_output().expect("it exits");
    assert!(output.status.success(), "{output:?}");
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    (text(&output.stdout), text(&output.stderr))
}

fn name_printed_by(server: &str) -> String {
    let output = Command::new(server).output().expect("the server runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn each_checkout_runs_its_own_code_and_shares_the_dependencies() {
    let root = temporary_dir().expect("a directory");
    let [a, b] = two_checkouts(root.path());
    let (server_of_a, messages) = a.build();
    assert!(messages.contains("dependency v0"), "{messages}");

    for (checkout, name) in [(&b, "b"), (&a, "a"), (&b, "b")] {
        let (server, messages) = checkout.build();
        assert_eq!(name_printed_by(&server), name);
        assert!(!messages.contains("dependency v0"), "{messages}");
    }
    assert_eq!(name_printed_by(&server_of_a), "a");
    let (_, messages) = b.build();
    assert!(!messages.contains("Compiling"), "{messages}");
}

#[test]
fn a_checkout_waits_while_another_uses_the_target_directory() {
    let root = temporary_dir().expect("a directory");
    let [a, b] = two_checkouts(root.path());
    // This script imitates a test: it builds the server, waits until its stdin is closed, and then
    // runs the server.
    let mut test_of_a = a.start(
        ". tests/scripts/target.sh && sh tests/scripts/cargo.sh build && echo && cat && \
         \"$CARGO_TARGET_DIR/debug/trellis\"",
    );
    let output = test_of_a.stdout.as_mut().expect("a pipe");
    output.read_exact(&mut [0]).expect("the end of the build");

    let mut build_of_b = b.start_build();
    let mut message = String::new();
    let mut messages = BufReader::new(build_of_b.stderr.as_mut().expect("a pipe"));
    messages.read_line(&mut message).expect("a message");
    assert!(message.starts_with("Waiting for another"), "{message}");
    // Checkout `a` holds the lock on the shared build cache, so another build in `a` does not
    // block.
    a.build();

    assert_eq!(finish(test_of_a).0, "a");
    assert_eq!(name_printed_by(&finish(build_of_b).0), "b");
}
