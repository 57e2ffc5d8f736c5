//! Repeats measurements, and reports and checks their results.

use std::{env, time::Duration};

/// Returns how many rounds a repeated test runs: `TRELLIS_ROUNDS` if it is set to a number,
/// otherwise `default`.
pub fn rounds(default: usize) -> usize {
    let configured = env::var("TRELLIS_ROUNDS").ok();
    configured
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

/// Sorts `times`, then prints and returns their median and maximum.
pub fn print_summary(label: &str, times: &mut [Duration]) -> (Duration, Duration) {
    times.sort();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    let longest = times.last().copied().unwrap_or_default();
    println!(
        "{label}: median {} ms, maximum {} ms, {} samples",
        median.as_millis(),
        longest.as_millis(),
        times.len()
    );
    (median, longest)
}

/// Whether upper bounds on latency are checked. See [`assert_latency_below`].
pub(crate) fn checks_latency() -> bool {
    env::var_os("TRELLIS_LATENCY_BOUNDS").is_some()
}

/// Asserts that `measured` is below `bound`, but only if `TRELLIS_LATENCY_BOUNDS` is set.
/// `tests/run soak` sets it, because it runs an optimized server and one test at a time; elsewhere,
/// latency reflects the machine's load.
#[track_caller]
pub fn assert_latency_below(measured: Duration, bound: Duration) {
    if checks_latency() {
        assert!(
            measured < bound,
            "took {measured:?}, but the bound is {bound:?}"
        );
    }
}
