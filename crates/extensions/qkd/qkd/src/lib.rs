//! Keys of quantum key distribution (QKD), mixed into peer links.
//!
//! A member is a secure application entity (SAE) of ETSI GS QKD 014, and gets keys from its key
//! management entity (KME). The dialling side of a link takes a key from its pool and sends the
//! key's id; the other side asks its own KME for that key.
//!
//! | Module | Holds |
//! |---|---|
//! | `bb84` | a seeded simulation of BB84, with Cascade and privacy amplification |
//! | `client` | the API's client, [`KmeClient`] |
//! | `ids` | the ids of SAEs and of keys |
//! | `supply` | link keys from the key sizes that a KME delivers |
//! | `pool` | keys that were fetched ahead, so that a link never waits for a KME |
//! | `links` | [`QkdLinks`]: the layer that the transport uses, its policy and its figures |
//! | `session`, `records` | one link's protocol, and its keys and encryption |
//! | `simulator` | [`SimulatedKme`]: the API's server, on a simulation of BB84 |
//!
//! Quantum keys add to those of TLS and never replace them: TLS still authenticates and encrypts
//! every link. The crate knows no sockets of peers. The wire format is in `docs/formats/qkd.md`.

pub mod bb84;
mod client;
mod ids;
mod links;
mod pool;
mod records;
mod session;
mod simulator;
mod supply;
#[cfg(test)]
mod tests;

pub use crate::{
    client::{KmeClient, KmeError, KmeUrl},
    ids::SaeId,
    links::{QkdFigures, QkdLinks, QkdPolicy, QkdSettings},
    simulator::SimulatedKme,
};

/// Marks whatever comes from the simulation.
pub const SIMULATED: &str = "SIMULATED";
