//! Changes the wall clocks of individual nodes with libfaketime.

use std::{
    net::SocketAddr,
    process::Command,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, bail};
use trellis_testkit::{admin::http_request, process::FakeClock};

use super::{Cluster, node_name, wait_until};

impl Cluster {
    /// Sets the node's wall clock `offset_s` seconds ahead of the real time, or behind it if
    /// negative, and verifies the change.
    ///
    /// The node must have libfaketime loaded, and a test process with the same clock must see the
    /// offset. After a forward step, the node itself must also report a time that is at least that
    /// far ahead. Both checks allow an error of 2 s.
    pub fn set_clock(&mut self, node: usize, offset_s: i64) -> Result<()> {
        let clock = self
            .clocks
            .get(node)
            .context("this scenario has no clocks")?;
        let previous_offset = probe_offset_s(clock)?;
        clock.set(offset_s)?;
        let pid = self.nodes[node].pid().context("the node is not running")?;
        if !clock.is_used_by(pid.as_raw_nonzero())? {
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
                    "the clock of {} is {probed} s ahead and the node reports {reported} s; expected {offset_s} s",
                    node_name(node)
                );
            }
            Ok(())
        })
    }

    /// Sets the node's wall clock without verifying the change, so that this also works on a frozen
    /// node.
    pub fn set_clock_unverified(&self, node: usize, offset_s: i64) -> Result<()> {
        let clock = self
            .clocks
            .get(node)
            .context("this scenario has no clocks")?;
        Ok(clock.set(offset_s)?)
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

/// Returns how many seconds the `Date` header of a node's admin port is ahead of the real time. The
/// header never moves backward, so it does not show a backward step.
pub(super) fn reported_offset_s(admin: SocketAddr) -> Result<i64> {
    let response = http_request(admin, "GET", "/livez", "", Duration::from_secs(2))?;
    let date = response
        .head
        .lines()
        .find_map(|line| {
            let (key, value) = line.split_once(':')?;
            key.eq_ignore_ascii_case("date").then(|| value.trim())
        })
        .context("the admin port sent no Date header")?;
    let output = Command::new("date").args(["-d", date, "+%s"]).output()?;
    parse_offset_s(&output.stdout)
}

fn parse_offset_s(unix_time: &[u8]) -> Result<i64> {
    let unix_time: i64 = String::from_utf8_lossy(unix_time).trim().parse()?;
    let local_time = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    Ok(unix_time - i64::try_from(local_time)?)
}
