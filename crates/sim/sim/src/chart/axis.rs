//! Maps times to positions on the page. Labelled times are at least a line apart, and idle periods
//! are compressed.

use super::Unit;

/// The minimum gap between two times, in pixels.
const LEAST: f64 = 4.0;
/// The minimum gap before a time with a label.
const LINE: f64 = 14.0;
/// The maximum gap between two times.
const MOST: f64 = 56.0;
/// The scale between those limits, in nanoseconds per pixel.
const NS_PER_PIXEL: f64 = 500_000.0;

/// The position of each time.
#[derive(Debug, Default)]
pub(super) struct Axis {
    unit: Unit,
    places: Vec<(u64, f64)>,
}

impl Axis {
    /// An axis for these times, each with whether it has a label. They may be unsorted and
    /// repeated.
    pub(super) fn of(unit: Unit, mut moments: Vec<(u64, bool)>) -> Self {
        // Among equal times, a labelled one sorts first.
        moments.sort_unstable_by_key(|(moment, told)| (*moment, !told));
        moments.dedup_by_key(|(moment, _)| *moment);
        let mut places: Vec<(u64, f64)> = Vec::with_capacity(moments.len());
        for (moment, told) in moments {
            let before = places.last().copied();
            let place = before.map_or(0.0, |(last, place)| place + gap(unit, moment - last, told));
            places.push((moment, place));
        }
        Self { unit, places }
    }

    /// The position of a time, clamped to the ends of the axis.
    pub(super) fn place(&self, moment: u64) -> f64 {
        let at = self.places.partition_point(|(known, _)| *known <= moment);
        at.checked_sub(1).and_then(|at| self.places.get(at)).map_or(0.0, |(_, place)| *place)
    }

    /// The axis's length in pixels.
    pub(super) fn length(&self) -> f64 {
        self.places.last().map_or(0.0, |(_, place)| *place)
    }

    /// The tick labels, at least two lines apart.
    pub(super) fn ticks(&self) -> Vec<(f64, String)> {
        let mut ticks: Vec<(f64, String)> = Vec::new();
        for (moment, place) in &self.places {
            if ticks.last().is_none_or(|(last, _)| place - last >= 2.0 * LINE) {
                ticks.push((*place, self.name(*moment)));
            }
        }
        ticks
    }

    /// Formats a time.
    pub(super) fn name(&self, moment: u64) -> String {
        match self.unit {
            Unit::Steps => format!("{moment}"),
            Unit::Nanoseconds => {
                format!("{}.{:03} ms", moment / 1_000_000, moment / 1_000 % 1_000)
            }
        }
    }
}

#[allow(clippy::cast_precision_loss, reason = "a place on a page")]
fn gap(unit: Unit, ns: u64, told: bool) -> f64 {
    let least = if told { LINE } else { LEAST };
    match unit {
        Unit::Steps => 2.0 * LINE,
        Unit::Nanoseconds => (ns as f64 / NS_PER_PIXEL).clamp(least, MOST),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_keep_their_order_and_texts_their_distance() {
        let axis = Axis::of(
            Unit::Nanoseconds,
            vec![(10, true), (5, false), (5, true), (1_000_000_000, false), (11, false)],
        );
        let places: Vec<f64> =
            [5, 10, 11, 1_000_000_000].iter().map(|moment| axis.place(*moment)).collect();
        assert_eq!(places, [0.0, LINE, LINE + LEAST, LINE + LEAST + MOST]);
        assert_eq!((axis.place(0), axis.place(u64::MAX)), (0.0, axis.length()));
    }
}
