//! The client port over real sockets.

mod client_certificate;
mod two_services;
