//! Commands as they stand in log entries.
//!
//! `envelope` prefixes a command with its origin and sequence number. `validation` keeps commands
//! out of the log that some member could not apply.

mod envelope;
mod validation;

pub use envelope::{ENVELOPE_BYTES, ENVELOPE_VERSION, Envelope, EnvelopeError};
pub(crate) use envelope::{EntryDater, TIME_BYTES};
pub(crate) use validation::tally;
pub use validation::{CommandPort, Unreadable};
