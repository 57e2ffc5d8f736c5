//! Runs the worker's command for one message, with its time limit and lease renewal.

use std::{
    io::{self, Read, Write},
    os::unix::process::ExitStatusExt as _,
    process::{ExitStatus, Stdio},
    sync::{Arc, Mutex, PoisonError},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use rustix::process::Signal;
use trellis_api::{
    messages::Message,
    trace::{TRACEPARENT, is_traceparent},
};
use trellis_types::limits::ERROR_BYTES_MAX;

use super::{
    process::{ProcessGroup, shell_command},
    shutdown::Shutdown,
};

/// The time between SIGTERM and SIGKILL when the time limit is reached.
const TIMEOUT_GRACE: Duration = Duration::from_secs(5);
/// The time between SIGTERM and SIGKILL when the lease was lost or a second signal has arrived.
const ABORT_GRACE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A shell command and its time limit.
pub(super) struct Script {
    pub(super) command: String,
    pub(super) limit: Option<Duration>,
}

/// The result of a run.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The command exited with code 0.
    Done,
    /// The command failed, timed out or could not be run. The text is the error to report, which
    /// after an exit includes the end of standard error.
    Failed(String),
    /// The worker is shutting down, so the command was killed, stopped with it, or not started.
    Stopped,
    /// The lease ended: the message was redelivered or deleted.
    LeaseLost,
}

impl Script {
    /// Runs the command for a message. `renew` extends the lease and returns whether it is still
    /// valid.
    pub(super) fn run(
        &self,
        queue: &str,
        message: &Message,
        shutdown: &Shutdown,
        renew_interval: Duration,
        renew: impl Fn() -> bool,
    ) -> Outcome {
        let body = match message.exact_body() {
            Ok(body) => body,
            Err(error) => return Outcome::Failed(format!("cannot read the body: {error}")),
        };
        let mut command = shell_command(&self.command);
        command
            .env("TRELLIS_QUEUE", queue)
            .env("TRELLIS_MESSAGE_ID", &message.id)
            .env("TRELLIS_ATTEMPT", message.attempt.to_string())
            .stderr(Stdio::piped());
        if let Some(trace) = message
            .labels
            .get(TRACEPARENT)
            .filter(|trace| is_traceparent(trace))
        {
            command.env("TRACEPARENT", trace);
        }
        let mut group = match ProcessGroup::spawn(&mut command) {
            Ok(group) => group,
            Err(error) => return Outcome::Failed(format!("cannot start sh: {error}")),
        };
        let child = &mut group.leader;
        let writer = child.stdin.take().map(|mut stdin| {
            // A command need not read its input, so a closed pipe is not an error.
            thread::spawn(move || drop(stdin.write_all(&body)))
        });
        let tail = child.stderr.take().map(capture);
        let (started, mut renewed) = (Instant::now(), Instant::now());
        let result = loop {
            match child.try_wait() {
                Ok(Some(status)) => break Ok(status),
                Ok(None) => {}
                Err(error) => break Err(Outcome::Failed(error.to_string())),
            }
            if shutdown.is_aborting() {
                break Err(Outcome::Stopped);
            }
            if let Some(limit) = self.limit.filter(|limit| started.elapsed() >= *limit) {
                let limit = limit.as_secs();
                break Err(Outcome::Failed(format!("timed out after {limit} s")));
            }
            if renewed.elapsed() >= renew_interval {
                renewed = Instant::now();
                if !renew() {
                    break Err(Outcome::LeaseLost);
                }
            }
            thread::sleep(POLL_INTERVAL);
        };
        match result {
            Ok(_) => {}
            Err(Outcome::Failed(_)) => group.terminate(TIMEOUT_GRACE),
            Err(_) => group.terminate(ABORT_GRACE),
        }
        drop(writer);
        match result {
            Err(outcome) => outcome,
            Ok(status) if status.success() => Outcome::Done,
            Ok(status) if is_stop_signal(status) && shutdown.begins_soon() => Outcome::Stopped,
            Ok(status) => {
                let tail = tail.map(StderrTail::finish).unwrap_or_default();
                Outcome::Failed(failure_text(status, &tail))
            }
        }
    }
}

/// Returns whether SIGTERM has ended the command. A shell reports that of a program as 143.
fn is_stop_signal(status: ExitStatus) -> bool {
    let signal = Signal::TERM.as_raw();
    status.signal() == Some(signal) || status.code() == Some(128 + signal)
}

/// The end of what a command has written to standard error.
struct StderrTail {
    bytes: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
}

/// Forwards the command's standard error to the worker's, and keeps its last bytes.
fn capture(mut stderr: impl Read + Send + 'static) -> StderrTail {
    let bytes = Arc::new(Mutex::new(Vec::new()));
    let shared = bytes.clone();
    let reader = thread::spawn(move || {
        let mut buffer = [0; 4_096];
        while let Ok(count @ 1..) = stderr.read(&mut buffer) {
            let _ = io::stderr().write_all(&buffer[..count]);
            let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
            shared.extend_from_slice(&buffer[..count]);
            let surplus = shared.len().saturating_sub(ERROR_BYTES_MAX);
            shared.drain(..surplus);
        }
    });
    StderrTail { bytes, reader }
}

