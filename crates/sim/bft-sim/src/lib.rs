//! Verification of `quorate-bft`, and of the server's state machine on it.
//!
//! - [`explorer`] visits every state that the voting rules allow within a bound, when every leader
//!   and one voter of four are Byzantine.
//! - [`world`] runs whole engines from a seed, with `f` Byzantine members (liars), crashes and
//!   partitions. It checks safety throughout, and liveness once the network has healed. In the
//!   server world they run with the server's state machine and signing clients.
//! - [`fuzz`] feeds arbitrary bytes to the parsers and to a running engine.
//! - [`twins`] plays one equivocating leader, for `quorate equivocate`.
//!
//! All assume that signatures cannot be forged, and use a [`stand_in`] for the engine's
//! cryptography.

pub mod explorer;
pub mod fuzz;
pub mod stand_in;
pub mod twins;
pub mod world;
