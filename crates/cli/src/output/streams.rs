//! Standard output and standard error.
//!
//! A failed write does not interrupt a command, which may be halfway through a change. It is
//! recorded, and [`check_printed`] decides the exit code, so no command can overlook it.

use std::{
    fs::File,
    io::{self, ErrorKind, Write as _},
    os::fd::AsFd as _,
    sync::{LazyLock, OnceLock},
};

use crate::exit::{Exit, Failure};

/// The first error of [`print_with`].
static WRITE_ERROR: OnceLock<io::Error> = OnceLock::new();

/// A second descriptor of standard output, because `Stdout` reports success if it is not open for
/// writing. It is never closed, since NFS would report a failed write only to that `close`.
static STDOUT: LazyLock<io::Result<File>> =
    LazyLock::new(|| Ok(io::stdout().as_fd().try_clone_to_owned()?.into()));

/// Writes to standard output. [`check_printed`] reports an error.
pub fn print(text: &str) {
    print_with(|| write_stdout(text.as_bytes()));
}

/// As [`print`], for a library that writes to standard output itself.
pub fn print_with(write: impl FnOnce() -> io::Result<()>) {
    // Nothing follows a failed write, so that the output has no gap.
    if WRITE_ERROR.get().is_none()
        && let Err(error) = write().and_then(|()| io::stdout().flush())
    {
        WRITE_ERROR.get_or_init(|| error);
    }
}

/// Writes to standard output without a buffer, and returns every error.
pub fn write_stdout(bytes: &[u8]) -> io::Result<()> {
    let _lock = io::stdout().lock();
    STDOUT.as_ref().map_err(io::Error::kind)?.write_all(bytes)
}

/// Syncs standard output if it is a file, and then calls [`check_printed`]. It is called after
/// every command, so that a script can delete what it has just saved.
pub fn finish_printing() -> Result<(), Failure> {
    print_with(|| match &*STDOUT {
        Ok(file) if file.metadata()?.is_file() => file.sync_data(),
        _ => Ok(()),
    });
    check_printed()
}

/// Fails if output was lost, unless its reader closed the pipe, as `head` does. A command that can
/// run indefinitely calls it in its loop.
pub fn check_printed() -> Result<(), Failure> {
    match WRITE_ERROR.get() {
        Some(error) if error.kind() != ErrorKind::BrokenPipe => Err(write_failure(error)),
        _ => Ok(()),
    }
}

/// As [`check_printed`], after the only copy of a secret. A closed pipe is then a failure too.
pub fn check_secret_printed() -> Result<(), Failure> {
    WRITE_ERROR.get().map_or(Ok(()), |error| {
        Err(write_failure(error).context("the new secret is lost, so revoke or rotate it"))
    })
}

fn write_failure(error: &io::Error) -> Failure {
    Failure::new(
        Exit::Disk,
        format!("cannot write to standard output: {error}"),
    )
}

/// Writes to standard error. Unlike `eprint!`, it does not panic if that fails.
pub fn print_stderr(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Writes a line with the program's name to standard error.
pub fn notice(text: &str) {
    print_stderr(&format!("trellis: {text}\n"));
}
