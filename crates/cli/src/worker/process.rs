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

/// The watchdog's shell script. It reads a process group ID, and kills that group when its standard
/// input closes, which the kernel does however the worker ends. A parent-death signal would reach
/// only the command's shell, not the programs that it has started.
const WATCHDOG: &str =
    r#"trap '' HUP INT TERM; read group || exit; read rest; kill -s KILL -- "-$group""#;

/// Runs its argument once it has read an empty line, which the worker sends after it has informed
/// the watchdog. A worker that dies before then leaves no command running.
const START_WHEN_WATCHED: &str = r#"read -r trellis_start && exec sh -c "$1""#;

/// Returns the command that runs a shell script in a [`ProcessGroup`]. Its standard input is a
/// pipe.
pub(super) fn shell_command(script: &str) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-c", START_WHEN_WATCHED, "sh", script])
        .stdin(Stdio::piped());
    command
}

/// A running command and its descendants.
pub(super) struct ProcessGroup {
    pub(super) leader: Child,
    _watchdog: Watchdog,
}

struct Watchdog(Child);

impl ProcessGroup {
    /// Starts a [`shell_command`].
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        let watchdog = Command::new("sh")
            .args(["-c", WATCHDOG])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // The watchdog gets its own group, so that it survives a supervisor that kills the
            // worker's whole group.
            .process_group(0)
            .spawn();
        let mut watchdog = Watchdog(watchdog?);
        let mut leader = command.process_group(0).spawn()?;
        let watched = write_line(&mut watchdog.0, &leader.id().to_string())
            .and_then(|()| write_line(&mut leader, ""));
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
        // The signals fail if the group has already ended, or has only processes of other users
        // left.
        let _ = kill_process_group(group, Signal::TERM);
        while started.elapsed() < grace {
            // A shell exits at once, while the programs that it has started may still be cleaning
            // up.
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

fn write_line(child: &mut Child, line: &str) -> io::Result<()> {
    let input = child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
    input.write_all(format!("{line}\n").as_bytes())
}

impl Drop for Watchdog {
    /// Kills the watchdog before its input closes, so that it spares the background processes of a
    /// finished command.
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_starts_only_after_the_watchdog_knows_its_group() -> io::Result<()> {
        let mut command = shell_command("echo started; cat");
        command.stdout(Stdio::piped());

        // The input closes at once, as it does when the worker dies.
        assert_eq!(command.spawn()?.wait_with_output()?.stdout, b"");

        let mut group = ProcessGroup::spawn(&mut command)?;
        write_line(&mut group.leader, "body")?;
        assert_eq!(group.leader.wait_with_output()?.stdout, b"started\nbody\n");
        Ok(())
    }
}
