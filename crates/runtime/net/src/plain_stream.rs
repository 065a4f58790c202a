//! A connection between members, in a build without the feature `tls`. It stands in for `stream`.

#![allow(clippy::unnecessary_wraps, clippy::unused_self, reason = "the signatures of `stream`")]

use std::{
    collections::BTreeSet,
    io::{self, IoSlice, Read, Write},
    sync::Arc,
    time::Duration,
};

use quorate_raft::NodeId;
use socket2::Socket;

use crate::refusals::Unauthentic;

/// The TLS settings of a build without TLS; uninhabited.
#[derive(Debug)]
pub enum NoTls {}

pub use self::NoTls as Tls;

/// A connection. Clones share the socket.
#[derive(Clone, Debug)]
pub(crate) struct PeerStream(Arc<Socket>);

impl PeerStream {
    pub(crate) fn dial(socket: Socket, _: &str, _: Option<&Tls>, _: Duration) -> io::Result<Self> {
        Ok(Self(Arc::new(socket)))
    }

    pub(crate) fn accept(socket: Arc<Socket>, _: Option<&Tls>, _: Duration) -> io::Result<Self> {
        Ok(Self(socket))
    }

    pub(crate) fn key_exchange(&self) -> Option<&'static str> {
        None
    }

    pub(crate) fn certificate(&self) -> Option<&'static str> {
        None
    }

    pub(crate) fn authenticate(
        &self,
        _: Option<&Tls>,
        _: Option<NodeId>,
        _: &BTreeSet<NodeId>,
    ) -> Result<(), Unauthentic> {
        Ok(())
    }

    pub(crate) fn is_revoked(&self, _: Option<&Tls>) -> bool {
        false
    }

    pub(crate) fn has_buffered_input(&self) -> bool {
        false
    }

    pub(crate) fn socket(&self) -> &Arc<Socket> {
        &self.0
    }

    /// Always `None`: bytes go to the socket as they are.
    pub(crate) fn seal<'a>(
        &self,
        _: impl Iterator<Item = &'a [u8]>,
    ) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }
}

impl Read for &PeerStream {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        (&*self.0).read(room)
    }
}

impl Write for &PeerStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self.0).write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        (&*self.0).write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