impl StderrTail {
    /// Returns the kept bytes. It waits only briefly for the end of the output, because a
    /// background process may keep the pipe open.
    fn finish(self) -> Vec<u8> {
        for _ in 0..10 {
            if self.reader.is_finished() {
                break;
            }
            thread::sleep(POLL_INTERVAL);
        }
        let last = self.bytes.lock().unwrap_or_else(PoisonError::into_inner);
        last.clone()
    }
}

/// Joins the exit status and the end of standard error. It cuts from the start of the output to fit
/// the length that the cluster stores, which would otherwise cut off the last and most useful line.
fn failure_text(status: ExitStatus, tail: &[u8]) -> String {
    let tail = String::from_utf8_lossy(tail);
    let tail = tail.trim_start_matches('\u{fffd}').trim();
    if tail.is_empty() {
        return status.to_string();
    }
    let prefix = format!("{status}: ");
    let surplus = (prefix.len() + tail.len()).saturating_sub(ERROR_BYTES_MAX);
    prefix + &tail[tail.ceil_char_boundary(surplus)..]
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn message(body: &str) -> Message {
        let fields =
            r#""id":"msg_7","attempt":2,"body_bytes":0,"failures":0,"priority":0,"sent_at":"""#;
        serde_json::from_str(&format!("{{{fields},{body}}}")).expect("a message")
    }

    #[test]
    fn the_body_is_passed_unchanged() {
        let body = |field| message(field).exact_body().expect("a body");
        assert_eq!(
            body(r#""body":{"n": 12345678901234567890}"#),
            br#"{"n": 12345678901234567890}"#
        );
        assert_eq!(body(r#""body_base64":"/wA=""#), b"\xff\x00");
    }

    fn run(command: &str, seconds: u64, renew: impl Fn() -> bool) -> Outcome {
        let script = Script {
            command: command.to_owned(),
            limit: Some(Duration::from_secs(seconds)),
        };
        let renew_interval = Duration::from_millis(50);
        script.run(
            "mail",
            &message(r#""body":"hello""#),
            &Shutdown::default(),
            renew_interval,
            renew,
        )
    }

    #[test]
    fn the_command_receives_the_message_and_its_exit_code_is_the_outcome() {
        let check = r#"test "$(cat)" = '"hello"' && test "$TRELLIS_QUEUE $TRELLIS_MESSAGE_ID $TRELLIS_ATTEMPT" = "mail msg_7 2""#;
        assert_eq!(run(check, 10, || true), Outcome::Done);
        let failed = run("echo no such address >&2; exit 3", 10, || true);
        assert_eq!(
            failed,
            Outcome::Failed("exit status: 3: no such address".to_owned())
        );
    }

    #[test]
    fn a_timeout_kills_the_process_group() {
        let started = Instant::now();
        let outcome = run("sleep 60 & sleep 60", 1, || true);
        assert_eq!(outcome, Outcome::Failed("timed out after 1 s".to_owned()));
        assert!(started.elapsed() < Duration::from_secs(30));
    }

    #[test]
    fn the_error_keeps_the_end_of_a_long_output() {
        let command = "for n in $(seq 100); do printf ää; done >&2; echo KeyError >&2; exit 1";
        let Outcome::Failed(error) = run(command, 10, || true) else {
            panic!("the command must fail");
        };
        assert!(error.len() <= ERROR_BYTES_MAX, "{error}");
        assert!(error.starts_with("exit status: 1: ä") && error.ends_with("äKeyError"));
    }

    #[test]
    fn a_command_that_stops_with_its_worker_has_not_failed() {
        let shutdown = Shutdown::default();
        let outcome_of = |command: &str| {
            let script = Script {
                command: command.to_owned(),
                limit: None,
            };
            script.run(
                "mail",
                &message(r#""body":1"#),
                &shutdown,
                Duration::MAX,
                || true,
            )
        };
        assert!(matches!(outcome_of("kill $$"), Outcome::Failed(_)));
        shutdown.drain();
        assert_eq!(outcome_of("kill $$"), Outcome::Stopped);
        assert_eq!(outcome_of("exit 143"), Outcome::Stopped);
        assert!(matches!(outcome_of("exit 1"), Outcome::Failed(_)));
    }

    #[test]
    fn a_lost_lease_kills_the_command() {
        let renewals = Cell::new(0);
        let renew = || {
            renewals.set(renewals.get() + 1);
            renewals.get() < 3
        };
        assert_eq!(run("sleep 60", 30, renew), Outcome::LeaseLost);
        assert_eq!(renewals.get(), 3);
    }
}
