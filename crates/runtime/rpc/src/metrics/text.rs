//! Prometheus' plain text format, version 0.0.4.

use std::{
    fmt::{Display, Write},
    sync::Arc,
};

use super::{Counter, Gauge, Histogram};

/// A metric that can be written to a page.
pub trait Metric {
    /// Its Prometheus type.
    const KIND: &'static str;

    /// Writes its samples.
    fn write(&self, page: &mut MetricsPage, name: &str, labels: &str);
}

impl Metric for Counter {
    const KIND: &'static str = "counter";

    fn write(&self, page: &mut MetricsPage, name: &str, labels: &str) {
        page.sample(name, labels, self.get());
    }
}

impl Metric for Gauge {
    const KIND: &'static str = "gauge";

    fn write(&self, page: &mut MetricsPage, name: &str, labels: &str) {
        page.sample(name, labels, self.get());
    }
}

impl Metric for Histogram {
    const KIND: &'static str = "histogram";

    fn write(&self, page: &mut MetricsPage, name: &str, labels: &str) {
        page.histogram(name, labels, self);
    }
}

impl<M: Metric> Metric for Arc<M> {
    const KIND: &'static str = M::KIND;

    fn write(&self, page: &mut MetricsPage, name: &str, labels: &str) {
        M::write(self, page, name, labels);
    }
}

/// A page of metrics being written.
#[derive(Debug, Default)]
pub struct MetricsPage(String);

impl MetricsPage {
    /// A whole family.
    pub fn metric<M: Metric>(&mut self, name: &str, help: &str, metric: &M) {
        metric.write(self.family(name, help, M::KIND), name, "");
    }

    /// A counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.family(name, help, "counter").sample(name, "", value);
    }

    /// A gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, help, "gauge").sample(name, "", value);
    }

    /// The head of a family; its samples follow.
    pub fn family(&mut self, name: &str, help: &str, kind: &str) -> &mut Self {
        self.line(format_args!("# HELP {name} {help}"));
        self.line(format_args!("# TYPE {name} {kind}"));
        self
    }

    /// One sample; `labels` are written already, without braces.
    pub fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        if labels.is_empty() {
            self.line(format_args!("{name} {value}"));
        } else {
            self.line(format_args!("{name}{{{labels}}} {value}"));
        }
    }

    /// The samples of a histogram.
    pub fn histogram(&mut self, name: &str, labels: &str, histogram: &Histogram) {
        let comma = if labels.is_empty() { "" } else { "," };
        let (buckets, count) = histogram.cumulative();
        for (bound, up_to) in buckets {
            self.line(format_args!("{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {up_to}"));
        }
        self.line(format_args!("{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {count}"));
        self.sample(&format!("{name}_sum"), labels, histogram.sum());
        self.sample(&format!("{name}_count"), labels, count);
    }

    /// The finished page.
    pub fn into_text(self) -> String {
        self.0
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing to a string does not fail.
        let _ = writeln!(self.0, "{line}");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn families_are_written_as_prometheus_reads_them() {
        let mut page = MetricsPage::default();
        page.counter("a_total", "As.", 3);
        let histogram = Histogram::doubling(0.5, 1);
        histogram.observe(Duration::from_millis(250));
        page.family("b_seconds", "Bs.", "histogram").histogram("b_seconds", "To=\"1\"", &histogram);
        let expected = "# HELP a_total As.\n# TYPE a_total counter\na_total 3\n\
            # HELP b_seconds Bs.\n# TYPE b_seconds histogram\n\
            b_seconds_bucket{To=\"1\",le=\"0.5\"} 1\nb_seconds_bucket{To=\"1\",le=\"+Inf\"} 1\n\
            b_seconds_sum{To=\"1\"} 0.25\nb_seconds_count{To=\"1\"} 1\n";
        assert_eq!(page.into_text(), expected);
    }
}
