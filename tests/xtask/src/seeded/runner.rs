//! Builds and runs a test or a suite in the scratch copy, and extracts the failure from its output.

use std::{
    fmt,
    fs::{self, File},
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};

use super::{
    scratch::Scratch,
    suite::{Suite, Target},
};

const CARGO_SCRIPT: &str = "tests/scripts/cargo.sh";

/// A single test that runs for this long is considered hung. The format is that of `timeout(1)`.
const TEST_TIMEOUT: &str = "3m";
/// Also for a test of the simulation, which takes minutes on a slow machine. A timeout there would
/// count as a caught bug.
const SUITE_TIMEOUT: &str = "15m";

/// The exit code of nextest if a test has failed. Its other errors have different codes.
const EXIT_TEST_FAILED: i32 = 100;
/// The exit codes of `timeout(1)` if it had to send SIGTERM, or SIGKILL as well.
const EXIT_TIMED_OUT: [i32; 2] = [124, 137];

/// Something that may catch a bug.
#[derive(Clone, Copy)]
pub(super) enum Check<'a> {
    /// The test function `name`, in any module and test binary of `package`.
    Test {
        package: &'a str,
        name: &'a str,
    },
    Suite(&'static Suite),
}

pub(super) struct Outcome {
    pub(super) verdict: Verdict,
    /// The duration of the run, without the build.
    pub(super) elapsed: Duration,
    /// The file with the run's output.
    pub(super) log: PathBuf,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Failed(Failure),
    /// A whole suite timed out, which can happen on a busy machine, or did too little work for the
    /// checker.
    Inconclusive,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// The name of the test or program that failed.
    pub(super) test: String,
    /// The start of the failure message.
    pub(super) message: String,
}

impl Check<'_> {
    /// Returns the name under which results are listed: that of the suite, or of the test's
    /// package.
    pub(super) fn label(&self) -> &str {
        match self {
            Self::Test { package, .. } => package,
            Self::Suite(suite) => suite.name,
        }
    }

    /// Builds and runs the check. It is an error if the build fails or no test matches.
    pub(super) fn run(&self, scratch: &Scratch, log_prefix: &str) -> anyhow::Result<Outcome> {
        let mut command = self.build(scratch)?;
        let log = scratch
            .dir
            .join(format!("logs/{log_prefix}.{}.log", self.label()));
        let file = File::create(&log)?;
        command.stdout(file.try_clone()?).stderr(file);
        let start = Instant::now();
        let status = command.status().context("cannot start timeout(1)")?;
        let elapsed = start.elapsed();
        let output = fs::read(&log)?;
        let verdict = self
            .verdict(status.code(), &String::from_utf8_lossy(&output))
            .with_context(|| format!("cannot run {self}; see {}", log.display()))?;
        Ok(Outcome {
            verdict,
            elapsed,
            log,
        })
    }

    /// Builds what the check needs, and returns the command that runs it with a timeout.
    fn build(&self, scratch: &Scratch) -> anyhow::Result<Command> {
        let mut command = scratch.command("timeout");
        // Without `--foreground`, the command would not receive Ctrl-C.
        command.args(["--foreground", "--kill-after=30s"]);
        match *self {
            Self::Test { package, name } => {
                if package == "trellis-tests" {
                    build_program(scratch, "trellis")?;
                }
                let filter = format!("test(/(^|::){name}$/)");
                let timeout = match package {
                    "trellis-sim" => SUITE_TIMEOUT,
                    _ => TEST_TIMEOUT,
                };
                command
                    .arg(timeout)
                    .args(build_tests(scratch, &[package], &filter)?);
            }
            Self::Suite(suite) => {
                command.arg(SUITE_TIMEOUT);
                if suite.needs_server {
                    build_program(scratch, "trellis")?;
                }
                match suite.target {
                    Target::Tests { packages, filter } => {
                        command.args(build_tests(scratch, packages, filter)?)
                    }
                    Target::Program { name, args } => {
                        command.arg(build_program(scratch, name)?).args(args)
                    }
                };
            }
        }
        Ok(command)
    }

    /// Interprets a run's exit code, which is `None` after a signal, and its output.
    fn verdict(&self, code: Option<i32>, output: &str) -> anyhow::Result<Verdict> {
        if code == Some(0) {
            return Ok(Verdict::Passed);
        }
        let timed_out = code.is_some_and(|code| EXIT_TIMED_OUT.contains(&code));
        let lines: Vec<&str> = output.lines().map(str::trim).collect();
        let has_line = |prefix: &str| lines.iter().any(|line| line.starts_with(prefix));
        // The checker found no violation, but rejected the run for doing too little work.
        let is_rejected = has_line("INCONCLUSIVE: ") && !has_line("VIOLATION ");
        Ok(match *self {
            Self::Test { name, .. } if timed_out => Verdict::Failed(Failure {
                test: name.to_owned(),
                message: "still running at its time limit".to_owned(),
            }),
            Self::Suite(_) if timed_out || is_rejected => Verdict::Inconclusive,
            Self::Suite(Suite {
                target: Target::Program { name, args },
                ..
            }) => Verdict::Failed(program_failure(name, args, &lines)),
            _ if code == Some(EXIT_TEST_FAILED) => Verdict::Failed(test_failure(&lines)),
            _ => bail!("nextest ended without a result: {}", last_line(&lines)),
        })
    }
}

