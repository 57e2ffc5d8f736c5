//! Decides from a test run's exit code and output whether it has caught a deliberately added bug.
//!
//! Only a failed assertion or a reported invariant violation counts. A timeout, a crash or a run
//! that did too little work may be caused by the machine instead of the bug.

use anyhow::bail;

/// The exit code of nextest if a test has failed. Its other errors have different codes.
const EXIT_TEST_FAILED: i32 = 100;
/// The exit codes of `timeout(1)` if it had to send SIGTERM, or SIGKILL as well.
const EXIT_TIMED_OUT: [i32; 2] = [124, 137];
/// The start of the panic message of `wait_until`, and of the other waits of the test harnesses.
const WAIT_TIMED_OUT: &str = "timed out";
/// The errors of a machine that lacks a port, a file descriptor, a thread or memory.
const MACHINE_ERRORS: [&str; 4] = [
    "Address already in use",
    "Too many open files",
    "failed to spawn thread",
    "Cannot allocate memory",
];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Failed(Failure),
    /// The test run exceeded its time limit, or a test timed out while it waited for a condition.
    TimedOut(Failure),
    /// The run failed for the given reason, which does not show whether the test detects the bug.
    Inconclusive(&'static str),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// The name of the test or program that failed.
    pub(super) test: String,
    /// The start of the failure message.
    pub(super) message: String,
}

impl Failure {
    fn is_machine_error(&self) -> bool {
        (MACHINE_ERRORS.iter()).any(|error| self.message.contains(error))
    }
}

const NO_VIOLATION: Verdict = Verdict::Inconclusive("it reported no violation");

fn was_stopped(code: Option<i32>) -> bool {
    code.is_some_and(|code| EXIT_TIMED_OUT.contains(&code))
}

fn still_running(name: &str) -> Verdict {
    Verdict::TimedOut(Failure {
        test: name.to_owned(),
        message: "still running at its time limit".to_owned(),
    })
}

/// Interprets a run of nextest. It is an error if no test ran.
pub(super) fn of_tests(code: Option<i32>, output: &str) -> anyhow::Result<Verdict> {
    let lines: Vec<&str> = output.lines().map(str::trim).collect();
    Ok(match code {
        Some(0) => Verdict::Passed,
        Some(EXIT_TEST_FAILED) => match failed_assertion(&lines) {
            Some(wait) if wait.message.starts_with(WAIT_TIMED_OUT) => Verdict::TimedOut(wait),
            Some(failure) if failure.is_machine_error() => {
                Verdict::Inconclusive("the machine lacked a resource")
            }
            Some(failure) => Verdict::Failed(failure),
            None => Verdict::Inconclusive("a test ended without a failed assertion"),
        },
        _ if was_stopped(code) => still_running("the test"),
        _ => bail!("nextest ended without a result: {}", last_line(&lines)),
    })
}

/// Like [`of_tests`], for a test that runs the simulation. A failure counts only if the output
/// reports a violation, because such a test also fails if the simulation was inconclusive.
pub(super) fn of_simulation_test(code: Option<i32>, output: &str) -> anyhow::Result<Verdict> {
    let lines: Vec<&str> = output.lines().map(str::trim).collect();
    Ok(match (of_tests(code, output)?, violation(&lines)) {
        (Verdict::Failed(Failure { test, .. }), Some(message)) => {
            Verdict::Failed(Failure { test, message })
        }
        (Verdict::Failed(_), None) => NO_VIOLATION,
        (verdict, _) => verdict,
    })
}

/// Interprets a run of the simulation, the disk scenarios or the model checker.
pub(super) fn of_program(name: &str, args: &[&str], code: Option<i32>, output: &str) -> Verdict {
    if code == Some(0) {
        return Verdict::Passed;
    }
    if was_stopped(code) {
        return still_running(name);
    }
    let lines: Vec<&str> = output.lines().map(str::trim).collect();
    let Some(message) = violation(&lines) else {
        return NO_VIOLATION;
    };
    let seed = lines
        .iter()
        .find(|line| line.starts_with("seed ") && line.ends_with(": FAILED"))
        .and_then(|line| line.split(' ').nth(1))
        .map_or_else(String::new, |seed| format!(", seed {seed}"));
    let test = format!("{name} {}{seed}", args.first().copied().unwrap_or_default());
    Verdict::Failed(Failure { test, message })
}

