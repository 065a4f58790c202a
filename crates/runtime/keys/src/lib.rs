//! A cluster's keys.
//!
//! [`signing`] has members' signing keys and the root's certificates. [`pki`] keeps them in a
//! directory with the TLS certificates. [`entropy`] mixes an external source into new keys.

pub mod entropy;
pub mod pki;
pub mod signing;
