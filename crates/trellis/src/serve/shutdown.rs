//! How the process ends, whatever holds it up.

use std::{
    fmt::Display,
    process,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use crate::{
    exit::{Exit, Failure},
    telemetry,
};

/// Ending in good order closes files and joins threads. One of them may hang with the disk.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// After a failure there is nothing to wait for.
const FAILURE_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Resolving the symbols of a backtrace takes seconds on a busy machine. The thread keeps its locks meanwhile.
const BACKTRACE_TIMEOUT: Duration = Duration::from_secs(30);

/// From now on a failed disk and a defect end the process, each with its own code.
pub(super) fn install_failure_hooks() {
    trellis_consensus::set_fail_stop_hook(|reason| {
        begin_failure(Exit::Disk, FAILURE_EXIT_TIMEOUT);
        exit_with(
            Exit::Disk,
            format_args!("{reason}; the node is stopping immediately because its disk failed"),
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
        // A half-done step is nothing to go on from, and the other nodes carry on.
        exit_with(
            Exit::Defect,
            "this is a bug in Trellis; the node is stopping",
        );
    }));
}

/// The data folder is damaged and quarantined: ends the process.
pub(super) fn on_damage(reason: &str) {
    begin_failure(Exit::Damaged, FAILURE_EXIT_TIMEOUT);
    exit_with(
        Exit::Damaged,
        format_args!("this node is quarantined and its data directory is preserved: {reason}"),
    );
}

/// The first failure is the reason; what others meet until the process is gone are its consequences, and waits here for
/// the end. An operator (and a supervisor's log) finds one reason, as the last line.
fn begin_failure(exit: Exit, timeout: Duration) {
    static FAILED: AtomicBool = AtomicBool::new(false);
    if FAILED.swap(true, Ordering::SeqCst) {
        loop {
            thread::park();
        }
    }
    // Before the first word: standard error may be a pipe that is full and that nobody reads.
    spawn_exit_watchdog(timeout, exit);
    telemetry::mute_logging();
}

/// Says the last line, and ends the process.
fn exit_with(exit: Exit, reason: impl Display) -> ! {
    telemetry::print_exit_reason(&Failure::new(exit, reason.to_string()));
    process::exit(exit as i32);
}

/// Lets the process end by itself, but not for long.
pub(super) fn limit_exit_time(exit: Exit) {
    spawn_exit_watchdog(EXIT_TIMEOUT, exit);
}

/// Ends the process after `within` if it has not ended by then. A disk that hangs may hold up
/// `exit` itself (it runs destructors), so a second look ends it for good.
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
    use crate::{
        config::{Config, LoadedConfig},
        settings::Settings,
    };

    /// Set for the process that is to fail: this very test, run again.
    const CHILD_VARIABLE: &str = "TRELLIS_TEST_FAILS";

    /// Whether this is the process that is to fail.
    fn is_child() -> bool {
        std::env::var_os(CHILD_VARIABLE).is_some()
    }

    /// The test of this name as a process that fails.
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
    fn a_panic_in_any_thread_ends_the_process_and_says_so() {
        if is_child() {
            install_failure_hooks();
            let apply = thread::spawn(|| panic!("half a step"));
            // The process is gone before this returns.
            drop(apply.join());
            return;
        }
        let child = child_command("a_panic_in_any_thread_ends_the_process_and_says_so")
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

    /// Log, state and snapshots have threads of their own, and all meet the broken disk in the same moment.
    #[test]
    fn concurrent_disk_failures_print_one_reason_as_the_last_line() {
        const THREADS: usize = 8;
        if is_child() {
            let output = LoadedConfig {
                config: Config::default(),
                sources: Vec::new(),
            };
            let settings = Settings::check(&output).expect("valid settings");
            telemetry::init_logging(&settings, None);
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

    /// A supervisor that hangs, or a terminal's `| head` that has seen enough, keeps no node alive whose disk failed.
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

    /// Waits for the end; its exit code.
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
