//! Sequence charts of a run.
//!
//! The caller records a [`Trace`]: a list of [`Event`]s, each with a time, a [`Kind`], a member, a
//! peer and a short text. [`html`] and [`svg`] draw it: one column per member along a time axis
//! that runs down the page, roles and terms as coloured bars, messages as arrows, and network
//! faults at the right. The module knows no world or core, so it can draw any world, the explorer
//! or a recording.
//!
//! ```
//! use quorate_sim::chart::{Event, Fate, Kind, Role, Trace, Window, html};
//!
//! let mut trace = Trace::new("two members", ["node 1", "node 2"]);
//! trace.push(Event::at(0, Kind::State(Role::Leader, 1)).of(0));
//! trace.push(Event::at(5, Kind::Message(Fate::Delivered)).of(0).to(1).until(9).says("AppendEntries"));
//! trace.push(Event::at(9, Kind::Broken).of(1).says("LogMatching"));
//! assert!(html(&trace, Window::of(&trace)).contains("LogMatching"));
//! ```
//!
//! Events may be recorded in any order. Time is not to scale: labelled times are at least a line
//! apart, long idle periods are compressed, and the axis shows the actual times. A chart draws at
//! most [`EVENTS_MAX`] events of its window, and says how many it omitted.
//!
//! The page is one file without scripts; what can be hidden is hidden by style sheets. Left out:
//! zooming, and more than one group in one chart.

mod axis;
mod draw;
mod page;
mod trace;

pub use page::{figure, html, svg};
pub use trace::{Event, Fate, Kind, Role, Trace, Unit, Window};

/// The most events that one chart draws.
pub const EVENTS_MAX: usize = 3_000;
