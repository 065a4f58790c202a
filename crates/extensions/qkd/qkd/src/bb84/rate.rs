//! The number of secret bits in a corrected key.

/// Estimation and privacy amplification each fail with a probability of about 2^-33, or 1e-10.
const FAILURE_EXPONENT: f64 = 33.0;

/// Shannon's entropy of a bit that is 1 with probability `p`.
pub fn binary_entropy(p: f64) -> f64 {
    if p <= 0.0 || p >= 1.0 { 0.0 } else { -p * p.log2() - (1.0 - p) * (1.0 - p).log2() }
}

/// The error rate at which the asymptotic key rate, `1 - h(Q) - f h(Q)`, is zero for the efficiency
/// `f`.
pub fn error_rate_of_zero_key(efficiency: f64) -> f64 {
    least(0.5, |rate| (1.0 + efficiency) * binary_entropy(rate) >= 1.0)
}

/// The phase errors of each basis are bounded by the bit errors of the other, plus the deviation
/// that random sampling of two equal halves allows.
pub(crate) fn secret_bits(bits: usize, error_rate: f64, disclosed_bits: usize) -> usize {
    let bits = bits as f64;
    let h = binary_entropy;
    let deviation = least(0.5 - error_rate, |by| {
        let exponent = h(error_rate + by / 2.0) - h(error_rate).midpoint(h(error_rate + by));
        bits * exponent >= FAILURE_EXPONENT
    });
    let unknown = bits * (1.0 - h(error_rate + deviation));
    (unknown - disclosed_bits as f64 - 2.0 * FAILURE_EXPONENT).max(0.0) as usize
}

/// The least value from 0 to `high` for which a rising condition holds.
fn least(mut high: f64, holds: impl Fn(f64) -> bool) -> f64 {
    let mut low = 0_f64;
    for _ in 0..40 {
        let middle = low.midpoint(high);
        *(if holds(middle) { &mut high } else { &mut low }) = middle;
    }
    high
}
