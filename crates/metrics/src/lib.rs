//! Layer 0: declares the Prometheus metrics that a component updates as events occur.
//!
//! A component creates its metrics long before the process has a registry for them, and tests run
//! it without one. A [`MetricSet`] remembers each metric that it creates, so that a metric is
//! declared in one place and cannot be left unregistered.

use std::{fmt, sync::Arc};

use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::{Metric, Registry, Unit},
};

/// Adds one metric to a registry.
type Registration = Arc<dyn Fn(&mut Registry) + Send + Sync>;

/// The metrics of one component.
///
/// A name omits the registry's prefix and a counter's `_total`. If it ends with `_seconds` or
/// `_bytes`, the metric has that unit. A help text omits the final period.
#[derive(Clone, Default)]
pub struct MetricSet {
    registrations: Vec<Registration>,
}

impl MetricSet {
    /// Creates a counter.
    pub fn counter(&mut self, name: &'static str, help: &'static str) -> Counter {
        self.add(name, help, Counter::default())
    }

    /// Creates a gauge.
    pub fn gauge(&mut self, name: &'static str, help: &'static str) -> Gauge {
        self.add(name, help, Gauge::default())
    }

    /// Creates a histogram with these upper bounds of its buckets.
    pub fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        buckets: impl IntoIterator<Item = f64>,
    ) -> Histogram {
        self.add(name, help, Histogram::new(buckets))
    }

    /// Creates a metric `M` with labels `L`. Scrapes omit it while it has no series.
    pub fn family<L, M>(&mut self, name: &'static str, help: &'static str) -> Family<L, M>
    where
        Family<L, M>: Metric + Clone + Default,
    {
        self.add(name, help, Family::default())
    }

    /// Adds all metrics to `registry`. The registry sees every later update of their values.
    pub fn register(&self, registry: &mut Registry) {
        for register in &self.registrations {
            register(registry);
        }
    }

    fn add<M: Metric + Clone>(&mut self, name: &'static str, help: &'static str, metric: M) -> M {
        let shared = metric.clone();
        let register = move |registry: &mut Registry| match split_unit(name) {
            Some((stem, unit)) => registry.register_with_unit(stem, help, unit, shared.clone()),
            None => registry.register(name, help, shared.clone()),
        };
        self.registrations.push(Arc::new(register));
        metric
    }
}

impl fmt::Debug for MetricSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetricSet").finish_non_exhaustive()
    }
}

/// Splits the unit suffix off a metric's name, because the registry appends the unit itself.
/// Metrics are declared with the suffix so that searching the source for an exported name finds the
/// declaration.
fn split_unit(name: &str) -> Option<(&str, Unit)> {
    match name.rsplit_once('_')? {
        (stem, "seconds") => Some((stem, Unit::Seconds)),
        (stem, "bytes") => Some((stem, Unit::Bytes)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn a_registry_reports_the_current_values_and_the_units_in_the_names() {
        let mut set = MetricSet::default();
        let written = set.counter("written_bytes", "Bytes written");
        let index = set.gauge("written_index", "Last index");
        written.inc_by(3);
        let mut registry = Registry::with_prefix("test");
        set.register(&mut registry);
        index.set(4);

        let mut text = String::new();
        encode(&mut text, &registry).expect("writing to a string cannot fail");
        assert_eq!(
            text.lines().collect::<Vec<_>>(),
            [
                "# HELP test_written_bytes Bytes written.",
                "# TYPE test_written_bytes counter",
                "# UNIT test_written_bytes bytes",
                "test_written_bytes_total 3",
                "# HELP test_written_index Last index.",
                "# TYPE test_written_index gauge",
                "test_written_index 4",
                "# EOF",
            ]
        );
    }
}
