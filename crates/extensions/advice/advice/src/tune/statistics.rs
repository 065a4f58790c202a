//! Summaries of samples. They are 0 for an empty sample.

use quorate_sorted::SharedSort;

pub(crate) fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len().max(1) as f64
}

fn sorted(values: &[f64]) -> Vec<f64> {
    let mut values = values.to_vec();
    values.shared_sort_by(f64::total_cmp);
    values
}

/// The mean of the middle half.
pub(crate) fn trimmed_mean(values: &[f64]) -> f64 {
    let cut = values.len() / 4;
    mean(sorted(values).get(cut..values.len() - cut).unwrap_or_default())
}

/// The value below which this share of the sample lies.
pub(crate) fn quantile(values: &[f64], share: f64) -> f64 {
    let place = (share * values.len().saturating_sub(1) as f64).round() as usize;
    sorted(values).get(place).copied().unwrap_or(0.0)
}

/// The mean and half the width of its 95 % confidence interval; `None` below three values.
pub(crate) fn interval(values: &[f64]) -> Option<(f64, f64)> {
    let count = values.len() as f64;
    let centre = mean(values);
    let freedom = count - 1.0;
    let variance = values.iter().map(|value| (value - centre).powi(2)).sum::<f64>() / freedom;
    // Student's t at 97.5 %, to within 1 %.
    let factor = 1.96 + 2.4 / freedom + 2.4 / freedom.powi(2) + 4.4 / freedom.powi(3);
    (values.len() >= 3).then(|| (centre, factor * (variance / count).sqrt()))
}

/// The least-squares line through `points`, as intercept and slope.
pub(crate) fn line(points: &[(f64, f64)]) -> Option<(f64, f64)> {
    let (xs, ys): (Vec<f64>, Vec<f64>) = points.iter().copied().unzip();
    let x_mean = mean(&xs);
    let y_mean = mean(&ys);
    let spread: f64 = xs.iter().map(|x| (x - x_mean).powi(2)).sum();
    let shared: f64 = points.iter().map(|(x, y)| (x - x_mean) * (y - y_mean)).sum();
    (spread > 0.0).then(|| (y_mean - shared / spread * x_mean, shared / spread))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_matches_students_table() {
        let (centre, half) = interval(&[1.0, 2.0, 3.0]).unwrap();
        assert!((centre - 2.0).abs() < 1e-9 && (half - 4.303 / 3f64.sqrt()).abs() < 0.02);
        assert_eq!(interval(&[1.0, 2.0]), None);
    }
}
