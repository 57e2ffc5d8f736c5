//! Pauses a process with SIGSTOP.

use std::{
    fs, io, thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

/// How long a process may take to stop. A thread in a disk write stops only after it.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends SIGSTOP and waits until it has taken effect. The signal is asynchronous: on a busy
/// machine, a node could otherwise still acknowledge the test's next write.
pub(super) fn freeze(pid: Pid) -> io::Result<()> {
    kill_process(pid, Signal::STOP)?;
    let deadline = Instant::now() + FREEZE_TIMEOUT;
    while has_running_thread(pid)? {
        if Instant::now() > deadline {
            return Err(io::Error::other(format!("{pid:?} did not stop")));
        }
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn has_running_thread(pid: Pid) -> io::Result<bool> {
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()))?;
    // A thread may exit between the two reads.
    let mut stats =
        threads.filter_map(|entry| fs::read_to_string(entry.ok()?.path().join("stat")).ok());
    // The state follows the thread's name, which is in parentheses. `T` is stopped; `Z` and `X`
    // have exited.
    Ok(stats.any(|stat| {
        let rest = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
        !rest.starts_with(['T', 'Z', 'X'])
    }))
}
