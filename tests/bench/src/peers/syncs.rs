//! Counts a server's sync calls in the output of `strace`. Tracing slows the server down, so this
//! is done in a separate run.

use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;

/// Returns the reason why `strace` does not work on this machine, or `None` if it works.
pub(crate) fn unavailable_reason() -> Option<String> {
    let result = Command::new("strace")
        .args(["-f", "--seccomp-bpf", "-qq", "-o", "/dev/null", "-e"])
        .args(["trace=fsync", "true"])
        .output();
    match result {
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(
            String::from_utf8_lossy(&output.stderr)
                .lines()
                .next()
                .unwrap_or("strace fails")
                .to_owned(),
        ),
        Err(error) => Some(format!("strace: {error}")),
    }
}

/// Returns the seconds since the Unix epoch, which is the format of the timestamps of
/// `strace -ttt`.
pub(crate) fn unix_time() -> f64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs_f64()
}

/// Counts the sync calls in the `trace` file that started in `start..end`, in Unix time.
pub(crate) fn count(trace: &Path, start: f64, end: f64) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(trace)
        .with_context(|| format!("can't read {}", trace.display()))?;
    Ok(text
        .lines()
        .filter_map(call_start)
        .filter(|time| (start..end).contains(time))
        .count() as u64)
}

/// Returns the start time of the sync call on `line`, or `None` if the line does not start one.
fn call_start(line: &str) -> Option<f64> {
    // A line reads `1234 1790000000.123456 fdatasync(7) = 0`. If calls overlap, strace splits one
    // into `fsync(7 <unfinished ...>` and a later `<... fsync resumed>`.
    let mut fields = line.split_ascii_whitespace();
    let (_pid, time, call) = (fields.next()?, fields.next()?, fields.next()?);
    let sync_calls = ["fsync(", "fdatasync(", "sync_file_range(", "msync("];
    sync_calls
        .iter()
        .any(|name| call.starts_with(name))
        .then(|| time.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_counted_once_at_its_start_time() {
        let lines = "\
12 100.5 fdatasync(7) = 0
12 101.0 fsync(8 <unfinished ...>
13 101.1 fdatasync(9) = 0
12 101.2 <... fsync resumed>) = 0
12 101.3 +++ exited with 0 +++
14 102.0 fsync(8) = 0
";
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), lines).expect("the trace is written");
        assert_eq!(
            count(file.path(), 101.0, 102.0).expect("the trace is readable"),
            2
        );
    }
}
