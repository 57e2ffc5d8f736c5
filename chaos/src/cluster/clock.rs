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

/// Where Debian puts libfaketime.
const FAKETIME_PATHS: [&str; 2] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
];

/// A wall clock of a process' own, by libfaketime. Its monotonic clock is the machine's.
#[derive(Debug)]
pub(super) struct FakeClock {
    offset_file: PathBuf,
    library: &'static str,
}

impl FakeClock {
    /// A clock that goes as the machine's does.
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
        // Renamed into place: a reader sees the old text or the new one, never half of it.
        let temp_file = self.offset_file.with_extension("new");
        fs::write(&temp_file, format!("{offset_s:+}\n"))?;
        Ok(fs::rename(temp_file, &self.offset_file)?)
    }

    /// What makes a process use it.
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

/// Wall clocks of nodes.
impl Cluster {
    /// Sets a node's wall clock so far ahead of the machine's (or behind it) and waits until it is
    /// seen: by any process with that clock, and, where it can be told, by the node itself.
    ///
    /// # Errors
    ///
    /// The story has no clocks, or the node has another time.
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
            // What was told before was told with the clock as it was.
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

    /// Sets a node's wall clock without looking: the node may be frozen.
    ///
    /// # Errors
    ///
    /// The story has no clocks.
    pub fn set_clock_unverified(&self, node: usize, offset_s: i64) -> Result<()> {
        let clock = self.clocks.get(node).context("this story has no clocks")?;
        clock.set(offset_s)
    }
}

/// How far the wall clock of a process that uses `clock` is ahead of ours, in seconds.
pub(super) fn probe_offset_s(clock: &FakeClock) -> Result<i64> {
    let output = Command::new("date")
        .arg("+%s")
        .envs(clock.env_variables())
        .output()?;
    parse_offset_s(&output.stdout)
}

/// How far a node's wall clock is ahead of ours, in seconds, by the date in its admin port's
/// answer. It tells the latest date that it ever told: a step back does not show there.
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

/// Whether a process has the library in its memory.
pub(super) fn is_used_by(clock: &FakeClock, pid: std::num::NonZero<i32>) -> Result<bool> {
    Ok(fs::read_to_string(format!("/proc/{pid}/maps"))?.contains(clock.library))
}
