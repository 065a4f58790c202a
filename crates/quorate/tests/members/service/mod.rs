//! The calls that a service needs beside commands and reads.

mod leading;
mod monitoring;
mod sessions;
mod stopping;
mod waiting;

use std::collections::BTreeSet;

use quorate::{Error, PeerInbox, PeerTransport};
use tokio::time::timeout;

use super::{cluster::*, transports::Channels, *};

/// Channels that drop what muted members send.
#[derive(Clone, Debug, Default)]
struct Network {
    channels: Channels,
    muted: Arc<Mutex<BTreeSet<u64>>>,
}

#[derive(Debug)]
struct Port(Network, u64);

impl PeerTransport for Port {
    fn start(&self, address: &str, inbox: PeerInbox) -> Result<(), BoxError> {
        self.0.channels.start(address, inbox)
    }

    fn send(&self, to: &str, packet: Vec<u8>) -> bool {
        self.0.muted.lock().unwrap().contains(&self.1) || self.0.channels.send(to, packet)
    }

    fn stop(&self, address: &str) {
        self.0.channels.stop(address);
    }
}

impl Network {
    fn config(&self, cluster: &Cluster, id: u64) -> Config {
        cluster.config(id).transport(Port(self.clone(), id))
    }

    fn mute(&self, ids: &[u64]) {
        *self.muted.lock().unwrap() = ids.iter().copied().collect();
    }
}

/// Makes `member` the leader.
async fn lead<M: Machine>(member: &Replica<M>) {
    until(async || member.try_transfer_leader(member.id()).await.is_ok()).await;
}

/// Polls `future` once, and asserts that it has to wait.
fn begin<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    future
}

/// Holds up `apply` while it is closed.
#[derive(Clone, Default)]
struct Gate(Arc<(Mutex<bool>, std::sync::Condvar)>);

impl Gate {
    fn set_closed(&self, is_closed: bool) {
        *self.0.0.lock().unwrap() = is_closed;
        self.0.1.notify_all();
    }

    fn pass(&self) {
        let is_closed = self.0.0.lock().unwrap();
        drop(self.0.1.wait_timeout_while(is_closed, PATIENCE, |is_closed| *is_closed));
    }
}

/// Counts its commands, behind a gate.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Gated(u64, #[serde(skip)] Gate);

impl Machine for Gated {
    type Command = ();
    type Answer = u64;
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<()>) -> Result<Vec<u64>, BoxError> {
        self.1.pass();
        Ok(batch.map(|_, ()| {
            self.0 += 1;
            self.0
        }))
    }
}

/// Starts a member that takes no snapshots, which would lack the gate.
fn gated(config: Config, gate: &Gate) -> Replica<Gated> {
    config.snapshot_count(100_000).launch(Gated(0, gate.clone())).unwrap()
}
