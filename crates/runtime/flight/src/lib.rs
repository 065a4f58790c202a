//! A flight recorder for Raft cores: keeps their inputs in a bounded ring, and replays them.
//!
//! A [`Core`](quorate_raft::Core) is a function of its state and its events. A [`Recorder`] keeps
//! an image of the core and the events after it, dropping the oldest as new ones arrive. It is
//! cheap enough to be always on. Its content is saved as one file ([`Recorder::recording`],
//! `docs/formats/flight.md`). From that file [`replay`] repeats the same steps on any machine,
//! checks the invariants after each, and compares the output with the live run's.
//!
//! A recording holds indices, terms, sizes, times and the ids of members. A core never sees the
//! content of entries, so it holds no client data.
//!
//! ```
//! use quorate_flight::{Recorder, Recording, replay};
//! use quorate_raft::*;
//!
//! let membership = Membership::of_voters([NodeId(1)]);
//! let snapshot = SnapshotMeta { last: EntryId::default(), membership };
//! let config = Config { id: NodeId(1), ..Config::default() };
//! let mut core = Core::recover(config, Recovered { snapshot, ..Recovered::default() }, Mono(0), 7)?;
//! let mut recorder = Recorder::new(quorate_flight::RING_BYTES_DEFAULT);
//! let mut effects = Effects::default();
//! for event in [Event::Wake, Event::Propose { sizes: &[5, 5] }] {
//!     effects.clear();
//!     recorder.before(Mono(0), &core, event);
//!     let verdict = core.step(Mono(0), event, &mut effects);
//!     recorder.after(&core, verdict, &effects)?;
//! }
//! let file = recorder.recording(GroupId(0));
//! let outcome = replay(&Recording::read(&file)?, |_| {});
//! assert_eq!((outcome.images, outcome.steps, outcome.violations.len()), (1, 2, 0));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`Packed`] is such an image on its own: an idle core in a few hundred bytes.
//!
//! Left out: everything above the core (what was queued, batched, forwarded, applied), and writing
//! files.

mod file;
pub mod narration;
mod packed;
mod recorder;
mod replay;
mod words;

pub use file::{FlightError, Recording, SegmentView, VERSION};
pub use packed::Packed;
pub use recorder::{RING_BYTES_DEFAULT, RING_BYTES_MIN, Recorder, SEGMENTS_MAX};
pub use replay::{
    Problem, ReplayReport, ReplayStep, ReplayViolation, Scene, Standing, VIOLATIONS_MAX, replay,
};
