//! Tuning by experiment.
//!
//! | File | Topic |
//! |---|---|
//! | `setting` | the values that are tried |
//! | `plan` | what the operator asks for |
//! | `halving` | which setting is tried next |
//! | `experiment` | blocks, the guard of a trial, the confirmation and the verdict |
//! | `family` | the family `tuning`: a run on a live cluster, and what is kept of it |

mod experiment;
mod family;
mod halving;
mod plan;
mod setting;
#[cfg(test)]
mod tests;

pub use experiment::TuningExperiment;
pub use family::TuningFamily;
pub use plan::{TuningObjective, TuningPlan};
pub use setting::KnobSetting;
