//! The settings that tuning tries. Each knob has ladders of values that lead away from its default.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::tune::knobs::{
    APPEND_SIZE, BATCH_ENTRIES, CHECKPOINT_INTERVAL, INFLIGHT_APPENDS, INFLIGHT_SIZE,
    LOG_SYNC_INTERVAL, SNAPSHOT_COUNT,
};

/// One knob, with the values above and below its default, nearest first.
#[derive(Clone, Copy, Debug)]
struct Ladder {
    knob: &'static str,
    unit: &'static str,
    up: &'static [f64],
    down: &'static [f64],
}

const LADDERS: [Ladder; 7] = [
    Ladder { knob: LOG_SYNC_INTERVAL, unit: "ms", up: &[0.5, 1.0, 2.0, 4.0, 6.0, 9.0], down: &[] },
    Ladder { knob: INFLIGHT_APPENDS, unit: "", up: &[], down: &[16.0, 4.0, 1.0] },
    Ladder { knob: INFLIGHT_SIZE, unit: "KiB", up: &[], down: &[4_096.0, 1_024.0] },
    Ladder { knob: BATCH_ENTRIES, unit: "", up: &[], down: &[512.0, 128.0] },
    Ladder { knob: APPEND_SIZE, unit: "KiB", up: &[], down: &[256.0, 64.0] },
    Ladder { knob: CHECKPOINT_INTERVAL, unit: "s", up: &[10.0, 20.0], down: &[2.0, 1.0] },
    Ladder { knob: SNAPSHOT_COUNT, unit: "%", up: &[400.0], down: &[50.0] },
];

/// A rung for each knob. The default is the configured behaviour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnobSetting([i8; LADDERS.len()]);

impl KnobSetting {
    /// Each tuned knob with its value; `None` for its default.
    pub fn values(self) -> impl Iterator<Item = (&'static str, Option<f64>)> {
        LADDERS.into_iter().zip(self.0).map(|(ladder, rung)| {
            let side = if rung > 0 { ladder.up } else { ladder.down };
            let nth = usize::from(rung.unsigned_abs()).checked_sub(1);
            (ladder.knob, nth.and_then(|nth| side.get(nth)).copied())
        })
    }

    /// The value of one knob; `None` for its default.
    pub fn value(self, knob: &str) -> Option<f64> {
        self.values().find(|(name, _)| *name == knob)?.1
    }

    /// The settings that are one rung further from the default in this knob.
    pub fn further(self, knob: &str) -> Vec<Self> {
        let step = |direction: i8| {
            let mut next = self;
            let (rung, _) = next.0.iter_mut().zip(LADDERS).find(|(_, it)| it.knob == knob)?;
            let turns_back = rung.signum() == -direction;
            *rung = rung.saturating_add(direction);
            next.value(knob).filter(|_| !turns_back).map(|_| next)
        };
        [1, -1].into_iter().filter_map(step).collect()
    }

    /// Every setting that changes one knob.
    pub(super) fn singles() -> Vec<Self> {
        let mut singles = Vec::new();
        for ladder in LADDERS {
            let mut rung = Self::default().further(ladder.knob);
            while !rung.is_empty() {
                singles.extend(&rung);
                rung = rung.iter().flat_map(|setting| setting.further(ladder.knob)).collect();
            }
        }
        singles
    }

    /// The number of rungs from the default.
    pub(super) fn steps(self) -> usize {
        self.0.iter().map(|rung| usize::from(rung.unsigned_abs())).sum()
    }

    /// The number of rungs that lie beyond its values.
    pub(super) fn steps_to_the_end(self) -> usize {
        let changed = LADDERS.into_iter().zip(self.0).filter(|(_, rung)| *rung != 0);
        let lengths = changed.map(|(it, rung)| if rung > 0 { it.up.len() } else { it.down.len() });
        lengths.sum::<usize>().saturating_sub(self.steps())
    }

    /// The setting that is one rung nearer in each knob, unless that is the default.
    pub(super) fn nearer(self) -> Option<Self> {
        Some(Self(self.0.map(|rung| rung - rung.signum()))).filter(|it| *it != Self::default())
    }

    /// This setting, with the values of `other` for the knobs that it leaves at their defaults.
    pub(super) fn or(mut self, other: Self) -> Self {
        for (own, theirs) in self.0.iter_mut().zip(other.0).filter(|(own, _)| **own == 0) {
            *own = theirs;
        }
        self
    }
}

impl fmt::Display for KnobSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set = self.values().zip(LADDERS);
        let set =
            set.filter_map(|((knob, value), it)| Some(format!("{knob}={}{}", value?, it.unit)));
        let text = set.collect::<Vec<_>>().join(" ");
        f.write_str(if text.is_empty() { "the configured settings" } else { &text })
    }
}
