//! A store's questions to a peer port, outside the standing connections between peers.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use quorate_assembly::Ports;
use quorate_net::ask_member;
use quorate_tasks::{BoxFuture, Runtime};
use quorate_tls::Tls;

/// Reaches the peer ports of other processes.
pub trait StoreDialer: Send + Sync {
    /// Sends a question about stores to a peer port, and returns the answer. `timeout` bounds each
    /// step of that.
    fn ask_store(
        &self,
        address: &str,
        question: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'static, anyhow::Result<Vec<u8>>>;
}

/// A simulator's dialler, or else one with sockets.
pub(crate) fn of(ports: &Ports, peer_tls: Option<Arc<Tls>>) -> Arc<dyn StoreDialer> {
    let sockets = || Arc::new(SocketDialer { runtime: ports.runtime.clone(), peer_tls }) as _;
    ports.dialers.get().cloned().unwrap_or_else(sockets)
}

struct SocketDialer {
    runtime: Runtime,
    peer_tls: Option<Arc<Tls>>,
}

impl StoreDialer for SocketDialer {
    fn ask_store(
        &self,
        address: &str,
        question: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'static, anyhow::Result<Vec<u8>>> {
        let address = address.to_owned();
        let tls = self.peer_tls.clone();
        let ask = move || ask_member(&address, &question, tls.as_deref(), timeout);
        let answer = self.runtime.spawn_blocking("store-question", ask);
        Box::pin(async { Ok(answer?.await.context("the question has panicked")??) })
    }
}
