//! The port for a second layer of encryption inside the TLS of peer links.
//!
//! Both sides agree on it by ALPN, so the handshake authenticates the choice, and a member without
//! the layer sees no difference.

use std::{any::Any, fmt, io, sync::Arc};

use crate::Tls;

/// Creates the inner cipher of each connection.
pub trait LinkLayer: Any + fmt::Debug + Send + Sync {
    /// Its name in ALPN, and the label of its TLS exporter.
    fn protocol(&self) -> &'static [u8];

    /// Begins after the TLS handshake. `exporter` is `None` if the peer lacks the layer.
    ///
    /// # Errors
    /// The connection is refused.
    fn begin(&self, dials: bool, exporter: Option<&[u8; 32]>) -> io::Result<Box<dyn LinkCipher>>;
}

/// One connection's cipher. After an error the connection is closed.
pub trait LinkCipher: fmt::Debug + Send {
    /// Whether its own handshake is complete. Until then the caller sends what `seal` produces and
    /// passes what arrives to `open`, which may block. From then on neither blocks.
    fn is_established(&self) -> bool;

    /// Appends to `out` the cipher's own pending messages, and then `plain`, encrypted.
    fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()>;

    /// Consumes bytes from the peer, and appends its authenticated plaintext to `out`.
    fn open(&mut self, sealed: &[u8], out: &mut Vec<u8>) -> io::Result<()>;
}

impl Tls {
    /// Peer links with these settings use `layer`, and are never plain.
    #[must_use]
    pub fn with_link_layer(mut self, layer: Arc<dyn LinkLayer>) -> Self {
        self.link_layer = Some(layer);
        self
    }

    /// The inner layer of peer links, if there is one.
    pub fn link_layer(&self) -> Option<&dyn LinkLayer> {
        self.link_layer.as_deref()
    }
}
