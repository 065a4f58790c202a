//! The reports in which members tell one another of their peers' directories and their open groups.
//!
//! A directory is stored like one from a handshake, so a wiped member is also refused by members
//! that never met it. Unlike a log entry, that holds before any replay, and an older release can
//! ignore it. The groups are advice for leaders: they never decide a vote, a commit or a deletion.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::SeqCst,
};

use bytes::Bytes;
use quorate_host::{Waiter, nanoseconds};
use quorate_node::{DirectoryId, PeerInfo, PeerMessage};
use quorate_raft::{GroupId, Membership, Mono, NodeId};

use super::{Group, Process, leader::Pause, vetting};
use crate::codec::{Decoder, Encoder};

/// The kind of the service request that carries a report. It has no reply.
pub(super) const KIND: u8 = 16;
/// An unchanged report is sent again after this time, and counts for three times as long.
pub(super) const INTERVAL_NS: u64 = 2_000_000_000;
/// A changed report waits this long for each group, so that its traffic does not grow with them.
const GAP_PER_GROUP_NS: u64 = 250_000;

/// An open group, as one member has applied it.
#[derive(Clone, Debug)]
pub(super) struct GroupView {
    pub(super) leads: bool,
    pub(super) membership: Membership,
}

impl GroupView {
    fn of(group: &Group) -> Self {
        Self { leads: group.replica.status.leads().is_some(), membership: group.replica.members() }
    }
}

/// The last report that was sent, and the last of each peer.
#[derive(Debug, Default)]
pub(super) struct Reports {
    sent: (Mono, Bytes),
    /// The number of peers in that report.
    peers: usize,
    received: BTreeMap<NodeId, (Mono, BTreeMap<GroupId, GroupView>)>,
    /// When each peer last reported, until it counts as down.
    heard_at: BTreeMap<NodeId, Mono>,
    /// The first and the last tick since this member's start, or since a pause.
    awake: Option<(Mono, Mono)>,
}

impl Process {
    fn report(&self) -> Bytes {
        // A quiet leader wakes for a replica that appears here, and a fenced one would not hear it.
        let is_confirmed = self.router.fence.is_confirmed();
        let further = self.groups().into_iter().skip(1);
        let open: Vec<_> = further.filter(|it| it.is_open() && is_confirmed).collect();
        let report = Encoder::collect(|to| {
            to.u8(KIND).list(self.host.admitted_peers(), |to, (node, info)| {
                to.u64(node.0).u64(info.directory.0).u8(info.command_version)
            });
            to.list(open, |to, group| {
                let GroupView { leads, membership } = GroupView::of(&group);
                to.u64(group.replica.group.0).flag(leads).bytes(membership.to_bytes())
            })
        });
        report.into()
    }

    /// Greets a peer with a report, and has the others told of that peer.
    pub(crate) fn peer_connected(&self, peer: NodeId) {
        self.set_reached(peer, true);
        self.send_notice(peer);
        self.old_copy.greet(peer);
        self.host.send(peer, PeerMessage::ServiceRequest { id: 0, body: self.report() });
        // The transport may not tell the peer of a quick restart.
        let body = Bytes::from_static(&[vetting::CONNECTED]);
        self.host.send(peer, PeerMessage::ServiceRequest { id: 0, body });
        self.forget_verdicts(peer);
        self.host.peer_connected(peer);
        self.news.wake_ticker();
    }

    /// Sends a report to all peers if it has changed or is due, and forgets stale ones.
    pub(super) fn exchange_reports(&self) {
        let now = self.host.clock.now();
        let peers = self.host.admitted_peers();
        let gap_ns = (self.group_count() as u64 - 1) * GAP_PER_GROUP_NS;
        let mut reports = self.reports.lock();
        reports.received.retain(|_, (at, _)| now.since(*at) < 3 * INTERVAL_NS);
        reports.heard_at.retain(|_, at| now.since(*at) < self.down_after_ns());
        let awake = reports.awake.filter(|(_, last)| now.since(*last) < INTERVAL_NS);
        reports.awake = Some((awake.map_or(now, |(first, _)| first), now));
        let age_ns = now.since(reports.sent.0);
        let is_due = age_ns >= INTERVAL_NS || reports.peers != peers.len();
        if !is_due && age_ns < gap_ns {
            return;
        }
        if !self.news.is_unreported.swap(false, SeqCst) && !is_due {
            return;
        }
        let body = self.report();
        if !is_due && reports.sent.1 == body {
            return;
        }
        (reports.sent, reports.peers) = ((now, body.clone()), peers.len());
        drop(reports);
        for (peer, _) in peers {
            self.host.send(peer, PeerMessage::ServiceRequest { id: 0, body: body.clone() });
        }
    }

