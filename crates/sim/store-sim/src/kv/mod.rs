//! A key-value workload: registers in two tables, and a few in the placement region.

mod clients;
mod machine;
mod probes;

pub use self::{
    clients::PairWorkload,
    machine::{PairCommand, PairMachine},
};
