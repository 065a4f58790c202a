//! Three families of advice that change how a member works, within the bounds of its knobs.
//!
//! | Module | Family | What it sets |
//! |---|---|---|
//! | `timing` | `timing` | the heartbeat interval, and how long a follower waits |
//! | `tuning` | `tuning` | batch, window, log and snapshot settings, by experiment |
//! | `forecast` | `forecast` | the time until the next trough of the load |
//!
//! [`knobs`] names the knobs and their bounds. The crate uses no clock, disk or socket, and does
//! not know a knob's effect: the member's host, node and core clamp every value again.

mod forecast;
pub mod knobs;
mod statistics;
#[cfg(test)]
mod tests;
mod timing;
mod tuning;

pub use forecast::{
    BAND_DAYS, Backtest, BandPoint, DAY, EtsFit, FlatMedian, ForecastFamily, Forecaster, HORIZON,
    HOURS_LEAST, SeasonalEts, SeasonalNaive, WEEK,
};
pub use timing::{ElectionTiming, TimingFamily};
pub use tuning::{KnobSetting, TuningExperiment, TuningFamily, TuningObjective, TuningPlan};
