//! The adviser of a running member: the clock, the disk and the connections of `quorate-advice`.
//!
//! One thread ticks once a second. It samples this member, asks the others for their vitals, runs
//! the families, and executes their permitted actions. A second thread writes the files, so that a
//! slow disk does not stall the first. The member keeps serving if either fails.
//!
//! | Module | Topic |
//! |---|---|
//! | `settings` | `--advice` and `--recovery-auto` |
//! | `families`, `knobs` | the lists of both |
//! | `sampler` | this member's vitals, from its metrics |
//! | `driver` | the loop; `actions`: what it carries out |
//! | `service` | questions of clients, peers and the console |
//! | `duties` | the adviser as a subsystem |
//! | `files` | the history and the families' state on disk |

mod actions;
mod driver;
mod duties;
mod families;
mod files;
mod knobs;
mod sampler;
mod service;
mod settings;

pub use service::{AbsentAdviser, MemberAdviser, RebuildHook};
pub use settings::{AdviceFlags, AdviserSettings};
