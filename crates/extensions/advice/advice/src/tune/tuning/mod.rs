//! Tuning by experiment.
//!
//! | File | Topic |
//! |---|---|
//! | `setting` | the values that are tried |
//! | `plan` | what the operator asks for |
//! | `bandit` | which setting is tried next |
//! | `experiment` | blocks, pairs with the baseline, the verdict |
//! | `family` | the family `tuning`: a run on a live cluster, and what is kept of it |

mod bandit;
mod experiment;
mod family;
mod plan;
mod setting;

pub use experiment::TuningExperiment;
pub use family::TuningFamily;
pub use plan::{TuningObjective, TuningPlan};
pub use setting::KnobSetting;
