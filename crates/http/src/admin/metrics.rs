//! Holds and encodes the metrics that are computed at scrape time.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet},
    metrics::MetricType,
};
use trellis_node::{BUCKET_BOUNDS_MS, Histogram};

/// The name and value of each label of a series.
type Labels<'a, const N: usize> = [(&'static str, &'a str); N];

/// The metrics of one scrape, in the order in which they were added.
///
/// A name omits the prefix `trellis_` and a counter's `_total`. A gauge's value is an integer or a
/// `bool`, and saturates at `i64::MAX`. A help text names the metric's labels, because
/// `docs/reference/metrics.md` is generated from it. A family without series still reports its help
/// text and type, so add it even then.
#[derive(Debug, Default)]
pub struct Metrics {
    families: Vec<Family>,
}

#[derive(Debug)]
struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    series: Vec<Series>,
}

#[derive(Debug)]
struct Series {
    labels: Vec<(&'static str, String)>,
    value: Value,
}

#[derive(Debug)]
enum Value {
    Gauge(i64),
    Counter(u64),
    Histogram(Box<Histogram>),
}

impl Metrics {
    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &'static str, help: &'static str, value: impl TryInto<i64>) {
        self.gauge_family(name, help, [([], value)]);
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.counter_family(name, help, [([], value)]);
    }

    /// Adds a histogram of durations without labels. It is reported in seconds.
    pub fn histogram(&mut self, name: &'static str, help: &'static str, value: Histogram) {
        self.histogram_family(name, help, [([], value)]);
    }

    /// Adds a gauge with the labels and value of each of its series.
    pub fn gauge_family<'a, const N: usize, V: TryInto<i64>>(
        &mut self,
        name: &'static str,
        help: &'static str,
        series: impl IntoIterator<Item = (Labels<'a, N>, V)>,
    ) {
        let to_value = |value: V| Value::Gauge(value.try_into().unwrap_or(i64::MAX));
        self.add(name, help, MetricType::Gauge, series, to_value);
    }

    /// Adds a counter with the labels and value of each of its series.
    pub fn counter_family<'a, const N: usize>(
        &mut self,
        name: &'static str,
        help: &'static str,
        series: impl IntoIterator<Item = (Labels<'a, N>, u64)>,
    ) {
        self.add(name, help, MetricType::Counter, series, Value::Counter);
    }

    /// Adds a histogram of durations with the labels and value of each of its series.
    pub fn histogram_family<'a, const N: usize>(
        &mut self,
        name: &'static str,
        help: &'static str,
        series: impl IntoIterator<Item = (Labels<'a, N>, Histogram)>,
    ) {
        let to_value = |histogram| Value::Histogram(Box::new(histogram));
        self.add(name, help, MetricType::Histogram, series, to_value);
    }

    fn add<'a, const N: usize, V>(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: MetricType,
        series: impl IntoIterator<Item = (Labels<'a, N>, V)>,
        to_value: impl Fn(V) -> Value,
    ) {
        let to_series = |(labels, value): (Labels<'a, N>, V)| Series {
            labels: labels.map(|(label, text)| (label, text.to_owned())).into(),
            value: to_value(value),
        };
        self.families.push(Family {
            name,
            help,
            kind,
            series: series.into_iter().map(to_series).collect(),
        });
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for family in &self.families {
            let mut metric =
                encoder.encode_descriptor(family.name, family.help, None, family.kind)?;
            for Series { labels, value } in &family.series {
                value.encode(&mut metric.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

impl Value {
    fn encode(&self, metric: &mut MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Gauge(value) => metric.encode_gauge(value),
            Self::Counter(value) => metric.encode_counter::<NoLabelSet, _, u64>(value, None),
            Self::Histogram(times) => encode_histogram(metric, times),
        }
    }
}

fn encode_histogram(metric: &mut MetricEncoder<'_>, times: &Histogram) -> fmt::Result {
    let seconds = |ms: u64| ms as f64 / 1_000.0;
    let bounds = BUCKET_BOUNDS_MS
        .map(seconds)
        .into_iter()
        .chain([f64::INFINITY]);
    let buckets: Vec<_> = bounds.zip(times.buckets).collect();
    metric.encode_histogram::<NoLabelSet>(seconds(times.sum_ms), times.count(), &buckets, None)
}

#[cfg(test)]
mod tests {
    use prometheus_client::{encoding::text::encode_registry, registry::Registry};

    use super::*;

    #[test]
    fn metrics_are_encoded_in_the_prometheus_text_format() {
        let mut times = Histogram::default();
        times.buckets[1] = 2;
        times.sum_ms = 40;
        let jobs = [([("tube", "mail"), ("state", "buried")], 4_u64)];
        let unknown_lags: [(Labels<'_, 1>, u64); 0] = [];

        let mut metrics = Metrics::default();
        metrics.gauge("ready", "Readiness", true);
        metrics.gauge("jobs_max", "The limit", u64::MAX);
        metrics.counter("job_timeouts", "Expiries", 4);
        metrics.histogram("wait_seconds", "Waits", times);
        metrics.gauge_family("tube_jobs", "Jobs", jobs);
        metrics.gauge_family("lag", "Lags", unknown_lags);
        metrics.counter_family("commands", "Commands", [([("command", "put")], 5)]);
        metrics.histogram_family("run_seconds", "Runs", [([("queue", "mail")], times)]);

        let mut registry = Registry::with_prefix("trellis");
        registry.register_collector(Box::new(metrics));
        let mut text = String::new();
        encode_registry(&mut text, &registry).expect("writing to a string cannot fail");
        for line in [
            "# HELP trellis_ready Readiness",
            "trellis_ready 1",
            "trellis_jobs_max 9223372036854775807",
            "# TYPE trellis_job_timeouts counter",
            "trellis_job_timeouts_total 4",
            "# TYPE trellis_wait_seconds histogram",
            "trellis_wait_seconds_sum 0.04",
            "trellis_wait_seconds_bucket{le=\"0.01\"} 0",
            "trellis_wait_seconds_bucket{le=\"+Inf\"} 2",
            "trellis_tube_jobs{tube=\"mail\",state=\"buried\"} 4",
            "# TYPE trellis_lag gauge",
            "trellis_commands_total{command=\"put\"} 5",
            "trellis_run_seconds_count{queue=\"mail\"} 2",
        ] {
            assert!(
                text.lines().any(|found| found == line),
                "no line {line:?} in\n{text}"
            );
        }
    }
}