/// Finds the first failed test and its panic message in the output of nextest.
fn failed_assertion(lines: &[&str]) -> Option<Failure> {
    // A status line looks like `FAIL [ 0.1s] (1/2) BINARY TEST`. It starts with the signal's name
    // if a panic has aborted the process.
    let status = lines.iter().find(|line| {
        line.split_once(" [")
            .is_some_and(|(status, _)| matches!(status, "FAIL" | "SIGABRT"))
    })?;
    let test = status.rsplit(' ').next()?;
    let is_panic_in =
        |line: &str, thread: &str| line.starts_with(thread) && line.contains("panicked at");
    // Prefer the last panic of the test's own thread. If there is none, another thread ended the
    // test, so use the first panic of any thread.
    let own_thread = format!("thread '{test}'");
    let panic = (lines
        .iter()
        .rposition(|line| is_panic_in(line, &own_thread)))
    .or_else(|| lines.iter().position(|line| is_panic_in(line, "thread '")))?;
    Some(Failure {
        test: test.to_owned(),
        message: message(&lines[panic + 1..]),
    })
}

fn violation(lines: &[&str]) -> Option<String> {
    let start = |prefix| lines.iter().position(|line| line.starts_with(prefix));
    // The disk fault tests print `reason:` both for a violation and for an inconclusive run, so
    // ignore that line if the run was inconclusive.
    let reason =
        start("reason: ").filter(|_| !lines.iter().any(|line| line.starts_with("INCONCLUSIVE: ")));
    // The model checker prints its violation after the replay command.
    let after_replay = || start("replay: cargo run").map(|index| index + 1);
    let index = start("VIOLATION ").or(reason).or_else(after_replay)?;
    Some(message(&lines[index..]))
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

    const FAILED: Option<i32> = Some(EXIT_TEST_FAILED);
    const PANIC: &str = "
        PASS [   0.010s] (1/2) a a::c
        FAIL [   0.012s] (2/2) a a::b
        thread 'a::b' (17) panicked at crates/a/src/b.rs:1:2:
        assertion failed: the job is gone
        note: run with `RUST_BACKTRACE=1`";

    fn failure(test: &str, message: &str) -> Verdict {
        Verdict::Failed(Failure {
            test: test.to_owned(),
            message: message.to_owned(),
        })
    }

    #[test]
    fn a_failed_test_is_reported_with_its_panic_message() -> anyhow::Result<()> {
        let expected = failure("a::b", "assertion failed: the job is gone");
        assert_eq!(of_tests(FAILED, PANIC)?, expected);
        Ok(())
    }

    #[test]
    fn a_wait_that_ends_at_its_limit_is_a_timeout() -> anyhow::Result<()> {
        let output = PANIC.replace("assertion failed:", "timed out after 30s waiting until");
        assert!(matches!(of_tests(FAILED, &output)?, Verdict::TimedOut(_)));
        Ok(())
    }

    #[test]
    fn a_lack_of_ports_catches_nothing() -> anyhow::Result<()> {
        let output = PANIC.replace("the job is gone", "Address already in use (os error 98)");
        assert!(matches!(
            of_tests(FAILED, &output)?,
            Verdict::Inconclusive(_)
        ));
        Ok(())
    }

    #[test]
    fn a_test_that_is_killed_catches_nothing() -> anyhow::Result<()> {
        for status in ["TIMEOUT", "SIGKILL", "SIGABRT", "FAIL"] {
            let verdict = of_tests(FAILED, &format!("{status} [ 900.0s] (1/1) a a::b"))?;
            assert!(matches!(verdict, Verdict::Inconclusive(_)), "{status}");
        }
        Ok(())
    }

    #[test]
    fn the_simulation_catches_a_bug_only_by_a_violation() -> anyhow::Result<()> {
        let with = |line: &str| format!("{PANIC}\n{line}");
        let inconclusive = with("INCONCLUSIVE: 3 acknowledged operations");
        assert_eq!(of_simulation_test(FAILED, &inconclusive)?, NO_VIOLATION);
        assert_eq!(of_program("sim", &[], Some(1), &inconclusive), NO_VIOLATION);
        let killed = "seed 3 after 300.0 s: it was killed (signal: 9)";
        assert_eq!(of_program("sim", &[], Some(1), killed), NO_VIOLATION);

        let violated = with("VIOLATION I1: job 7 is lost");
        let expected = failure("a::b", "VIOLATION I1: job 7 is lost");
        assert_eq!(of_simulation_test(FAILED, &violated)?, expected);
        Ok(())
    }

    #[test]
    fn a_failed_build_or_a_missing_test_catches_nothing() {
        assert!(of_tests(Some(101), "error: could not compile").is_err());
        assert!(of_tests(Some(4), "error: no tests to run").is_err());
    }
}
