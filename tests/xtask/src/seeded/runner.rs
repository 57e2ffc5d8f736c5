//! Runs a suite with or without a seeded bug, and extracts the failure from its output.

use std::{
    io::{BufRead, BufReader, Read},
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use trellis_types::seeded::Bug;

use super::{
    build::Artifacts,
    suite::{Program, Step, Suite},
};

/// The result of running a suite.
pub(super) enum Outcome {
    /// The suite finished without a failure.
    Passed { elapsed: Duration },
    /// The suite reported a failure.
    Failed {
        /// The name of the test or program that failed.
        test: String,
        /// The start of the failure message.
        message: String,
        /// The time since the suite started.
        elapsed: Duration,
    },
    /// The suite timed out, which can happen on a busy machine, or did too little work for the checker.
    Inconclusive { elapsed: Duration },
}

/// Runs a suite, with `bug` enabled if one is given. If `test_name` is given, it is passed on as a filter, and it is an
/// error if no test has that name.
pub(super) fn run_suite(
    artifacts: &mut Artifacts,
    suite: Suite,
    bug: Option<Bug>,
    test_name: Option<&str>,
) -> anyhow::Result<Outcome> {
    let steps = suite.steps();
    // Build everything first, so that the reported time excludes compilation.
    let mut programs = Vec::new();
    for step in &steps {
        programs.extend(
            artifacts
                .programs(step)?
                .into_iter()
                .map(|program| (step, program)),
        );
    }
    if suite.needs_server_binary() {
        artifacts.binary("trellis", "trellis")?;
    }
    let start = Instant::now();
    let mut test_exists = test_name.is_none();
    for (step, program) in programs {
        let mut command = step_command(artifacts, step, &program);
        match step.program {
            Program::Module(_, prefix) => {
                command.arg(format!("{prefix}{}", test_name.unwrap_or_default()))
            }
            _ => command.args(test_name),
        };
        match bug {
            Some(bug) => command.env("SEEDED_BUG", bug.name()),
            None => command.env_remove("SEEDED_BUG"),
        };
        let output = ProgramOutput::capture(command, step.timeout, suite.can_stop_early())?;
        let elapsed = start.elapsed();
        test_exists |= test_name.is_some_and(|name| output.ran_test(name));
        if output.is_inconclusive() {
            return Ok(Outcome::Inconclusive { elapsed });
        }
        if let Some((test, message)) = output.failure(step) {
            return Ok(Outcome::Failed {
                test,
                message,
                elapsed,
            });
        }
        if output.timed_out {
            return Ok(Outcome::Inconclusive { elapsed });
        }
    }
    if !test_exists {
        bail!(
            "{} has no test {test_name:?} any more: tests/xtask/src/seeded/plan.rs names it",
            suite.name()
        );
    }
    Ok(Outcome::Passed {
        elapsed: start.elapsed(),
    })
}

fn step_command(artifacts: &Artifacts, step: &Step, program: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .current_dir(match step.program {
            // Run a program in this command's directory, so that its files do not end up in the checkout.
            Program::Binary(..) => artifacts.dir.clone(),
            _ => artifacts.package_dir(step.package),
        })
        .env("TRELLIS_BIN", artifacts.dir.join("bin/trellis"))
        .env("RUST_BACKTRACE", "0")
        // A failure that a seeded bug causes must not be saved as a regression case.
        .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    match &step.program {
        // `--nocapture` makes panic messages appear at once, instead of at the end of the run.
        Program::UnitTests | Program::Tests(_) | Program::Module(..) => {
            command.args(["--nocapture", "--test-threads", "2"]);
        }
        Program::Binary(_, args) => {
            command.args(*args);
        }
    }
    command
}

/// The output and result of one program.
struct ProgramOutput {
    /// The lines of standard output and standard error, in approximately the order of arrival.
    lines: Vec<String>,
    failed: bool,
    timed_out: bool,
}

impl ProgramOutput {
    fn capture(
        mut command: Command,
        timeout: Duration,
        stop_at_first_failure: bool,
    ) -> anyhow::Result<Self> {
        let deadline = Instant::now() + timeout;
        let mut child = command
            .spawn()
            .with_context(|| format!("{}", command.get_program().display()))?;
        let (sender, receiver) = mpsc::channel();
        let outputs = [
            child
                .stdout
                .take()
                .map(|pipe| Box::new(pipe) as Box<dyn Read + Send>),
            child
                .stderr
                .take()
                .map(|pipe| Box::new(pipe) as Box<dyn Read + Send>),
        ];
        for output in outputs.into_iter().flatten() {
            let sender = sender.clone();
            thread::spawn(move || {
                for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
                    // Sending fails only if the receiver has stopped early and needs no more output.
                    let _ = sender.send(String::from_utf8_lossy(&line).into_owned());
                }
            });
        }
        drop(sender);
        let mut captured = Self {
            lines: Vec::new(),
            failed: false,
            timed_out: false,
        };
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match receiver.recv_timeout(remaining) {
                Ok(line) => {
                    let is_failure = failed_test(&line).is_some();
                    captured.lines.push(line);
                    if is_failure && stop_at_first_failure {
                        // The panic message may still be on its way through the other pipe.
                        while let Ok(line) = receiver.recv_timeout(Duration::from_millis(300)) {
                            captured.lines.push(line);
                        }
                        kill_and_wait(&mut child)?;
                        return Ok(captured);
                    }
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    captured.timed_out = true;
                    kill_and_wait(&mut child)?;
                    return Ok(captured);
                }
                Err(mpsc::RecvTimeoutError::Disconnected) => break,
            }
        }
        captured.failed = !child.wait()?.success();
        Ok(captured)
    }

    /// Returns whether the output shows that a test with this name was started.
    fn ran_test(&self, name: &str) -> bool {
        self.lines
            .iter()
            .filter_map(|line| line.strip_prefix("test "))
            .any(|line| {
                line.split(' ')
                    .next()
                    .is_some_and(|test| has_name(test, name))
            })
    }

    /// Returns whether the checker rejected the run for doing too little work, and found no violation.
    fn is_inconclusive(&self) -> bool {
        let has_line = |prefix: &str| self.lines.iter().any(|line| line.starts_with(prefix));
        has_line("INCONCLUSIVE: ") && !has_line("VIOLATION ")
    }

    /// Returns the name of the failed test or program and its message, or `None` if nothing failed.
    fn failure(&self, step: &Step) -> Option<(String, String)> {
        if let Some(test) = self.lines.iter().find_map(|line| failed_test(line)) {
            return Some((test.to_owned(), self.panic_message(test)));
        }
        if !self.failed {
            return None;
        }
        let Program::Binary(name, args) = &step.program else {
            let panic = self
                .lines
                .iter()
                .position(|line| line.contains("panicked at"));
            let message =
                panic.map_or_else(|| self.last_line(), |index| self.message_from(index + 1));
            return Some(("the whole suite".to_owned(), message));
        };
        let subcommand = args.first().copied().unwrap_or_default();
        // The simulation starts a violation with `VIOLATION` and later names the seed. The disk tests print `FALLS SHORT`.
        // The model checker prints its violation after the replay command.
        let violation_line = self
            .lines
            .iter()
            .position(|line| line.starts_with("VIOLATION "))
            .or_else(|| {
                let is_shortfall = |line: &String| line.contains("FALLS SHORT: ");
                self.lines.iter().position(is_shortfall)
            });
        let after_replay_line = self
            .lines
            .iter()
            .rposition(|line| line.starts_with("replay: "))
            .map(|index| index + 1);
        let message = match violation_line.or(after_replay_line) {
            Some(index) => self.message_from(index),
            None => self.last_line(),
        };
        let seed = self
            .lines
            .iter()
            .find(|line| line.starts_with("seed ") && line.ends_with(": FAILED"))
            .and_then(|line| line.split(' ').nth(1))
            .map_or_else(String::new, |seed| format!(", seed {seed}"));
        let name = format!("{name} {subcommand}{seed}");
        Some((name, message))
    }

    /// Returns the panic message of a failed test.
    fn panic_message(&self, test: &str) -> String {
        let prefix = format!("thread '{test}'");
        let panic_line = self
            .lines
            .iter()
            .rposition(|line| line.starts_with(&prefix) && line.contains("panicked at"));
        match panic_line {
            Some(index) => self.message_from(index + 1),
            None => "it said nothing".to_owned(),
        }
    }

    fn last_line(&self) -> String {
        let last = self.lines.iter().rfind(|line| !line.trim().is_empty());
        last.map_or("it ended badly", |line| line.trim()).to_owned()
    }

    /// Returns the message that begins at line `start`, shortened to four lines and 400 characters.
    fn message_from(&self, start: usize) -> String {
        let lines: Vec<&str> = self
            .lines
            .iter()
            .skip(start)
            .map(|line| line.trim())
            .take_while(|line| {
                !["note: ", "thread '", "minimal failing input"]
                    .iter()
                    .any(|end| line.starts_with(end))
            })
            .filter(|line| !line.is_empty() && !line.starts_with("test "))
            .take(4)
            .collect();
        lines.join("; ").chars().take(400).collect()
    }
}

