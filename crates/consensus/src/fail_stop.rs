//! Terminates the process after a disk failure, or a panic in Raft or `apply` (design 10.7).

use std::{
    fmt::Display,
    io::{self, Write},
    sync::OnceLock,
};

type FailStopHook = Box<dyn Fn(&str) + Send + Sync>;

static HOOK: OnceLock<FailStopHook> = OnceLock::new();

/// The exit code of a process whose disk failed (`EX_IOERR`).
pub const FAIL_STOP_EXIT_CODE: i32 = 74;

/// Sets the function that [`fail_stop`] calls instead of exiting. Only the first call in a process
/// has an effect. The hook should not return.
pub fn set_fail_stop_hook(hook: impl Fn(&str) + Send + Sync + 'static) {
    let _ = HOOK.set(Box::new(hook));
}

/// Stops the process after a disk failure, because its later replies could not be trusted (P9). A
/// failed fsync is never retried.
///
/// By default, this prints `reason` to standard error and exits with [`FAIL_STOP_EXIT_CODE`]. It
/// returns only if a hook is set and that hook returns.
pub fn fail_stop(reason: impl Display) {
    let reason = reason.to_string();
    tracing::error!(%reason, "disk failure; this node is stopping");
    match HOOK.get() {
        Some(hook) => hook(&reason),
        None => {
            // `eprintln!` would panic before the exit if the failed disk also holds the log file.
            let _ = writeln!(
                io::stderr(),
                "trellis: {reason}; the node is stopping because its disk failed"
            );
            std::process::exit(FAIL_STOP_EXIT_CODE);
        }
    }
}

/// Treats an error of the state store as a disk failure, which stops the process.
pub(crate) fn stop_on_error(operation: &str, error: io::Error) -> io::Error {
    fail_stop(format_args!("{operation}: {error}"));
    error
}
