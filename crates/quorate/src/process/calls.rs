//! Requests between members outside Raft. One that is lost or reaches an older release times out.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_host::{Inspection, ServiceMessage, Waiter};
use quorate_node::PeerMessage;
use quorate_raft::{GroupId, NodeId};

use super::{Process, old_copy, reports};
use crate::{
    codec::{Decoder, Encoder},
    replicated::StateHash,
};

/// A request about one group.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Question {
    /// Asks the leader for its peers' progress.
    Progress,
    /// Asks the leader to transfer leadership to this node.
    Transfer(NodeId),
    /// Asks for the hash of the state at this index.
    Hash(u64),
}

/// This member's requests that wait for replies.
#[derive(Debug)]
pub(super) struct Calls {
    next: AtomicU64,
    replies: Mutex<BTreeMap<(NodeId, u64), Option<Bytes>>>,
}

impl Calls {
    /// `first` is random, so that a reply to an earlier run matches nothing.
    pub(super) fn new(first: u64) -> Self {
        Self { next: AtomicU64::new(first), replies: Mutex::default() }
    }
}

/// A guard that forgets a request when its caller stops waiting.
struct Asked<'a>(&'a Calls, (NodeId, u64));

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        self.0.replies.lock().remove(&self.1);
    }
}

/// Each peer's lag in entries and whether it is active, as the leader replies.
pub(crate) fn decode_progress(reply: &[u8]) -> Option<BTreeMap<NodeId, (u64, bool)>> {
    Decoder::whole(reply, |from| {
        from.list(|from| Some((from.node()?, (from.u64()?, from.flag()?))))
    })
}

/// The hash, and the applied index of the member that replies.
pub(crate) fn decode_hash(reply: &[u8]) -> Option<(StateHash, u64)> {
    Decoder::whole(reply, |from| {
        let hash = match from.u8()? {
            0 => StateHash::Missing,
            1 => StateHash::Running,
            _ => StateHash::Done(from.u64()?),
        };
        Some((hash, from.u64()?))
    })
}

impl Process {
    /// Asks a node, which may be this one. `None` if it gives no reply within an election timeout.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        node: NodeId,
        group: GroupId,
        question: Question,
    ) -> Option<Bytes> {
        let (kind, argument) = match question {
            Question::Progress => (0, 0),
            Question::Transfer(to) => (1, to.0),
            Question::Hash(index) => (2, index),
        };
        let body = Encoder::collect(|to| to.u8(kind).u64(group.0).u64(argument)).into();
        let id = self.calls.next.fetch_add(1, Relaxed);
        self.calls.replies.lock().insert((node, id), None);
        let asked = Asked(&self.calls, (node, id));
        if !self.send(node, PeerMessage::ServiceRequest { id, body }) {
            return None;
        }
        let reply = || self.calls.replies.lock().get_mut(&asked.1)?.take();
        self.until(self.config.election_timeout, reply).await.ok()
    }

    fn send(self: &Arc<Self>, to: NodeId, message: PeerMessage) -> bool {
        if to != self.host.identity.me {
            return self.host.send(to, message);
        }
        self.take_message(to, message);
        true
    }

    /// Handles a peer's message. It blocks only to store a peer's new directory or start.
    pub(crate) fn take_message(self: &Arc<Self>, from: NodeId, message: PeerMessage) {
        if message.group().is_some_and(|it| it.0 != 0 && self.muted.load().contains(&it)) {
            return;
        }
        let Some(message) = self.screen(from, message) else { return };
        match self.host.take_peer_message(from, message) {
            None => {}
            Some(ServiceMessage::Request { body, .. }) if body.first() == Some(&reports::KIND) => {
                self.take_report(from, &body);
            }
            Some(ServiceMessage::Request { body, .. }) if body.first() == Some(&old_copy::KIND) => {
                self.take_statement(from, &body);
            }
            Some(ServiceMessage::Request { id, body }) => {
                let this = Arc::downgrade(self);
                self.serve(&body, move |body| {
                    if let Some(this) = this.upgrade() {
                        this.send(from, PeerMessage::ServiceReply { id, body: body.into() });
                    }
                });
            }
            Some(ServiceMessage::Reply { id, body }) => {
                self.calls.replies.lock().entry((from, id)).and_modify(|reply| *reply = Some(body));
                self.news.signal.fire();
            }
        }
    }

    /// Serves a request. An empty reply means that it cannot be answered here.
    fn serve(&self, body: &[u8], reply: impl FnOnce(Vec<u8>) + Send + 'static) {
        let question = Decoder::whole(body, |from| {
            Some((from.u8()?, self.group(GroupId(from.u64()?))?, from.u64()?))
        });
        match question {
            Some((0, group, _)) => {
                let seen = move |seen: Result<Inspection, _>| {
                    reply(seen.map(|seen| encode_progress(&seen)).unwrap_or_default());
                };
                group.replica.inspect(Waiter::Call(Box::new(seen)));
            }
            Some((1, group, to)) => {
                group.replica.transfer_leader(NodeId(to));
                reply(Vec::new());
            }
            Some((2, group, index)) if group.is_open() => {
                // Read first: a hash begins before its index is published.
                let applied = group.replica.status.applied();
                reply(Encoder::collect(|to| {
                    match group.hashes.get(index) {
                        StateHash::Missing => to.u8(0),
                        StateHash::Running => to.u8(1),
                        StateHash::Done(hash) => to.u8(2).u64(hash),
                    }
                    .u64(applied)
                }));
            }
            _ => reply(Vec::new()),
        }
    }
}

fn encode_progress(seen: &Inspection) -> Vec<u8> {
    Encoder::collect(|to| {
        to.list(&seen.peers, |to, peer| {
            let lag = seen.commit.0.saturating_sub(peer.match_index.0);
            to.u64(peer.node.0).u64(lag).flag(peer.recent_active)
        })
    })
}