/// Returns whether the last segment of a test's path is `name`.
fn has_name(test: &str, name: &str) -> bool {
    test.rsplit("::").next() == Some(name)
}

/// Parses a line of the form `test NAME ... FAILED` and returns the name.
fn failed_test(line: &str) -> Option<&str> {
    line.strip_prefix("test ")?.strip_suffix(" ... FAILED")
}

fn kill_and_wait(child: &mut Child) -> anyhow::Result<()> {
    // The child may already have exited.
    let _ = child.kill();
    child.wait()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_test_is_reported_with_its_panic_message() {
        let lines = [
            "running 2 tests",
            "thread 'a::b' (17) panicked at crates/a/src/b.rs:1:2:",
            "assertion failed: the job is gone",
            "note: run with `RUST_BACKTRACE=1`",
            "test a::c ... ok",
            "test a::b ... FAILED",
        ];
        let output = ProgramOutput {
            lines: lines.map(str::to_owned).to_vec(),
            failed: true,
            timed_out: false,
        };
        let step = Step {
            package: "a",
            program: Program::UnitTests,
            timeout: Duration::ZERO,
        };
        let failure = output.failure(&step).expect("a failure");
        assert_eq!(failure.0, "a::b");
        assert_eq!(failure.1, "assertion failed: the job is gone");
    }
}
