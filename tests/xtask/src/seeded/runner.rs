//! Builds and runs a test or a suite in the copy of the sources to which bug patches are applied.

use std::{
    fmt,
    fs::{self, File},
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};

use super::{
    scratch::Scratch,
    suite::{Suite, Target},
    verdict::{self, Failure, Verdict},
};

const CARGO_SCRIPT: &str = "tests/scripts/cargo.sh";
const SIMULATION: &str = "trellis-sim";

/// A single test that runs for this long is considered hung. The format is that of `timeout(1)`.
const TEST_TIMEOUT: &str = "3m";
/// The time limit of a suite. It also applies to a single test of the simulation, which takes
/// minutes on a slow machine.
const SUITE_TIMEOUT: &str = "15m";

/// Something that may catch a bug.
#[derive(Clone, Copy)]
pub(super) enum Check<'a> {
    /// The test function `name`, in any module and test binary of `package`.
    Test {
        package: &'a str,
        name: &'a str,
        /// Whether a timeout counts as a failure of the test.
        may_hang: bool,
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
            Self::Test { package, name, .. } => {
                if package == "trellis-tests" {
                    build_program(scratch, "trellis")?;
                }
                let filter = format!("test(/(^|::){name}$/)");
                let timeout = match package {
                    SIMULATION => SUITE_TIMEOUT,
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
        let verdict = match *self {
            Self::Test {
                package: SIMULATION,
                ..
            } => verdict::of_simulation_test(code, output),
            Self::Test { .. }
            | Self::Suite(Suite {
                target: Target::Tests { .. },
                ..
            }) => verdict::of_tests(code, output),
            Self::Suite(Suite {
                target: Target::Program { name, args },
                ..
            }) => Ok(verdict::of_program(name, args, code, output)),
        }?;
        Ok(match (verdict, self) {
            (Verdict::TimedOut(hang), Self::Test { may_hang: true, .. }) => Verdict::Failed(hang),
            (verdict, _) => verdict,
        })
    }
}

impl fmt::Display for Check<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Test { package, name, .. } => write!(f, "{package} {name}"),
            Self::Suite(suite) => write!(f, "the suite {}", suite.name),
        }
    }
}

impl Outcome {
    pub(super) fn failure(&self) -> Option<&Failure> {
        match &self.verdict {
            Verdict::Failed(failure) => Some(failure),
            Verdict::Passed | Verdict::TimedOut(_) | Verdict::Inconclusive(_) => None,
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
            Verdict::TimedOut(Failure { message, .. }) => {
                write!(f, "does not finish after {seconds:.1} s: {message}")
            }
            Verdict::Inconclusive(reason) => {
                write!(f, "is inconclusive after {seconds:.1} s: {reason}")
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_catches_only_a_bug_that_is_declared_to_hang() -> anyhow::Result<()> {
        for may_hang in [false, true] {
            let test = Check::Test {
                package: "a",
                name: "b",
                may_hang,
            };
            let is_caught = matches!(test.verdict(Some(124), "")?, Verdict::Failed(_));
            assert_eq!(is_caught, may_hang);
        }
        for name in ["store", "simulation"] {
            let suite = Check::Suite(Suite::parse_list(name)?[0]);
            assert!(matches!(
                suite.verdict(Some(124), "")?,
                Verdict::TimedOut(_)
            ));
        }
        Ok(())
    }
}
