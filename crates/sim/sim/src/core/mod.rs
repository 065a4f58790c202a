//! Runs of a world of cores, each decided by one seed.
//!
//! | Files | What |
//! |---|---|
//! | `plan`, `fault`, `draft` | a seed's plan; the faults; a simplified plan as text |
//! | `run`, `calls`, `inject`, `heal` | one run on one timeline: the calls to the world, faults and their ends, and the healing |
//! | `network`, `clock`, `hash` | simulated messages and clocks; the fingerprint of a run |
//! | `tape`, `script`, `stage` | the calls of a run, as a text, and played again |
//! | `shrink`, `story`, `alike` | shrinking a failing plan and its calls, as long as they fail in the same way |
//! | `lesson` | short scenes that are written by hand, for the charts of the book |
//! | `record`, `words` | a run as a trace for a chart, in words |
//!
//! Not simulated here: clients that do more than propose and read. The full world has those.

mod alike;
mod calls;
mod clock;
mod draft;
mod fault;
mod hash;
mod heal;
mod inject;
mod lesson;
mod network;
mod plan;
mod presence;
mod record;
mod run;
mod script;
mod shrink;
mod stage;
mod story;
mod tape;
mod words;
pub mod world;

pub(crate) use alike::Alike;
pub use alike::Aside;
pub(crate) use hash::Rolling;
pub use lesson::play_lesson;
pub use plan::Options;
pub use run::{Outcome, chart_seed, run_seed};
pub use shrink::{Shrunk, shrink_best, shrink_seed, tell};
pub use story::Told;
