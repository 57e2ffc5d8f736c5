//! Changes the wall clocks of individual nodes with libfaketime.

use std::{
    fs,
    net::SocketAddr,
    path::PathBuf,
    process::Command,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, bail};
use trellis_testkit::admin::http_request;

use super::{Cluster, node_name, wait_until};

/// The locations of libfaketime on Debian, for x86-64 and arm64.
const FAKETIME_PATHS: [&str; 2] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
];

/// A wall clock for one process, at an offset that libfaketime reads from a file. The monotonic clock is not affected.
#[derive(Debug)]
pub(super) struct FakeClock {
    offset_file: PathBuf,
    library: &'static str,
}

impl FakeClock {
    /// Creates a clock with an offset of zero.
    pub(super) fn new(offset_file: PathBuf) -> Result<Self> {
        let library = FAKETIME_PATHS
            .into_iter()
            .find(|path| fs::exists(path).unwrap_or(false))
            .context("libfaketime is not installed (Debian's package faketime)")?;
        let clock = Self {
            offset_file,
            library,
        };
        clock.set(0)?;
        Ok(clock)
    }

    pub(super) fn set(&self, offset_s: i64) -> Result<()> {
        // Replace the file by renaming, so that a reader never sees a partial value.
        let temp_file = self.offset_file.with_extension("new");
        fs::write(&temp_file, format!("{offset_s:+}\n"))?;
        Ok(fs::rename(temp_file, &self.offset_file)?)
    }

    /// Returns the environment variables that make a process use this clock.
    pub(super) fn env_variables(&self) -> Vec<(String, String)> {
        let file = self.offset_file.display().to_string();
        [
            ("LD_PRELOAD", self.library),
            ("FAKETIME_TIMESTAMP_FILE", &file),
            ("FAKETIME_NO_CACHE", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
    }
}

impl Cluster {
    /// Sets the node's wall clock `offset_s` seconds ahead of the real time, or behind it if negative, and verifies the
    /// change.
    ///
    /// The node must have libfaketime loaded, and a test process with the same clock must see the offset. After a
    /// forward step, the node itself must also report a time that is at least that far ahead.
    pub fn set_clock(&mut self, node: usize, offset_s: i64) -> Result<()> {
        let clock = self.clocks.get(node).context("this story has no clocks")?;
        let previous_offset = probe_offset_s(clock)?;
        clock.set(offset_s)?;
        let pid = self.nodes[node].pid().context("no process")?;
        if !is_used_by(clock, pid.as_raw_nonzero())? {
            bail!("{} does not use the clock", node_name(node));
        }
        let admin = self.nodes[node].launch.admin;
        wait_until(Duration::from_secs(5), "the clock is set", || {
            let probed = probe_offset_s(clock)?;
            // The node's `Date` header never moves backward, so it can confirm only a forward step.
            let reported = if offset_s > previous_offset {
                reported_offset_s(admin)?
            } else {
                probed
            };
            if (probed - offset_s).abs() > 2 || reported < offset_s - 2 {
                bail!(
                    "{} is {probed} s ahead and tells {reported}, not {offset_s}",
                    node_name(node)
                );
            }
            Ok(())
        })
    }

    /// Sets the node's wall clock without verifying the change, so that this also works on a frozen node.
    pub fn set_clock_unverified(&self, node: usize, offset_s: i64) -> Result<()> {
        let clock = self.clocks.get(node).context("this story has no clocks")?;
        clock.set(offset_s)
    }
}

/// Runs `date` with `clock`, and returns how many seconds its time is ahead of the real time.
pub(super) fn probe_offset_s(clock: &FakeClock) -> Result<i64> {
    let output = Command::new("date")
        .arg("+%s")
        .envs(clock.env_variables())
        .output()?;
    parse_offset_s(&output.stdout)
}

/// Returns how many seconds the `Date` header of a node's admin port is ahead of the real time. The header never moves
/// backward, so it does not show a backward step.
pub(super) fn reported_offset_s(admin: SocketAddr) -> Result<i64> {
    let response = http_request(admin, "GET", "/livez", "", Duration::from_secs(2))?;
    let date = response
        .head
        .lines()
        .find_map(|line| {
            let (key, value) = line.split_once(':')?;
            key.eq_ignore_ascii_case("date").then(|| value.trim())
        })
        .context("the admin port tells no date")?;
    let output = Command::new("date").args(["-d", date, "+%s"]).output()?;
    parse_offset_s(&output.stdout)
}

fn parse_offset_s(unix_time: &[u8]) -> Result<i64> {
    let unix_time: i64 = String::from_utf8_lossy(unix_time).trim().parse()?;
    let local_time = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    Ok(unix_time - i64::try_from(local_time)?)
}

/// Returns whether the process has loaded libfaketime.
pub(super) fn is_used_by(clock: &FakeClock, pid: std::num::NonZero<i32>) -> Result<bool> {
    Ok(fs::read_to_string(format!("/proc/{pid}/maps"))?.contains(clock.library))
}
