//! Polling loops with a timeout.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Shorter than [`RETRY_INTERVAL`], because the time that a poll returns is a measurement.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `attempt` until it succeeds, and returns its value. After `timeout`, it returns the latest
/// error with `description` as context.
pub fn wait_until<T>(
    timeout: Duration,
    description: &str,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() > deadline => {
                return Err(error.context(format!(
                    "timed out after {timeout:?} waiting until {description}"
                )));
            }
            Err(_) => thread::sleep(RETRY_INTERVAL),
        }
    }
}

/// Polls `condition` until it is true and returns the time that took. Fails after `timeout`, or as
/// soon as `condition` returns an error.
pub(crate) fn poll_until(
    description: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<Duration> {
    let start = Instant::now();
    while !condition()? {
        if start.elapsed() > timeout {
            bail!("timed out after {timeout:?} waiting for {description}");
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(start.elapsed())
}
