//! The result of a run, medians over several runs, and functions that read CPU and memory usage
//! from `/proc`.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::plan::Mix;

/// The result of applying one load once: a warm-up followed by a measured period.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RunResult {
    pub(crate) targets: Vec<String>,
    pub(crate) mix: Mix,
    pub(crate) connections: usize,
    pub(crate) depth: usize,
    pub(crate) body_bytes: usize,
    pub(crate) tubes: usize,
    /// The requested operations per second of an open loop, or `None` for a closed loop.
    pub(crate) rate: Option<f64>,
    pub(crate) warm_up_seconds: f64,
    pub(crate) seconds: f64,
    /// The number of operations that completed in the measured period. A batch counts once for each
    /// of its messages.
    pub(crate) operations: u64,
    pub(crate) per_second: f64,
    /// The number of failures in the whole run, including the warm-up.
    pub(crate) failed: u64,
    /// The messages of the first few failures.
    pub(crate) failures: Vec<String>,
    /// The latencies by step: `use`, `put`, `reserve`, `delete`, `cycle` or `delivery`. A step
    /// without samples is absent.
    pub(crate) latency: BTreeMap<&'static str, Latency>,
    /// The CPU usage of each load generator thread in the measured period, as a fraction of one
    /// core.
    pub(crate) own_cpu_by_thread: Vec<f64>,
    /// The total CPU usage of the watched processes in the measured period, in cores. `None` if no
    /// process is watched or one has exited.
    pub(crate) server_cpu_cores: Option<f64>,
    /// The CPU usage of the busiest watched process, in cores.
    pub(crate) busiest_cpu_cores: Option<f64>,
    /// How often the threads of the watched processes went to sleep in the measured period.
    pub(crate) server_thread_sleeps: Option<u64>,
    /// The total resident memory of the watched processes at the end of the measured period.
    pub(crate) server_rss_bytes: Option<u64>,
    /// The machine's one-minute load average at the start of the run.
    pub(crate) load_average: f64,
}

/// A summary of a latency distribution, in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Latency {
    pub(crate) count: u64,
    pub(crate) mean_us: f64,
    pub(crate) p50_us: f64,
    pub(crate) p90_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) p999_us: f64,
    pub(crate) max_us: f64,
}

impl Latency {
    /// Summarizes a histogram whose values are in nanoseconds.
    pub(crate) fn from_histogram(histogram: &Histogram<u64>) -> Self {
        let quantile = |q| histogram.value_at_quantile(q) as f64 / 1e3;
        Self {
            count: histogram.len(),
            mean_us: histogram.mean() / 1e3,
            p50_us: quantile(0.5),
            p90_us: quantile(0.9),
            p99_us: quantile(0.99),
            p999_us: quantile(0.999),
            max_us: histogram.max() as f64 / 1e3,
        }
    }
}

/// Prints the run's failures to standard error. Returns true if there were none.
pub(crate) fn report_failures(result: &RunResult) -> bool {
    if result.failed > 0 {
        eprintln!(
            "{} operations FAILED, so the results are invalid. The first ones:",
            result.failed
        );
        for failure in &result.failures {
            eprintln!("  {failure}");
        }
    }
    result.failed == 0
}

/// Returns the [`median`] of `metric` over `rounds`.
pub(crate) fn median_by(rounds: &[RunResult], metric: impl Fn(&RunResult) -> f64) -> f64 {
    median(rounds.iter().map(metric).collect())
}

/// Returns the median, or NaN if `values` is empty. For an even number of values it returns the
/// lower of the middle two.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values
        .get(values.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or(f64::NAN)
}

/// The median and the range of several measurements.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) lowest: f64,
    pub(crate) highest: f64,
}

impl Spread {
    pub(crate) fn new(values: Vec<f64>) -> Self {
        Self {
            lowest: values.iter().copied().fold(f64::NAN, f64::min),
            highest: values.iter().copied().fold(f64::NAN, f64::max),
            median: median(values),
        }
    }
}

/// Returns the machine's one-minute load average, or 0 if it cannot be read.
pub(crate) fn load_average() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ')
        .next()
        .and_then(|first| first.parse().ok())
        .unwrap_or(0.0)
}

/// Returns the user and system CPU time that a process has used, or `None` if the process no longer
/// exists.
pub(crate) fn cpu_seconds(pid: u32) -> Option<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command name is in parentheses and may contain any character, so count the fields from
    // the last `)`.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let user: u64 = fields.nth(11)?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some((user + system) as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Returns the resident memory of a process, or `None` if the process no longer exists.
pub(crate) fn rss_bytes(pid: u32) -> Option<u64> {
    let statm = std::fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// Returns the peak resident memory of a process, or `None` if the process no longer exists.
pub(crate) fn peak_rss_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(kib.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_read_for_a_running_process_only() {
        let seconds = cpu_seconds(std::process::id());
        assert!(
            seconds.is_some_and(|seconds| (0.0..3600.0).contains(&seconds)),
            "{seconds:?}"
        );
        assert_eq!(cpu_seconds(u32::MAX), None);
    }

    #[test]
    fn latency_is_reported_in_microseconds() {
        let mut histogram = Histogram::new(3).expect("three digits are allowed");
        for micros in 1..=1000u64 {
            histogram
                .record(micros * 1000)
                .expect("the histogram resizes itself");
        }
        let latency = Latency::from_histogram(&histogram);
        assert!((latency.p50_us - 500.0).abs() < 1.0, "{latency:?}");
        assert!((latency.max_us - 1000.0).abs() < 1.0, "{latency:?}");
    }
}
