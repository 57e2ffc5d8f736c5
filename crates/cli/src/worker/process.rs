//! Runs a command in its own process group. A watchdog process kills the group if the worker dies.

use std::{
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The watchdog's shell script. It reads a process group ID, and kills that group when its standard input closes, which
/// the kernel does however the worker ends. A parent-death signal would reach only the command's shell, not the
/// programs that it has started.
const WATCHDOG: &str =
    r#"trap '' HUP INT TERM; read group || exit; read rest; kill -s KILL -- "-$group""#;

/// A running command and its descendants.
pub(super) struct ProcessGroup {
    pub(super) leader: Child,
    _watchdog: Watchdog,
}

struct Watchdog(Child);

impl ProcessGroup {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        let watchdog = Command::new("sh")
            .args(["-c", WATCHDOG])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // The watchdog gets its own group, so that it survives a supervisor that kills the worker's whole group.
            .process_group(0)
            .spawn();
        let mut watchdog = Watchdog(watchdog?);
        let leader = command.process_group(0).spawn()?;
        let line = format!("{}\n", leader.id());
        let input = watchdog.0.stdin.as_mut();
        let watched = input.map_or(Ok(()), |input| input.write_all(line.as_bytes()));
        let mut group = Self {
            leader,
            _watchdog: watchdog,
        };
        if watched.is_err() {
            group.terminate(Duration::ZERO);
        }
        watched.map(|()| group)
    }

    /// Sends SIGTERM to the group, and SIGKILL to what is left of it after `grace`.
    pub(super) fn terminate(&mut self, grace: Duration) {
        let (group, started) = (Pid::from_child(&self.leader), Instant::now());
        // The signals fail if the group has already ended, or has only processes of other users left.
        let _ = kill_process_group(group, Signal::TERM);
        while started.elapsed() < grace {
            // A shell exits at once, while the programs that it has started may still be cleaning up.
            let has_exited = matches!(self.leader.try_wait(), Ok(Some(_)));
            if has_exited && test_kill_process_group(group).is_err() {
                return;
            }
            thread::sleep(POLL_INTERVAL);
        }
        let _ = kill_process_group(group, Signal::KILL);
        let _ = self.leader.wait();
    }
}

impl Drop for Watchdog {
    /// Kills the watchdog before its input closes, so that it spares the background processes of a finished command.
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
