//! Makes the process exit in bounded time, with one reason and the matching exit code.
//!
//! A disk failure, damaged data or a panic ends the process from the thread that detects it. The
//! first such thread mutes the log and prints its reason, and any later ones block, because their
//! failures are probably consequences. A hanging disk or a full standard error can block the exit,
//! so a watchdog thread enforces a deadline. It also covers a normal shutdown.

use std::{
    fmt::Display,
    process,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use trellis_consensus::IoCause;

use crate::{
    exit::{Exit, Failure},
    telemetry,
};

/// How long a normal exit may take. It closes files and joins threads, which can hang on a failed
/// disk.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the process may take to exit after a fatal error.
const FAILURE_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the process may take to exit after a panic if `RUST_BACKTRACE` is enabled. Resolving
/// the symbols of a backtrace takes seconds on a busy machine. The panicking thread keeps its locks
/// meanwhile.
const BACKTRACE_TIMEOUT: Duration = Duration::from_secs(30);

/// Installs the hooks that end the process with [`Exit::Disk`] on a disk failure and with
/// [`Exit::Defect`] on a panic.
pub(super) fn install_failure_hooks() {
    trellis_consensus::set_fail_stop_hook(|reason| {
        begin_failure(Exit::Disk, FAILURE_EXIT_TIMEOUT);
        exit_with(
            Exit::Disk,
            format_args!(
                "{reason}; the node is stopping immediately because {}",
                IoCause::of(reason).explanation()
            ),
        );
    });
    let timeout = match std::env::var_os("RUST_BACKTRACE") {
        Some(style) if style != "0" => BACKTRACE_TIMEOUT,
        _ => FAILURE_EXIT_TIMEOUT,
    };
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        begin_failure(Exit::Defect, timeout);
        if telemetry::is_json_enabled() {
            let thread = thread::current();
            let name = thread.name().unwrap_or("unnamed");
            telemetry::print_error(&format!("thread {name} {info}"), None);
        } else {
            default_hook(info);
        }
        // A panic may leave state half updated, so the whole process exits. The other nodes
        // continue without it.
        exit_with(
            Exit::Defect,
            "this is a bug in Trellis; the node is stopping",
        );
    }));
}

/// Ends the process after the store has found damage and quarantined the data directory.
pub(super) fn on_damage(reason: &str) {
    begin_failure(Exit::Damaged, FAILURE_EXIT_TIMEOUT);
    exit_with(
        Exit::Damaged,
        format_args!("this node is quarantined and its data directory is preserved: {reason}"),
    );
}

/// Starts the exit watchdog and mutes the log, if this is the first fatal error. Any later caller
/// blocks forever, so that the last line of the log gives a single reason.
fn begin_failure(exit: Exit, timeout: Duration) {
    static FAILED: AtomicBool = AtomicBool::new(false);
    if FAILED.swap(true, Ordering::SeqCst) {
        loop {
            thread::park();
        }
    }
    // Start the watchdog before printing anything, because standard error may be a full pipe that
    // blocks.
    spawn_exit_watchdog(timeout, exit);
    telemetry::mute_logging();
}

/// Prints `reason` and exits the process.
fn exit_with(exit: Exit, reason: impl Display) -> ! {
    telemetry::print_exit_reason(&Failure::new(exit, reason.to_string()));
    process::exit(exit as i32);
}

/// Forces the process to exit with `exit` if it is still running after [`EXIT_TIMEOUT`].
pub(super) fn limit_exit_time(exit: Exit) {
    spawn_exit_watchdog(EXIT_TIMEOUT, exit);
}

