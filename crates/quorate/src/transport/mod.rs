//! The peer transport: TCP, with or without TLS, or a program's own.

mod packets;
mod sockets;
#[cfg(feature = "tls")]
mod tls;

use std::{sync::Arc, time::Duration};

use quorate_host::Peers;
use quorate_net::Damaged;

pub use self::packets::{PeerInbox, PeerTransport};
#[cfg(feature = "tls")]
pub use self::tls::TlsFiles;
use crate::{Config, process::Process};

/// The timeout of a request for a member's roster.
const PATIENCE: Duration = Duration::from_secs(1);

/// A transport and its life cycle. Once connected, it and the process hold each other, so it must
/// be closed.
pub(crate) trait Link: Peers {
    /// Asks the member at `address` for its roster. It needs no process.
    fn inquire(&self, address: &str, damaged: Option<Damaged>) -> anyhow::Result<Vec<u8>>;

    /// Binds this member's address.
    fn listen(&self, _: &Config) -> anyhow::Result<()> {
        Ok(())
    }

    /// Begins to exchange messages.
    fn connect(&self, process: &Arc<Process>) -> anyhow::Result<()>;

    /// Does its periodic work, at each tick.
    fn tick(&self) {}

    /// Stops all traffic, and releases the process and the address.
    fn close(&self);
}

/// The transport that `config` asks for.
pub(crate) fn open(config: &Config) -> anyhow::Result<Arc<dyn Link>> {
    let Some(transport) = &config.transport else {
        return Ok(Arc::new(sockets::Sockets::new(config)?));
    };
    #[cfg(feature = "tls")]
    anyhow::ensure!(
        config.tls.is_none(),
        "`Config::tls` applies only to TCP: a custom transport must do its own encryption"
    );
    Ok(packets::Packets::start(config, Arc::clone(&transport.0))?)
}
