//! Requests between members outside Raft. One that is lost or reaches an older release times out.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_host::{Inspection, ServiceMessage, Waiter};
use quorate_node::PeerMessage;
use quorate_raft::{EntryId, GroupId, Index, NodeId, Role, Term};

use super::{
    Group, Process, addresses, initial_state, notices, relay, reports, restoring,
    retirement::Purpose, room, vetting,
};
use crate::{
    codec::{Decoder, Encoder},
    replicated::{Records, Standing, StateHash},
};

/// A request about one group.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Question {
    /// Asks the leader for its peers' progress.
    Progress,
    /// Asks the leader to transfer leadership to this replica.
    Transfer(NodeId),
    /// Asks for the hash of the state at this index.
    Hash(u64),
    /// Asks for the replica's [`Standing`].
    Standing,
    /// Says that the program has chosen this replica as the leader, up to this term.
    Chosen(u64),
    /// Asks for the member's [progress](restoring::Progress) in the recovery with this number.
    Recovery(u64),
    /// The same for a removal, which is not recorded yet.
    Removal(u64),
    /// Asks for the version of the replica's state machine.
    Version,
}

impl Question {
    fn encode(self, group: GroupId) -> Bytes {
        let (kind, argument) = match self {
            Self::Progress => (0, 0),
            Self::Transfer(to) => (1, to.0),
            Self::Hash(index) => (2, index),
            Self::Standing => (3, 0),
            Self::Chosen(term) => (4, term),
            Self::Recovery(call) => (5, call),
            Self::Removal(call) => (6, call),
            Self::Version => (12, 0),
        };
        Encoder::collect(|to| to.u8(kind).u64(group.0).u64(argument)).into()
    }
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
    /// Asks a node, which may be this one. `None` if it gives no reply within an election timeout,
    /// or a second if the reply waits for its tick.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        node: NodeId,
        group: GroupId,
        question: Question,
    ) -> Option<Bytes> {
        let body = question.encode(group);
        let id = self.calls.next.fetch_add(1, Relaxed);
        self.calls.replies.lock().insert((node, id), None);
        let asked = Asked(&self.calls, (node, id));
        if !self.send(node, PeerMessage::ServiceRequest { id, body }) {
            return None;
        }
        let reply = || self.calls.replies.lock().get_mut(&asked.1)?.take();
        let waits = matches!(question, Question::Recovery(_) | Question::Removal(_));
        let least = Duration::from_secs(waits.into());
        self.until(self.config.election_timeout.max(least), reply).await.ok()
    }

    /// Keeps the replica of `group` on `node` from handing over for balance, once it leads.
    pub(crate) fn choose_leader(self: &Arc<Self>, group: &Group, node: NodeId) {
        let term = group.replica.status.leadership().term.next();
        self.tell(node, group.replica.group, Question::Chosen(term.0));
    }

    /// Sends a request whose reply no call waits for.
    pub(super) fn tell(self: &Arc<Self>, node: NodeId, group: GroupId, question: Question) {
        self.send(node, PeerMessage::ServiceRequest { id: 0, body: question.encode(group) });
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
        let Some(message) = self.old_copy.screen(&**self, from, message) else { return };
        match self.deliver(from, message) {
            None => {}
            Some(ServiceMessage::Request { body, .. }) if body.first() == Some(&reports::KIND) => {
                self.take_report(from, &body);
            }
            Some(ServiceMessage::Request { body, .. }) if body.first() == Some(&notices::KIND) => {
                self.take_notice(from, &body);
            }
            Some(ServiceMessage::Request { body, .. })
                if body.first() == Some(&addresses::KIND) =>
            {
                self.take_address(from, &body);
            }
            Some(ServiceMessage::Request { body, .. }) if body.first() == Some(&room::KIND) => {
                self.take_room(from, &body);
            }
            Some(ServiceMessage::Request { body, .. }) if body.first() == Some(&relay::REQUEST) => {
                self.read_records_for(from, &body);
            }
            Some(ServiceMessage::Request { body, .. }) if body.first() == Some(&relay::RECORDS) => {
                self.take_records(&body);
            }
            Some(ServiceMessage::Request { body, .. })
                if body.first() == Some(&initial_state::QUESTION) =>
            {
                self.take_initial_question(from, &body);
            }
            Some(ServiceMessage::Request { body, .. })
                if body.first() == Some(&initial_state::ANSWER) =>
            {
                self.take_initial_answer(from, &body);
            }
            Some(ServiceMessage::Request { id, body })
                if body.first() == Some(&vetting::QUESTION) =>
            {
                self.take_vetting_question(from, id, body);
            }
            Some(ServiceMessage::Request { id, body })
                if body.first() == Some(&vetting::VERDICT) =>
            {
                self.take_verdict(from, id, &body);
            }
            Some(ServiceMessage::Request { body, .. }) if *body == [vetting::CONNECTED] => {
                self.forget_verdicts(from);
            }
            Some(ServiceMessage::Request { id, body }) => {
                let this = Arc::downgrade(self);
                self.serve(from, &body, move |body| {
                    if let Some(this) = this.upgrade() {
                        this.send(from, PeerMessage::ServiceReply { id, body: body.into() });
                    }
                });
            }
            Some(ServiceMessage::Reply { id, body }) => {
                self.probes.lock().note_reply(from);
                let mut replies = self.calls.replies.lock();
                let Some(reply) = replies.get_mut(&(from, id)) else { return };
                *reply = Some(body);
                drop(replies);
                self.news.signal.fire();
            }
        }
    }

    /// Serves a request. An empty reply means that it cannot be answered here.
    fn serve(
        self: &Arc<Self>,
        sender: NodeId,
        body: &[u8],
        reply: impl FnOnce(Vec<u8>) + Send + 'static,
    ) {
        let question =
            Decoder::whole(body, |from| Some((from.u8()?, GroupId(from.u64()?), from.u64()?)));
        if let Some((kind @ (5 | 6), id @ GroupId(1..), call)) = question {
            let purpose = if kind == 5 { Purpose::Recovery(call) } else { Purpose::Removal(call) };
            let since = self.host.clock.now();
            let asked = restoring::Asked { purpose, since, reply: Box::new(reply) };
            return self.take_question(sender, id, asked);
        }
        let question =
            question.and_then(|(kind, id, number)| Some((kind, self.group(id)?, number)));
        match question {
            Some((0, group, _)) => {
                let seen = move |seen: Result<Inspection, _>| {
                    reply(seen.map_or_default(|seen| encode_progress(&seen)));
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
            Some((3, group, _)) => self.tell_standing(group, reply),
            Some((4, group, term)) => group.chosen.store(term, SeqCst),
            Some((12, group, _)) => {
                let encode = |version: u32| Encoder::collect(|to| to.u64(version.into()));
                reply(group.versions.declared().map_or_default(encode));
            }
            _ => reply(Vec::new()),
        }
    }

    /// Gives no reply if the replica cannot be inspected: an empty one would deny that it exists.
    fn tell_standing(
        self: &Arc<Self>,
        group: Arc<Group>,
        reply: impl FnOnce(Vec<u8>) + Send + 'static,
    ) {
        let this = Arc::downgrade(self);
        let replica = Arc::clone(&group.replica);
        let inspected = move |seen: Result<Inspection, _>| {
            let Some((this, seen)) = this.upgrade().zip(seen.ok()) else { return };
            let found = this.standing_in(&this.records_or_seed(), &group, group.standing(&seen));
            reply(Encoder::collect(|to| found.into_iter().fold(to, |to, it| it.encode(to))));
        };
        replica.inspect(Waiter::Call(Box::new(inspected)));
    }

    /// What a recovery is to make of the standing that was `seen` of `group`. `None` if the replica
    /// does not count.
    pub(super) fn standing_in(
        &self,
        records: &Records,
        group: &Group,
        seen: Standing,
    ) -> Option<Standing> {
        let id = group.replica.group.0;
        let is_lost = records.is_lost(id);
        if is_lost && records.epoch(id) == 0 {
            let index = Index(group.forced_after.load(SeqCst).min(group.log_end.load(SeqCst)));
            return Some(Standing { leads: false, last: EntryId { term: Term(0), index } });
        }
        // During a restore the old replicas count, and not the copy of the backup.
        (is_lost == self.is_superseded(records, group)).then_some(seen)
    }
}

impl Group {
    pub(super) fn standing(&self, seen: &Inspection) -> Standing {
        let last = self.store.entry_past_base(seen.last);
        Standing { leads: self.is_open() && seen.role == Role::Leader, last }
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
