//! Layer 0: declares the Prometheus metrics that a component updates as events occur.
//!
//! A component creates its metrics long before the process has a registry for them, and tests run
//! it without one. A [`MetricSet`] remembers each metric that it creates, so that a metric is
//! declared in one place and cannot be left unregistered.

use std::{fmt, sync::Arc};

use prometheus_client::{
    collector::Collector,
    encoding::DescriptorEncoder,
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::{Metric, Registry, Unit},
};

#[derive(Clone, Debug)]
struct Declaration {
    name: &'static str,
    help: &'static str,
    metric: Arc<dyn Metric>,
}

/// The metrics of one component.
///
/// A name omits the registry's prefix and a counter's `_total`. If it ends with `_seconds` or
/// `_bytes`, the metric has that unit. A help text names the metric's labels and omits the final
/// period, because `docs/reference/metrics.md` is generated from it.
#[derive(Clone, Default)]
pub struct MetricSet {
    declarations: Vec<Declaration>,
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

    /// Creates a metric `M` with labels `L`. Scrapes describe it even while it has no series.
    pub fn family<L, M>(&mut self, name: &'static str, help: &'static str) -> Family<L, M>
    where
        Family<L, M>: Metric + Clone + Default,
    {
        self.add(name, help, Family::default())
    }

    /// Adds all metrics to `registry`. The registry sees every later update of their values.
    pub fn register(&self, registry: &mut Registry) {
        registry.register_collector(Box::new(self.clone()));
    }

    fn add<M: Metric + Clone>(&mut self, name: &'static str, help: &'static str, metric: M) -> M {
        self.declarations.push(Declaration {
            name,
            help,
            metric: Arc::new(metric.clone()),
        });
        metric
    }
}

impl Collector for MetricSet {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Declaration { name, help, metric } in &self.declarations {
            let (stem, unit) = split_unit(name);
            let kind = metric.metric_type();
            metric.encode(encoder.encode_descriptor(stem, help, unit.as_ref(), kind)?)?;
        }
        Ok(())
    }
}

impl fmt::Debug for MetricSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetricSet").finish_non_exhaustive()
    }
}

/// Splits the unit suffix off a metric's name, because the encoder appends the unit itself.
/// Metrics are declared with the suffix so that searching the source for an exported name finds the
/// declaration.
fn split_unit(name: &str) -> (&str, Option<Unit>) {
    match name.rsplit_once('_') {
        Some((stem, "seconds")) => (stem, Some(Unit::Seconds)),
        Some((stem, "bytes")) => (stem, Some(Unit::Bytes)),
        _ => (name, None),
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
        set.family::<[(&str, &str); 1], Counter>("refusals", "Refusals");
        written.inc_by(3);
        let mut registry = Registry::with_prefix("test");
        set.register(&mut registry);
        index.set(4);

        let mut text = String::new();
        encode(&mut text, &registry).expect("writing to a string cannot fail");
        assert_eq!(
            text.lines().collect::<Vec<_>>(),
            [
                "# HELP test_written_bytes Bytes written",
                "# TYPE test_written_bytes counter",
                "# UNIT test_written_bytes bytes",
                "test_written_bytes_total 3",
                "# HELP test_written_index Last index",
                "# TYPE test_written_index gauge",
                "test_written_index 4",
                "# HELP test_refusals Refusals",
                "# TYPE test_refusals counter",
                "# EOF",
            ]
        );
    }
}
