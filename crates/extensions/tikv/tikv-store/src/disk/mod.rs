//! A store's files: one engine in `engine/` and one log in `wal/`.
//!
//! The engine holds the regions' data and their records. Its commits become durable in their order,
//! with the next flush; the log replays the rest after a crash.

mod engine;
pub(crate) mod flight;
mod log;
pub(crate) mod records;

pub(crate) use self::{
    engine::{FULL_PRESSURE, SharedEngine, ranges_of},
    log::{LogBatch, LogWrite, SharedLog},
};