impl fmt::Display for Check<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Test { package, name } => write!(f, "{package} {name}"),
            Self::Suite(suite) => write!(f, "the suite {}", suite.name),
        }
    }
}

impl Outcome {
    pub(super) fn failure(&self) -> Option<&Failure> {
        match &self.verdict {
            Verdict::Failed(failure) => Some(failure),
            Verdict::Passed | Verdict::Inconclusive => None,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.elapsed.as_secs_f64();
        match &self.verdict {
            Verdict::Passed => write!(f, "passes in {seconds:.1} s"),
            Verdict::Failed(Failure { test, message }) => {
                write!(f, "fails after {seconds:.1} s: {test}: {message}")
            }
            Verdict::Inconclusive => write!(f, "is inconclusive after {seconds:.1} s"),
        }
    }
}

/// Builds the tests of `packages`, and returns the command line that runs those that match
/// `filter`.
fn build_tests<'a>(
    scratch: &Scratch,
    packages: &[&'a str],
    filter: &'a str,
) -> anyhow::Result<Vec<&'a str>> {
    let mut args = vec!["nextest", "run", "--cargo-quiet"];
    args.extend(packages.iter().flat_map(|&package| ["--package", package]));
    cargo(scratch, &[args.as_slice(), &["--no-run"]].concat())?;
    args.extend([
        "--filterset",
        filter,
        "--no-tests=fail",
        "--fail-fast",
        "--color=never",
    ]);
    Ok([&["sh", CARGO_SCRIPT], args.as_slice()].concat())
}

/// Builds the program that has the name of its package, and returns its path.
fn build_program(scratch: &Scratch, name: &str) -> anyhow::Result<PathBuf> {
    cargo(
        scratch,
        &["build", "--quiet", "--package", name, "--bin", name],
    )?;
    Ok(scratch.program(name))
}

