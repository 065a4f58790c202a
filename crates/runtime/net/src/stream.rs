//! A connection between members: plain, or under TLS.
//!
//! One thread reads and one writes at a time. TLS records must reach the socket in the order of
//! their encryption, so the writer lock covers both steps. TLS's own messages, such as key updates,
//! are sent with the next message or ping.

use std::{
    collections::BTreeSet,
    io::{self, IoSlice, Read, Write},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_raft::NodeId;
pub use quorate_tls::Tls;
use quorate_tls::{PeerClaim, explained};
use rustls::{ClientConnection, Connection, ServerConnection, pki_types::ServerName};
use socket2::Socket;

use crate::{
    is_store_node,
    layered::{self, Layered},
    refusals::Unauthentic,
};

/// The size of one read from the socket.
const READ_BYTES: usize = 16 << 10;

/// A connection. Clones share the socket.
#[derive(Clone, Debug)]
pub(crate) struct PeerStream {
    socket: Arc<Socket>,
    /// `None` on a plain connection.
    secure: Option<Arc<Mutex<Secure>>>,
}

#[derive(Debug)]
struct Secure {
    tls: Connection,
    /// Received bytes that are not decrypted yet.
    sealed: Vec<u8>,
    /// The encryption inside TLS, if there is one.
    inner: Option<Layered>,
}

impl PeerStream {
    /// The dialling side of a new connection to `host`, ready to be written to.
    pub(crate) fn dial(
        socket: Socket,
        host: &str,
        tls: Option<&Tls>,
        patience: Duration,
    ) -> io::Result<Self> {
        let socket = Arc::new(socket);
        let Some(tls) = tls else { return Ok(Self { socket, secure: None }) };
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let client = ClientConnection::new(layered::offering(tls, tls.client()), name)
            .map_err(io::Error::other)?;
        Self::secure(socket, client.into(), patience)?.with_layer_of(tls)
    }

    /// The accepting side, after the caller has authenticated. The handshake times out after
    /// `patience`.
    pub(crate) fn accept(
        socket: Arc<Socket>,
        tls: Option<&Tls>,
        patience: Duration,
    ) -> io::Result<Self> {
        let Some(tls) = tls else { return Ok(Self { socket, secure: None }) };
        let config = layered::preferring(tls, tls.server().map_err(io::Error::other)?);
        let server = ServerConnection::new(config).map_err(io::Error::other)?;
        let stream = Self::secure(socket, server.into(), patience)?;
        if let Some(secure) = &stream.secure {
            let remote = crate::address::remote(&stream.socket)?.map(|remote| remote.ip());
            let tls_state = secure.lock();
            tls.admit(tls_state.tls.peer_certificates(), remote).map_err(io::Error::other)?;
        }
        stream.with_layer_of(tls)
    }

    fn with_layer_of(self, tls: &Tls) -> io::Result<Self> {
        if let Some((layer, secure)) = tls.link_layer().zip(self.secure.as_ref()) {
            let mut secure = secure.lock();
            secure.inner = Some(Layered::establish(layer, &self.socket, &mut secure.tls)?);
        }
        Ok(self)
    }

    fn secure(socket: Arc<Socket>, mut tls: Connection, patience: Duration) -> io::Result<Self> {
        // The send queue already bounds the buffered data.
        tls.set_buffer_limit(None);
        shake(&socket, &mut tls, patience)?;
        let secure = Secure { tls, sealed: Vec::new(), inner: None };
        Ok(Self { socket, secure: Some(Arc::new(Mutex::new(secure))) })
    }

    /// The connection's key exchange; `None` if it is plain.
    pub(crate) fn key_exchange(&self) -> Option<&'static str> {
        self.secure.as_ref().map(|secure| quorate_tls::key_exchange(&secure.lock().tls))
    }

    /// The algorithm of the other side's certificate; `None`: it is plain.
    pub(crate) fn certificate(&self) -> Option<&'static str> {
        self.secure.as_ref().map(|secure| quorate_tls::certificate_algorithm(&secure.lock().tls))
    }

    /// Whether the other side may be `node` by the rules of `tls`; `None`: any member or store.
    pub(crate) fn authenticate(
        &self,
        tls: Option<&Tls>,
        node: Option<NodeId>,
        removed: &BTreeSet<NodeId>,
    ) -> Result<(), Unauthentic> {
        let Some(tls) = tls else { return Ok(()) };
        let claim = match node {
            None => PeerClaim::Any,
            Some(node) if is_store_node(node) => PeerClaim::Store,
            Some(node) => PeerClaim::Member(node.0),
        };
        let secure = self.secure.as_ref().map(|secure| secure.lock());
        tls.check_peer(secure.as_ref().map(|it| &*it.tls), claim, |id| {
            removed.contains(&NodeId(id))
        })
        .map_err(|error| Unauthentic { kind: error.kind(), cause: error.to_string() })
    }

    /// Whether the revocation lists of `tls` now name the other side's certificate.
    pub(crate) fn is_revoked(&self, tls: Option<&Tls>) -> bool {
        let Some((tls, secure)) = tls.zip(self.secure.as_ref()) else { return false };
        // A copy, so that the stream is not locked while the lists are read.
        let chain = secure.lock().tls.peer_certificates().map(<[_]>::to_vec);
        chain.is_some_and(|chain| tls.is_revoked(&chain))
    }

    /// Whether received bytes may be waiting to be decrypted.
    pub(crate) fn has_buffered_input(&self) -> bool {
        self.secure.as_ref().is_some_and(|secure| {
            let secure = secure.lock();
            !secure.sealed.is_empty() || secure.inner.is_some()
        })
    }

    /// The underlying socket, for timeouts and shutdown.
    pub(crate) fn socket(&self) -> &Arc<Socket> {
        &self.socket
    }

    /// Encrypts `pieces` for the socket; `None` on a plain connection.
    pub(crate) fn seal<'a>(
        &self,
        pieces: impl Iterator<Item = &'a [u8]>,
    ) -> io::Result<Option<Vec<u8>>> {
        let Some(secure) = &self.secure else { return Ok(None) };
        let mut secure = secure.lock();
        let mut sealed = Vec::new();
        let Secure { tls, inner, .. } = &mut *secure;
        if let Some(inner) = inner {
            inner.write(&pieces.collect::<Vec<_>>().concat(), tls)?;
        } else {
            for piece in pieces {
                tls.writer().write_all(piece)?;
            }
        }
        while secure.tls.wants_write() {
            secure.tls.write_tls(&mut sealed)?;
        }
        Ok(Some(sealed))
    }
}

