//! Histograms as plain values, to be added and subtracted.

/// Upper bounds with the count of each bucket. Histograms that are combined have the same bounds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LatencyBuckets(pub Vec<(f64, f64)>);

impl LatencyBuckets {
    /// Its counts, and zeros behind them.
    fn counts(&self) -> impl Iterator<Item = f64> {
        self.0.iter().map(|(_, count)| *count).chain(std::iter::repeat(0.0))
    }

    /// Adds the buckets of a histogram.
    #[allow(clippy::cast_precision_loss, reason = "counts stay far below 2^53")]
    pub fn add(&mut self, buckets: impl Iterator<Item = (f64, u64)>) {
        self.merge(&Self(buckets.map(|(bound, count)| (bound, count as f64)).collect()));
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        if !other.0.is_empty() {
            let pairs = other.0.iter().zip(self.counts());
            self.0 = pairs.map(|((bound, more), count)| (*bound, count + more)).collect();
        }
    }

    /// The counts added since `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let pairs = self.0.iter().zip(earlier.counts());
        Self(pairs.map(|((bound, count), before)| (*bound, count - before)).collect())
    }

    /// The sum of the counts.
    pub fn count(&self) -> f64 {
        self.0.iter().fold(0.0, |sum, (_, count)| sum + count)
    }

    /// Interpolated within its bucket, as by Prometheus' `histogram_quantile`. NaN if it is empty.
    pub fn quantile(&self, share: f64) -> f64 {
        let mut rank = share * self.count();
        let mut lower = 0.0;
        for &(upper, count) in &self.0 {
            if count > 0.0 && rank <= count {
                return if upper.is_finite() {
                    lower + (upper - lower) * rank / count
                } else {
                    lower
                };
            }
            (rank, lower) = (rank - count, upper);
        }
        f64::NAN
    }
}
