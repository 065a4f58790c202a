//! A metric family whose series are distinguished by labels, and are created on first use.

use std::sync::OnceLock;

use super::text::{Metric, MetricsPage};

/// The maximum number of series in a family, since clients choose some of the labels. An update
/// that would create one more is dropped.
const SERIES_MAX: usize = 128;

/// A series: the values of its labels, and its metric.
type Series<M, const N: usize> = Box<([String; N], M)>;

/// The series of one family with `N` labels. An existing series is found without a lock and without
/// an allocation.
#[derive(Debug)]
pub struct Labelled<M, const N: usize> {
    names: [&'static str; N],
    make: fn() -> M,
    /// Filled from the front, each once.
    series: Vec<OnceLock<Series<M, N>>>,
}

impl<M, const N: usize> Labelled<M, N> {
    /// A family with these label names, whose series `make` creates.
    pub fn new(names: [&'static str; N], make: fn() -> M) -> Self {
        Self { names, make, series: (0..SERIES_MAX).map(|_| OnceLock::new()).collect() }
    }

    /// The existing series, each with the values of its labels.
    pub fn series(&self) -> impl Iterator<Item = &([String; N], M)> {
        self.series.iter().map_while(OnceLock::get).map(|series| &**series)
    }

    /// Updates the series whose labels have these values.
    pub fn feed(&self, values: [&str; N], feed: impl FnOnce(&M)) {
        let begin = || Box::new((values.map(str::to_owned), (self.make)()));
        let mut all = self.series.iter().map(|slot| &**slot.get_or_init(begin));
        if let Some((_, metric)) = all.find(|(known, _)| *known == values) {
            feed(metric);
        }
    }
}

impl<M: Metric, const N: usize> Metric for Labelled<M, N> {
    const KIND: &'static str = M::KIND;

    fn write(&self, page: &mut MetricsPage, name: &str, _: &str) {
        for (values, metric) in self.series() {
            let label = |(name, value): (_, &String)| format!("{name}=\"{}\"", escape_label(value));
            let mut labels: Vec<_> = self.names.iter().zip(values).map(label).collect();
            labels.sort_unstable();
            metric.write(page, name, &labels.join(","));
        }
    }
}

/// The value of the label `success`.
pub fn success<T, E>(outcome: &Result<T, E>) -> &'static str {
    if outcome.is_ok() { "true" } else { "false" }
}

/// Any text as the value of a label, without the quotes around it.
pub fn escape_label(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Counter;

    #[test]
    fn series_are_bounded_and_their_labels_escaped() {
        let family = Labelled::new(["z", "a"], Counter::default);
        for number in (0..2 * SERIES_MAX).chain([0]) {
            family.feed([&number.to_string(), "\"\n"], Counter::increment);
        }
        let mut page = MetricsPage::default();
        family.write(&mut page, "x", "");
        let text = page.into_text();
        assert_eq!(text.lines().count(), SERIES_MAX);
        assert_eq!(text.lines().next(), Some(r#"x{a="\"\n",z="0"} 2"#));
    }
}
