//! `cargo xtask test`: all tests, and one line that sums them up.
//!
//! cargo-nextest cannot run doctests, so `cargo test` runs them. They run first, so that the output of failed tests is
//! at the end of the log. The last line counts both.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context;

/// What all test binaries together reported.
#[derive(Debug, Default, PartialEq, Eq)]
struct Tally {
    passed: u64,
    failed: u64,
    skipped: u64,
}

impl Tally {
    /// Parses `Summary [ 1.2s] 5/7 tests run: 3 passed (1 slow), 2 timed out, 0 skipped`. Every selected test that did
    /// not pass counts as failed, including those that never started.
    fn from_nextest(line: &str) -> Option<Self> {
        let (_, summary) = line
            .trim_start()
            .strip_prefix("Summary [")?
            .split_once("] ")?;
        let number_before = |word: &str| -> Option<u64> {
            let (before, _) = summary.split_once(word)?;
            before.rsplit([' ', '/']).next()?.parse().ok()
        };
        let passed = number_before(" passed")?;
        Some(Self {
            passed,
            failed: number_before(" test")?.checked_sub(passed)?,
            skipped: number_before(" skipped")?,
        })
    }

    /// Adds what a line of cargo's output says, if it is a summary such as
    /// `test result: ok. 4 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.01s`.
    fn add_line(&mut self, line: &str) {
        if let Some(run) = Self::from_nextest(line) {
            self.passed += run.passed;
            self.failed += run.failed;
            self.skipped += run.skipped;
        }
        let Some(summary) = line.strip_prefix("test result: ") else {
            return;
        };
        let figures = summary
            .split_once(". ")
            .map_or(summary, |(_, figures)| figures);
        for figure in figures.split(';') {
            match figure.trim().split_once(' ') {
                Some((n, "passed")) => self.passed += n.parse().unwrap_or(0),
                Some((n, "failed")) => self.failed += n.parse().unwrap_or(0),
                Some((n, "ignored")) => self.skipped += n.parse().unwrap_or(0),
                _ => {}
            }
        }
    }
}

/// Runs the tests, repeats cargo's output as it comes, and closes with the sum. False if anything failed.
pub(crate) fn run(root: &Path, args: Vec<String>) -> anyhow::Result<bool> {
    let mut tally = Tally::default();
    let mut sound = true;
    if args.is_empty() {
        let mut doctests = cargo(root);
        doctests.args(["test", "--workspace", "--doc", "--no-fail-fast"]);
        sound &= follow(doctests, &mut tally).context("cargo test --doc")?;
    }

    let doctests = tally.passed + tally.failed;
    let mut nextest = cargo(root);
    nextest
        .args(["nextest", "run", "--workspace", "--color", "never"])
        .args(&args);
    sound &= follow(nextest, &mut tally).context("cargo nextest")?;

    if tally.passed + tally.failed == doctests {
        eprintln!("xtask: no test ran");
        sound = false;
    }
    if !sound && tally.failed == 0 {
        eprintln!(
            "xtask: cargo failed without a failed test: something does not build, or a test binary died"
        );
    }
    println!(
        "{} passed, {} failed, {} skipped",
        tally.passed, tally.failed, tally.skipped
    );
    Ok(sound && tally.failed == 0)
}

fn cargo(root: &Path) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(root);
    // `cargo run` sets these for xtask. The build script of `ring` watches them, so passing them on would rebuild
    // most of the workspace after every direct call of cargo.
    for (name, _) in std::env::vars_os() {
        if name == "CARGO_MANIFEST_DIR" || name.as_encoded_bytes().starts_with(b"CARGO_PKG_") {
            cargo.env_remove(name);
        }
    }
    cargo
}

/// Runs a command, and copies both of its output streams to standard output and into the tally.
fn follow(mut command: Command, tally: &mut Tally) -> anyhow::Result<bool> {
    let (output, writer) = std::io::pipe()?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()?;
    // The command holds the write end of the pipe, which would prevent the end of file.
    drop(command);
    let mut out = std::io::stdout().lock();
    for line in BufReader::new(output).split(b'\n') {
        let line = line?;
        // A test may print any bytes; they are passed on as they are.
        out.write_all(&line)?;
        out.write_all(b"\n")?;
        out.flush()?;
        tally.add_line(&String::from_utf8_lossy(&line));
    }
    Ok(child.wait()?.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_that_time_out_or_never_start_count_as_failed() {
        for (summary, expected) in [
            ("1 test run: 1 passed, 0 skipped", (1, 0, 0)),
            (
                "9 tests run: 7 passed (2 slow, 1 leaky), 1 failed, 1 timed out, 4 skipped",
                (7, 2, 4),
            ),
            ("5/8 tests run: 5 passed, 0 skipped", (5, 3, 0)),
        ] {
            let mut tally = Tally::default();
            // nextest indents the output of a failed test, which must not count twice.
            tally.add_line("    test result: FAILED. 0 passed; 1 failed; 0 ignored");
            tally.add_line(&format!("     Summary [  61.250s] {summary}"));
            assert_eq!((tally.passed, tally.failed, tally.skipped), expected);
        }
    }

    #[test]
    fn summaries_of_several_binaries_add_up_and_other_lines_do_not_count() {
        let mut tally = Tally::default();
        for line in [
            "running 3 tests",
            "test result: ok. 3 passed; 0 failed; 0 ignored; 0 measured; 2 filtered out; finished in 0.01s",
            "test result: FAILED. 4 passed; 1 failed; 2 ignored; 0 measured; 0 filtered out; finished in 1.20s",
            "a job said: 9 passed; 9 failed",
        ] {
            tally.add_line(line);
        }
        assert_eq!(
            tally,
            Tally {
                passed: 7,
                failed: 1,
                skipped: 2
            }
        );
    }
}