    /// Takes a peer's report. Like a handshake, it waits for the disk once for each new node.
    pub(super) fn take_report(&self, sender: NodeId, body: &[u8]) {
        let report = Decoder::whole(body, |from| {
            from.u8()?;
            let peers: Vec<_> = from.list(|from| {
                let node = from.node()?;
                let directory = DirectoryId(from.u64()?);
                Some((node, PeerInfo { directory, command_version: from.u8()? }))
            })?;
            let groups: BTreeMap<_, _> = from.list(|from| {
                let id = GroupId(from.u64()?);
                let leads = from.flag()?;
                Some((id, GroupView { leads, membership: Membership::from_bytes(from.bytes()?)? }))
            })?;
            Some((peers, groups))
        });
        let Some((peers, groups)) = report else { return };
        self.heard_from(sender);
        for (node, info) in peers {
            let is_live = || self.known().iter().any(|it| it.node == node && it.is_live());
            if !self.host.knows_any_directory(node) && is_live() {
                self.host.admits(node, info);
            }
        }
        let mut reports = self.reports.lock();
        let before = reports.received.remove(&sender).unwrap_or_default().1;
        let opened: Vec<_> = groups.keys().filter(|id| !before.contains_key(id)).copied().collect();
        reports.heard_at.insert(sender, self.host.clock.now());
        reports.received.insert(sender, (self.host.clock.now(), groups));
        drop(reports);
        for group in opened.into_iter().filter_map(|id| self.group(id)) {
            if group.replica.status.leads().is_some() && group.is_open() {
                // A quiet leader has left the new replica behind, and any request wakes it.
                group.replica.read(Waiter::Call(Box::new(drop)));
                *group.pause.lock() = Pause::default();
            }
        }
    }

    /// Whether `node` has sent no report of late.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        !self.reports.lock().received.contains_key(&node)
    }

    /// The silence after which a member that is paused or cut off has fenced its replicas, unless
    /// they have a majority. It may have gone on for an interval after its last report, and needs
    /// two election timeouts to miss its leaders.
    pub(crate) fn down_after_ns(&self) -> u64 {
        let elections = nanoseconds(self.config.election_timeout.saturating_mul(2));
        self.doubt_ns().saturating_add(INTERVAL_NS).saturating_add(elections)
    }

    /// Whether this member has listened for long enough, and has heard nothing of `node`.
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        let reports = self.reports.lock();
        let listened_ns = reports.awake.map_or(0, |(first, last)| last.since(first));
        node != self.host.identity.me
            && listened_ns >= self.down_after_ns()
            && !reports.heard_at.contains_key(&node)
    }

    /// The nodes that have reported within the time after which they would count as down.
    pub(super) fn heard(&self) -> BTreeSet<NodeId> {
        self.reports.lock().heard_at.keys().copied().collect()
    }

    /// Whether `node` has `group` open. A node of an older release does not report, and may have.
    pub(super) fn may_have_open(&self, node: NodeId, group: GroupId) -> bool {
        self.reports.lock().received.get(&node).is_none_or(|(_, open)| open.contains_key(&group))
    }

    /// The running nodes whose replica of `group` is open, and has joined it.
    pub(crate) fn holders(&self, group: GroupId) -> Vec<NodeId> {
        let views = self.views(group).into_iter();
        views.filter(|(node, it)| it.membership.contains(*node)).map(|(node, _)| node).collect()
    }

    /// The views of the running members that have `group` open, including this one, by nodes.
    pub(super) fn views(&self, group: GroupId) -> Vec<(NodeId, GroupView)> {
        let records = self.records().unwrap_or_default();
        let by_nodes = |(node, GroupView { leads, membership })| {
            let membership = records.nodes_in(group.0, membership);
            // A leader that is not in its own membership is leaving, or of an earlier run.
            (node, GroupView { leads: leads && membership.contains(node), membership })
        };
        self.reported(group).into_iter().map(by_nodes).collect()
    }

    /// The number of further groups that each running peer leads.
    pub(super) fn leader_counts(&self) -> BTreeMap<NodeId, usize> {
        let count = |open: &BTreeMap<_, GroupView>| open.values().filter(|it| it.leads).count();
        self.reports.lock().received.iter().map(|(node, (_, open))| (*node, count(open))).collect()
    }

    /// As [`Self::views`], by the ids of the replicas.
    pub(super) fn reported(&self, group: GroupId) -> Vec<(NodeId, GroupView)> {
        let own = self.group(group).filter(|it| it.is_open());
        let own = own.map(|it| (self.host.identity.me, GroupView::of(&it)));
        let reports = self.reports.lock();
        let others = reports.received.iter();
        others
            .filter_map(|(node, (_, open))| Some((*node, open.get(&group)?.clone())))
            .chain(own)
            .collect()
    }
}