/// Runs a build. Its output is shown only if it fails, because many patches cause warnings about
/// unused code.
fn cargo(scratch: &Scratch, args: &[&str]) -> anyhow::Result<()> {
    let output = scratch
        .command("sh")
        .arg(CARGO_SCRIPT)
        .args(args)
        .output()?;
    ensure!(
        output.status.success(),
        "the build failed:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Finds the first failed test and its panic message in the output of nextest.
fn test_failure(lines: &[&str]) -> Failure {
    // A status line looks like `FAIL [ 0.1s] (1/2) BINARY TEST`. After a crash, it starts with the
    // signal's name.
    let test = lines
        .iter()
        .filter(|line| {
            line.split_once(" [").is_some_and(|(status, _)| {
                matches!(status, "FAIL" | "TIMEOUT") || status.starts_with("SIG")
            })
        })
        .find_map(|line| line.rsplit(' ').next())
        .unwrap_or("an unknown test");
    let thread = format!("thread '{test}'");
    let panic = lines
        .iter()
        .rposition(|line| line.starts_with(&thread) && line.contains("panicked at"));
    Failure {
        test: test.to_owned(),
        message: panic.map_or_else(
            || "no panic message".to_owned(),
            |index| message(&lines[index + 1..]),
        ),
    }
}

/// Finds the violation in the output of the simulation, the disk scenarios or the model checker.
fn program_failure(name: &str, args: &[&str], lines: &[&str]) -> Failure {
    // The simulation starts a violation with `VIOLATION` and later names the seed. The disk
    // scenarios print `reason:`. The model checker prints its violation after the replay command.
    let violation = lines
        .iter()
        .position(|line| line.starts_with("VIOLATION "))
        .or_else(|| lines.iter().position(|line| line.starts_with("reason: ")))
        .or_else(|| {
            Some(
                lines
                    .iter()
                    .rposition(|line| line.starts_with("replay: "))?
                    + 1,
            )
        });
    let seed = lines
        .iter()
        .find(|line| line.starts_with("seed ") && line.ends_with(": FAILED"))
        .and_then(|line| line.split(' ').nth(1))
        .map_or_else(String::new, |seed| format!(", seed {seed}"));
    Failure {
        test: format!("{name} {}{seed}", args.first().copied().unwrap_or_default()),
        message: violation.map_or_else(
            || last_line(lines).to_owned(),
            |index| message(&lines[index..]),
        ),
    }
}

fn last_line<'a>(lines: &[&'a str]) -> &'a str {
    lines
        .iter()
        .copied()
        .rfind(|line| !line.is_empty())
        .unwrap_or("no output")
}

/// Returns the message at the start of `lines`, shortened to four lines and 400 characters.
fn message(lines: &[&str]) -> String {
    const ENDS: [&str; 4] = [
        "note: ",
        "thread '",
        "minimal failing input",
        "error: test run failed",
    ];
    let lines: Vec<&str> = lines
        .iter()
        .copied()
        .take_while(|line| !ENDS.iter().any(|end| line.starts_with(end)))
        .filter(|line| !line.is_empty())
        .take(4)
        .collect();
    lines.join("; ").chars().take(400).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEST: Check<'static> = Check::Test {
        package: "a",
        name: "b",
    };

    #[test]
    fn a_failed_test_is_reported_with_its_panic_message() -> anyhow::Result<()> {
        let output = "
            PASS [   0.010s] (1/2) a a::c
            FAIL [   0.012s] (2/2) a a::b
            thread 'a::b' (17) panicked at crates/a/src/b.rs:1:2:
            assertion failed: the job is gone
            note: run with `RUST_BACKTRACE=1`";
        let failure = Failure {
            test: "a::b".to_owned(),
            message: "assertion failed: the job is gone".to_owned(),
        };
        assert_eq!(
            TEST.verdict(Some(EXIT_TEST_FAILED), output)?,
            Verdict::Failed(failure)
        );
        Ok(())
    }

    #[test]
    fn a_timeout_fails_a_test_but_leaves_a_suite_inconclusive() -> anyhow::Result<()> {
        assert!(matches!(TEST.verdict(Some(124), "")?, Verdict::Failed(_)));
        let suite = Check::Suite(Suite::parse_list("store")?[0]);
        assert_eq!(suite.verdict(Some(124), "")?, Verdict::Inconclusive);
        Ok(())
    }

    #[test]
    fn a_failed_build_or_a_missing_test_catches_nothing() {
        assert!(TEST.verdict(Some(101), "error: could not compile").is_err());
        assert!(TEST.verdict(Some(4), "error: no tests to run").is_err());
    }
}
