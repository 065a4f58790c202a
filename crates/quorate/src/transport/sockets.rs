//! TCP connections to the other members.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use parking_lot::{Mutex, RwLock};
use quorate_host::{InlineWork, Peers};
use quorate_net::{Damaged, Lane, Limits, PeerEvent, PeerListener, Tls, Transport};
use quorate_node::PeerMessage;
use quorate_raft::{GroupId, NodeId};

use super::{Link, PATIENCE};
use crate::{Config, process::Process, threads::as_own};

/// Makes the transport refuse to dial an address in the clear.
const TLS_SCHEME: &str = "https://";

#[derive(Debug)]
pub(super) struct Sockets {
    tls: Option<Arc<Tls>>,
    listeners: Mutex<Vec<PeerListener>>,
    transport: RwLock<Option<Transport>>,
}

impl Sockets {
    #[cfg_attr(
        not(feature = "tls"),
        allow(clippy::unnecessary_wraps, unused_variables, reason = "for TLS")
    )]
    pub(super) fn new(config: &Config) -> anyhow::Result<Self> {
        #[cfg(feature = "tls")]
        let tls = config.tls.as_ref().map(crate::TlsFiles::open).transpose()?;
        #[cfg(not(feature = "tls"))]
        let tls = None;
        Ok(Self { tls, listeners: Mutex::default(), transport: RwLock::default() })
    }

    fn url(&self, address: &str) -> String {
        [if self.tls.is_some() { TLS_SCHEME } else { "" }, address].concat()
    }
}

impl Peers for Sockets {
    fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        self.transport.read().as_ref().is_some_and(|transport| transport.send(to, message).is_ok())
    }

    fn send_all(&self, messages: &mut Vec<(NodeId, PeerMessage)>) -> Vec<(GroupId, NodeId)> {
        self.transport.read().as_ref().map_or_default(|it| it.send_all(messages))
    }

    fn meet(&self, members: &BTreeMap<NodeId, String>, removed: &BTreeSet<NodeId>) -> bool {
        let Some(transport) = &*self.transport.read() else { return false };
        transport.part_from(removed);
        let urls = members.iter().map(|(node, address)| (*node, self.url(address))).collect();
        if let Err(error) = transport.meet(&urls) {
            tracing::error!(%error, "cannot set up connections to some members");
        }
        true
    }

    fn is_in_transit(&self, to: NodeId, age: Duration) -> bool {
        self.transport.read().as_ref().is_some_and(|transport| transport.is_in_transit(to, age))
    }

    fn is_receiving(&self, from: NodeId) -> bool {
        self.transport.read().as_ref().is_some_and(|transport| transport.is_receiving(from))
    }

    fn relieve_readers(&self, patience: Duration) {
        if let Some(transport) = &*self.transport.read() {
            transport.relieve_readers(patience);
        }
    }
}

impl Link for Sockets {
    fn inquire(&self, address: &str, damaged: Option<Damaged>) -> anyhow::Result<Vec<u8>> {
        Ok(quorate_net::inquire(&self.url(address), damaged, self.tls.as_deref(), PATIENCE)?)
    }

    fn listen(&self, config: &Config) -> anyhow::Result<()> {
        if let Some(address) = config.listen() {
            let listener = PeerListener::bind_tcp(address);
            let listener = listener.with_context(|| format!("listen for peers on {address}"))?;
            self.listeners.lock().push(listener);
        }
        Ok(())
    }

    fn connect(&self, process: &Arc<Process>) -> anyhow::Result<()> {
        let host = &process.host;
        let live = process.known().into_iter().filter(crate::replicated::Record::is_live);
        let dialled = |record| self.url(&process.address_to_dial(record));
        let live: Vec<_> = live.collect();
        let config = quorate_net::Config {
            me: host.identity.me,
            cluster_id: host.identity.cluster_id,
            peer_info: host.peer_info(),
            address: String::new(),
            listen: Vec::new(),
            peers: live.iter().map(|record| (record.node, dialled(record))).collect(),
            tls: self.tls.clone(),
            limits: limits(),
        };
        let [door, inbox, roster, rounds, watcher] = [(); 5].map(|()| Arc::clone(process));
        let admits = move |peer, peer_info| door.host.admits(peer, peer_info);
        let take = move |from, event| take_in(&inbox, from, event);
        let listeners = std::mem::take(&mut *self.listeners.lock());
        // Messages that the first connections cause wait for the transport, and are not lost.
        let mut slot = self.transport.write();
        let transport = slot.insert(Transport::start_on(listeners, config, admits, take)?);
        transport.serve_member_list(move |damaged| roster.roster(damaged));
        transport.watch_refusals(move |hello| watcher.note_refused(hello.from, &hello.address));
        let guard = process.guard().clone();
        let accused = Arc::clone(process);
        transport.exchange_evidence(
            move |peer| guard.evidence_for(peer),
            move |caller, evidence, _| as_own(|| accused.take_evidence(caller, evidence)),
        );
        transport.deliver_within(move |deliver| {
            as_own(|| {
                let _span = rounds.span.enter();
                let mut lent = None;
                let waker = rounds.host.without_wake(|| lent = deliver());
                // No apply loop is shared: a state machine runs only on its own thread.
                if lent == Some(Lane::Bulk) {
                    waker.run_inline_with(InlineWork::WriteAndApply);
                } else {
                    waker.run_inline();
                }
            });
        });
        Ok(())
    }

    fn close(&self) {
        self.listeners.lock().clear();
        let transport = self.transport.write().take();
        // Its threads may be about to send, so they are joined without the lock.
        drop(transport);
    }
}

/// Compression pays only on a slow link, and never without the optimiser: it goes byte by byte.
fn limits() -> Limits {
    let usual = Limits::default();
    Limits {
        compressed_bytes_min: if cfg!(debug_assertions) {
            usize::MAX
        } else {
            usual.compressed_bytes_min
        },
        compressed_round_trip_min: Duration::from_millis(10),
        ..usual
    }
}

fn take_in(process: &Arc<Process>, from: NodeId, event: PeerEvent) {
    let host = &process.host;
    match event {
        PeerEvent::Message(message) => as_own(|| process.take_message(from, message)),
        PeerEvent::Connected(_) => process.peer_connected(from),
        PeerEvent::Disconnected(_) => {
            process.set_reached(from, false);
            host.peer_disconnected(from);
        }
        PeerEvent::Gone => host.peer_gone(from),
        PeerEvent::KnowsOtherDirectory => process.refused_by(from),
        PeerEvent::Removed => host.is_removed(from),
        PeerEvent::FoundAt(url) => {
            process.found_at(from, url.trim_start_matches(TLS_SCHEME).into());
        }
        // The library has no stores.
        PeerEvent::Store(_) => {}
    }
}
