//! The client port over real sockets.

mod client_certificate;
mod spread;
mod two_services;
