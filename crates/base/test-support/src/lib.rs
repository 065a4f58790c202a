//! The parts that the workspace's tests share: the one wait in real time ([`Wait`]), and the size
//! of seeded campaigns and exhaustive sweeps ([`cases`], [`sweep`]).

mod campaign;
mod wait;

pub use campaign::{cases, sweep};
pub use wait::{PATIENCE, Wait, wait_for, wait_until};
