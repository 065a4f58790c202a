//! The playground: three to seven [`quorate_raft::Core`]s in simulated time, and the page that
//! draws them.
//!
//! A run is a seed and a list of timed actions. The crate keeps no state: [`respond`] replays the
//! run from its start for every request, and returns a *trace* of the part that was asked for. The
//! page only draws traces, so it holds no rule of Raft. A lesson is a golden script that becomes a
//! run, and the book has the traces of all lessons in one static page.
//!
//! | Topic | File |
//! |---|---|
//! | a run, its text and its limits | `run` |
//! | a core with its disk and its state machine | `node`, `entry`, `packet` |
//! | the network, the clock and the actions | `world` |
//! | the five safety properties | `safety` |
//! | the sentence about each step | `rules` |
//! | the format that the page reads | `trace` |
//! | scripts | `lesson`, `counterexample` |
//!
//! Left out: sockets, real members, learners, witnesses and leases. Outside a counterexample, a
//! write is durable at once.

mod counterexample;
mod entry;
mod lesson;
mod node;
mod packet;
mod routes;
mod rules;
mod run;
mod safety;
#[cfg(test)]
mod tests;
mod trace;
mod world;

pub use routes::{BODY_BYTES_MAX, Response, respond};