/// Spawns a thread that exits the process after `timeout`.
///
/// `process::exit` runs exit handlers, which a hanging disk can block, so the thread aborts the
/// process after a second `timeout`.
fn spawn_exit_watchdog(timeout: Duration, exit: Exit) {
    let watchdog = thread::Builder::new()
        .name("trellis-end".to_owned())
        .spawn(move || {
            thread::sleep(timeout);
            let exiting = thread::Builder::new().spawn(move || process::exit(exit as i32));
            thread::sleep(timeout);
            drop(exiting);
            process::abort();
        });
    if watchdog.is_err() {
        process::abort();
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{self, Write as _},
        process::{Command, Output, Stdio},
        sync::Barrier,
        time::Instant,
    };

    use rustix::fs::{OFlags, fcntl_setfl};

    use super::*;
    use crate::config::{Config, LoadedConfig, settings::Settings};

    /// The environment variable that marks a child process, which runs the same test again in order
    /// to fail.
    const CHILD_VARIABLE: &str = "TRELLIS_TEST_FAILS";

    fn is_child() -> bool {
        std::env::var_os(CHILD_VARIABLE).is_some()
    }

    /// Returns a command that runs the test `name` in a child process.
    fn child_command(name: &str) -> Command {
        let (_, path) = module_path!().split_once("::").expect("a module");
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command
            .args(["--exact", &format!("{path}::{name}"), "--nocapture"])
            .stdout(Stdio::null())
            .env(CHILD_VARIABLE, "yes");
        command
    }

    #[test]
    fn a_panic_in_any_thread_is_reported_and_ends_the_process() {
        if is_child() {
            install_failure_hooks();
            let apply = thread::spawn(|| panic!("half a step"));
            // The process exits before this returns.
            drop(apply.join());
            return;
        }
        let child = child_command("a_panic_in_any_thread_is_reported_and_ends_the_process")
            .env("RUST_BACKTRACE", "1")
            .output()
            .expect("the child starts");
        let output = String::from_utf8_lossy(&child.stderr);
        assert_eq!(child.status.code(), Some(Exit::Defect as i32), "{output}");
        assert!(output.contains("half a step"), "{output}");
        assert!(
            output.contains("a bug in Trellis; the node is stopping"),
            "{output}"
        );
    }

    /// The log, the state store and snapshots have their own threads, which can all hit a broken
    /// disk at the same time.
    #[test]
    fn concurrent_disk_failures_print_one_reason_as_the_last_line() {
        const THREADS: usize = 8;
        if is_child() {
            let output = LoadedConfig {
                config: Config::default(),
                sources: Vec::new(),
            };
            let settings = Settings::check(&output).expect("valid settings");
            telemetry::init_logging(&settings.log, settings.log_json, None);
            install_failure_hooks();
            let barrier = Barrier::new(THREADS);
            thread::scope(|scope| {
                for part in 0..THREADS {
                    let barrier = &barrier;
                    scope.spawn(move || {
                        barrier.wait();
                        trellis_consensus::fail_stop(format_args!("part {part} can't be written"));
                    });
                }
            });
            return;
        }
        for round in 1..=40 {
            let Output { status, stderr, .. } =
                child_command("concurrent_disk_failures_print_one_reason_as_the_last_line")
                    .output()
                    .expect("the child starts");
            let output = String::from_utf8_lossy(&stderr);
            assert_eq!(status.code(), Some(Exit::Disk as i32), "{round}: {output}");
            let reasons = output.lines().filter(|line| line.starts_with("trellis: "));
            assert_eq!(reasons.count(), 1, "{round}: {output}");
            let last = output.lines().last().unwrap_or_default();
            assert!(last.starts_with("trellis: "), "{round}: {output}");
        }
    }

    /// A hung supervisor or a closed pipe, as after `| head`, must not keep a node with a failed
    /// disk alive.
    #[test]
    fn a_failed_node_exits_even_if_stderr_is_closed_or_full() {
        if is_child() {
            install_failure_hooks();
            trellis_consensus::fail_stop("the log can't be written");
            return;
        }
        let command = || child_command("a_failed_node_exits_even_if_stderr_is_closed_or_full");

        let (reader, writer) = io::pipe().expect("a pipe");
        drop(reader);
        let closed = command().stderr(writer).spawn().expect("the child starts");
        assert_eq!(
            wait_for_exit_code(closed),
            Some(Exit::Disk as i32),
            "the pipe is closed"
        );

        let (reader, mut writer) = io::pipe().expect("a pipe");
        fcntl_setfl(&writer, OFlags::NONBLOCK).expect("the flags are set");
        while writer.write(&[b'.'; 512]).is_ok() {}
        fcntl_setfl(&writer, OFlags::empty()).expect("the flags are set");
        let stuck = command().stderr(writer).spawn().expect("the child starts");
        assert_eq!(
            wait_for_exit_code(stuck),
            Some(Exit::Disk as i32),
            "the pipe is full"
        );
        drop(reader);
    }

    /// Waits up to 30 s for `child` to exit.
    fn wait_for_exit_code(mut child: process::Child) -> Option<i32> {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            if let Some(status) = child.try_wait().expect("the child's status") {
                return status.code();
            }
            if Instant::now() >= deadline {
                let _ = child.kill();
                panic!("the child did not exit within 30 s: {:?}", child.wait());
            }
            thread::sleep(Duration::from_millis(10));
        }
    }
}
