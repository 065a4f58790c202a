//! A [`LinkLayer`] between the frames of a connection and its TLS.

use std::{
    io::{self, Read, Write},
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_tls::{LinkCipher, LinkLayer, Tls, explained};
use rustls::{ClientConfig, Connection, ServerConfig};
use socket2::Socket;

/// A layer's handshake may call another service, so it has its own timeout.
const LAYER_PATIENCE: Duration = Duration::from_secs(4);

/// Makes `config` offer the layer of `tls` if there is one.
pub(crate) fn offering(tls: &Tls, mut config: Arc<ClientConfig>) -> Arc<ClientConfig> {
    if let Some(layer) = tls.link_layer() {
        Arc::make_mut(&mut config).alpn_protocols.insert(0, layer.protocol().to_vec());
    }
    config
}

/// Makes `config` prefer the layer of `tls` if there is one.
pub(crate) fn preferring(tls: &Tls, mut config: Arc<ServerConfig>) -> Arc<ServerConfig> {
    if let Some(layer) = tls.link_layer() {
        Arc::make_mut(&mut config).alpn_protocols.insert(0, layer.protocol().to_vec());
    }
    config
}

/// One connection's inner cipher, and the data that it has decrypted.
#[derive(Debug)]
pub(crate) struct Layered {
    cipher: Box<dyn LinkCipher>,
    opened: Vec<u8>,
    taken: usize,
}

impl Layered {
    /// Runs the layer's handshake on an established TLS connection.
    pub(crate) fn establish(
        layer: &dyn LinkLayer,
        mut socket: &Socket,
        tls: &mut Connection,
    ) -> io::Result<Self> {
        let name = layer.protocol();
        let dials = matches!(tls, Connection::Client(_));
        let exporter = (tls.alpn_protocol() == Some(name))
            .then(|| tls.export_keying_material([0; 32], name, None));
        let exporter = exporter.transpose().map_err(io::Error::other)?;
        let cipher = layer.begin(dials, exporter.as_ref())?;
        let mut layered = Self { cipher, opened: Vec::new(), taken: 0 };
        let began = Instant::now();
        loop {
            let is_open = layered.take_from(tls)?;
            layered.write(&[], tls)?;
            while tls.wants_write() {
                tls.write_tls(&mut socket)?;
            }
            if layered.cipher.is_established() {
                return Ok(layered);
            }
            let left = LAYER_PATIENCE.saturating_sub(began.elapsed());
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            socket.set_read_timeout(Some(left))?;
            if !is_open || tls.read_tls(&mut socket)? == 0 {
                return Err(io::Error::other("the peer hung up during the inner key exchange"));
            }
            tls.process_new_packets().map_err(|error| io::Error::other(explained(&error)))?;
        }
    }

    pub(crate) fn write(&mut self, plain: &[u8], tls: &mut Connection) -> io::Result<()> {
        let mut sealed = Vec::new();
        self.cipher.seal(plain, &mut sealed)?;
        tls.writer().write_all(&sealed)
    }

    /// Reads like the TLS reader: `WouldBlock` if more input is needed.
    pub(crate) fn read(&mut self, room: &mut [u8], tls: &mut Connection) -> io::Result<usize> {
        if self.taken == self.opened.len() {
            self.opened.clear();
            self.taken = 0;
            if self.take_from(tls)? && self.opened.is_empty() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
        }
        let count = self.opened.get(self.taken..).unwrap_or_default().read(room)?;
        self.taken += count;
        Ok(count)
    }

    /// Decrypts all data that TLS has buffered. Returns whether the connection is still open.
    fn take_from(&mut self, tls: &mut Connection) -> io::Result<bool> {
        let mut sealed = Vec::new();
        let is_open = match tls.reader().read_to_end(&mut sealed) {
            Ok(_) => false,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => true,
            Err(error) => return Err(error),
        };
        self.cipher.open(&sealed, &mut self.opened)?;
        Ok(is_open)
    }
}