/// Runs the TLS handshake within `patience` in total, however slowly bytes trickle in.
fn shake(mut socket: &Socket, tls: &mut Connection, patience: Duration) -> io::Result<()> {
    let began = Instant::now();
    socket.set_write_timeout(Some(patience))?;
    loop {
        while tls.wants_write() {
            tls.write_tls(&mut socket)?;
        }
        if !tls.is_handshaking() {
            return Ok(());
        }
        let left = patience.saturating_sub(began.elapsed());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        socket.set_read_timeout(Some(left))?;
        if tls.read_tls(&mut socket)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Err(error) = tls.process_new_packets() {
            // Send the alert if the other side is still there.
            let _ = tls.write_tls(&mut socket);
            return Err(io::Error::other(explained(&error)));
        }
    }
}

impl Read for &PeerStream {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        let Some(secure) = &self.secure else { return (&*self.socket).read(room) };
        let began = Instant::now();
        let mut has_read = false;
        loop {
            let mut held = secure.lock();
            let Secure { tls, sealed, inner } = &mut *held;
            let read = match inner {
                Some(inner) => inner.read(room, tls),
                None => tls.reader().read(room),
            };
            match read {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
            if !sealed.is_empty() {
                let opened = tls.read_tls(&mut sealed.as_slice())?;
                sealed.drain(..opened);
                tls.process_new_packets().map_err(|error| io::Error::other(explained(&error)))?;
                continue;
            }
            drop(held);
            // Trickled bytes do not count as progress until a record is complete.
            if std::mem::replace(&mut has_read, true)
                && self.socket.read_timeout()?.is_some_and(|patience| began.elapsed() >= patience)
            {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let mut records = [0; READ_BYTES];
            let count = (&*self.socket).read(&mut records)?;
            if count == 0 {
                return Ok(0);
            }
            secure.lock().sealed.extend_from_slice(records.get(..count).unwrap_or_default());
        }
    }
}

impl Write for &PeerStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.seal(slices.iter().map(|slice| &**slice))? {
            None => (&*self.socket).write_vectored(slices),
            Some(sealed) => {
                (&*self.socket).write_all(&sealed)?;
                Ok(slices.iter().map(|slice| slice.len()).sum())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
