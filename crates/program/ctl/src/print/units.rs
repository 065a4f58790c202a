//! Sizes and times in the units of the web console: powers of 1024, milliseconds, three digits.

#![allow(clippy::cast_precision_loss, reason = "three digits are shown")]

use std::time::Duration;

pub(crate) fn size(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"].into_iter().zip((0..).step_by(10));
    let fitting = units.take_while(|(_, shift)| bytes >> shift > 0).last();
    let (unit, shift) = fitting.unwrap_or(("B", 0));
    format!("{} {unit}", figure(bytes as f64 / (1_u64 << shift) as f64))
}

/// Formats a latency. Zero means that nothing was measured, and is shown as a dash.
pub(crate) fn latency(time: Duration) -> String {
    match time.as_secs_f64() {
        _ if time.is_zero() => "-".to_owned(),
        seconds if seconds < 1.0 => format!("{} ms", figure(seconds * 1000.0)),
        seconds => format!("{} s", figure(seconds)),
    }
}

fn figure(value: f64) -> String {
    if value >= 100.0 {
        return format!("{value:.0}");
    }
    format!("{value:.2e}").parse().unwrap_or(value).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_those_of_the_console() {
        let sizes = [0, 999, 15_565, 2 << 30, 1 << 50].map(size);
        assert_eq!(sizes, ["0 B", "999 B", "15.2 KiB", "2 GiB", "1024 TiB"]);
        let times = [0, 234, 31_249, 1_500_000].map(|us| latency(Duration::from_micros(us)));
        assert_eq!(times, ["-", "0.234 ms", "31.2 ms", "1.5 s"]);
    }
}
