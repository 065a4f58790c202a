//! A serving thread: its connections, and how they end.

use std::{io, pin::pin, sync::Arc};

use tokio::{
    net::{TcpStream, UnixStream},
    sync::{mpsc, watch},
    task::JoinSet,
};

use super::{
    ListenConfig,
    connection::Server,
    listen::{Accepted, AcceptedStream, Security},
    slots::ConnectionSlot,
    tls::{ClientSocket, Handshaker},
};
use crate::{ClientInfo, ClientTransport, ListenerRole, spread::PoolGuard};

/// The connections of one thread.
pub(super) struct Worker {
    server: Arc<Server>,
    handshaker: Arc<Handshaker>,
    arrivals: mpsc::Receiver<Accepted>,
    stop: watch::Receiver<bool>,
    connections: JoinSet<()>,
}

impl Worker {
    /// A worker that serves what arrives until `stop`.
    pub(super) fn new(
        server: Server,
        config: &ListenConfig,
        arrivals: mpsc::Receiver<Accepted>,
        stop: watch::Receiver<bool>,
    ) -> Self {
        let ClientTransport { limits, metrics, .. } = &*server.transport;
        let handshaker =
            Arc::new(Handshaker::new(config.tls.clone(), metrics.clone(), limits.handshake_wait));
        let server = Arc::new(server);
        Self { server, handshaker, arrivals, stop, connections: JoinSet::new() }
    }

    /// Serves until no more connections arrive, then lets open calls end for a while. With a `guard`
    /// it goes on until the other threads have done the same.
    pub(super) async fn run(mut self, guard: Option<PoolGuard>) {
        loop {
            tokio::select! {
                arrival = self.arrivals.recv() => match arrival {
                    Some(arrival) => self.take(arrival),
                    None => break,
                },
                Some(ended) = self.connections.join_next() => if ended.is_err() {
                    tracing::error!("serving a connection panicked");
                },
            }
        }
        let ended = async { while self.connections.join_next().await.is_some() {} };
        if !self.server.unanswered.drain(self.server.drain, ended).await {
            tracing::debug!(
                connections = self.connections.len(),
                "closing connections with open calls"
            );
        }
        if let Some(guard) = guard {
            self.connections.shutdown().await;
            guard.end().await;
        }
    }

    fn take(&mut self, arrival: Accepted) {
        let server = Arc::clone(&self.server);
        let stop = self.stop.clone();
        let handshaker = Arc::clone(&self.handshaker);
        self.connections.spawn(async move {
            let Accepted { role, security, stream, slot } = arrival;
            tokio::select! {
                // An evicted connection has one more turn, in which it can give the reason. It does
                // not linger, since the next connection needs its descriptor.
                biased;
                served = serve(&server, &handshaker, role, security, stream, &slot, stop) => {
                    if let Err(error) = served {
                        tracing::debug!(%error, "a connection ended before it was served");
                    }
                }
                () = slot.evicted() => {}
            }
        });
    }
}

/// Serves a connection, under TLS if its address says so.
async fn serve(
    server: &Server,
    handshaker: &Handshaker,
    role: ListenerRole,
    security: Security,
    stream: AcceptedStream,
    slot: &ConnectionSlot,
    stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let (socket, remote): (Box<dyn ClientSocket>, _) = match stream {
        AcceptedStream::Tcp(stream, remote) => {
            let stream = TcpStream::from_std(stream)?;
            if !handshaker.speaks_tls(&stream, security).await? {
                server.serve(stream, ClientInfo::plain(role, Some(remote)), Some(slot), stop).await;
                return Ok(());
            }
            (Box::new(stream), Some(remote))
        }
        AcceptedStream::Unix(stream) => (Box::new(UnixStream::from_std(stream)?), None),
    };
    let (socket, info, chain) = if security == Security::Plain {
        (socket, ClientInfo::plain(role, remote), Vec::new())
    } else {
        handshaker.accept(socket, remote, role).await?
    };
    let common_name = info.common_name.clone();
    let served = pin!(server.serve(socket, info, Some(slot), stop));
    tokio::select! {
        // First, so that a busy client cannot use up the task's turn before the check.
        biased;
        () = handshaker.revoked(&chain) => {
            let remote = remote.map(tracing::field::display);
            let common_name = common_name.as_deref();
            tracing::warn!(remote, common_name, "closed a connection whose certificate is revoked");
        }
        () = served => {}
    }
    Ok(())
}
