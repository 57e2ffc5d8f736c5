//! Polls for a condition. A poll returns the state that it saw as its error, so that a timeout can
//! report it.

use std::{
    fmt::Debug,
    thread,
    time::{Duration, Instant},
};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `poll` until it returns `Ok`. Panics after 30 s with the last error.
///
/// `description` completes the phrase "waiting for".
#[track_caller]
pub fn wait_until<T, E: Debug>(description: &str, poll: impl FnMut() -> Result<T, E>) -> T {
    wait_until_within(DEFAULT_TIMEOUT, description, poll)
}

/// Like [`wait_until`], with another timeout.
#[track_caller]
pub fn wait_until_within<T, E: Debug>(
    timeout: Duration,
    description: &str,
    poll: impl FnMut() -> Result<T, E>,
) -> T {
    match poll_until(timeout, POLL_INTERVAL, poll) {
        Ok(value) => value,
        Err(state) => {
            panic!("timed out after {timeout:?} waiting for {description}; last state: {state:#?}")
        }
    }
}

/// Calls `poll` at least once, with `interval` between calls, until it returns `Ok`. After
/// `timeout`, returns the last error.
pub fn poll_until<T, E>(
    timeout: Duration,
    interval: Duration,
    mut poll: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let deadline = Instant::now() + timeout;
    loop {
        match poll() {
            Err(_) if Instant::now() < deadline => thread::sleep(interval),
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "waiting for a leader; last state: \"candidate\"")]
    fn a_timeout_reports_the_last_state() {
        wait_until_within(Duration::ZERO, "a leader", || Err::<(), _>("candidate"));
    }
}
