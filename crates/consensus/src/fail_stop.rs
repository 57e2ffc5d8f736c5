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

/// What an I/O error says about the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoCause {
    /// The device, or the server of a network file system, has failed.
    Device,
    /// The volume or a quota is full.
    NoSpace,
    /// The process or the system lacks file descriptors or memory.
    NoResources,
    /// The system has refused the operation, and would refuse it on any disk.
    Refused,
    Unknown,
}

impl IoCause {
    /// Classifies an error by the C library's text for it, because RocksDB reports only that.
    pub fn of(message: &str) -> Self {
        const TEXTS: [(&str, IoCause); 14] = [
            ("Input/output error", IoCause::Device),
            ("Stale file handle", IoCause::Device),
            ("Connection timed out", IoCause::Device),
            ("Transport endpoint is not connected", IoCause::Device),
            ("No space left on device", IoCause::NoSpace),
            ("Disk quota exceeded", IoCause::NoSpace),
            ("Too many open files", IoCause::NoResources),
            ("Cannot allocate memory", IoCause::NoResources),
            ("Resource temporarily unavailable", IoCause::NoResources),
            ("Permission denied", IoCause::Refused),
            ("Operation not permitted", IoCause::Refused),
            ("No such file or directory", IoCause::Refused),
            ("File too large", IoCause::Refused),
            ("Invalid argument", IoCause::Refused),
        ];
        let found = TEXTS.iter().find(|(text, _)| message.contains(text));
        found.map_or(Self::Unknown, |(_, cause)| *cause)
    }

    /// Whether an error with this text may not occur again, so that a restart is worth trying.
    pub fn may_pass(message: &str) -> bool {
        const BUSY: [&str; 2] = ["No locks available", "Device or resource busy"];
        matches!(
            Self::of(message),
            Self::Device | Self::NoSpace | Self::NoResources
        ) || BUSY.iter().any(|text| message.contains(text))
    }

    /// Completes the sentence "the node is stopping because".
    pub fn explanation(self) -> &'static str {
        match self {
            Self::Device => "its disk failed",
            Self::NoSpace => "its disk is full",
            Self::NoResources => "it lacks file descriptors or memory",
            Self::Refused | Self::Unknown => "it cannot use its data directory",
        }
    }
}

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
    tracing::error!(%reason, "storage error; this node is stopping");
    match HOOK.get() {
        Some(hook) => hook(&reason),
        None => {
            // `eprintln!` would panic before the exit if the failed disk also holds the log file.
            let _ = writeln!(
                io::stderr(),
                "trellis: {reason}; the node is stopping because {}",
                IoCause::of(&reason).explanation()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_of_the_device_is_called_a_failed_disk() {
        for (errno, cause) in [
            (5, IoCause::Device),
            (28, IoCause::NoSpace),
            (122, IoCause::NoSpace),
            (23, IoCause::NoResources),
            (24, IoCause::NoResources),
            (12, IoCause::NoResources),
            (13, IoCause::Refused),
            (22, IoCause::Refused),
        ] {
            let message = format!("cannot write: {}", io::Error::from_raw_os_error(errno));
            assert_eq!(IoCause::of(&message), cause, "{message}");
            assert_eq!(cause.explanation() == "its disk failed", errno == 5);
        }
    }
}
