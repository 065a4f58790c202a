//! The load forecast.
//!
//! | File | Topic |
//! |---|---|
//! | `models` | seasonal-naive, the flat median, and ETS with seasonal decomposition |
//! | `backtest` | rolling origins, bands, the choice of a model |
//! | `outlook` | troughs, saturation, the quota |
//! | `family` | the family `forecast` of a member |
//!
//! The LSTM is in the module `lstm`, which no member runs.

mod backtest;
mod family;
mod models;
mod outlook;

pub use backtest::{BAND_DAYS, Backtest, BandPoint, HOURS_LEAST};
pub use family::ForecastFamily;
pub use models::{DAY, EtsFit, FlatMedian, Forecaster, HORIZON, SeasonalEts, SeasonalNaive, WEEK};
