//! The simulator's only source of randomness. Each component forks its own stream of the seed.

pub use quorate_random::{Xoshiro256 as Rng, mix};
