//! The node: adds and removes groups, routes events to them, and collects their effects.

mod campaigns;
mod shard;
mod tuning;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Broken, Core, EntryId, GroupId, Index, Mono, NodeId, RecoverError, Role, View};

pub use self::shard::NodeShard;
use crate::api::{
    Answer, ChangeAnswer, ChangeError, NodeEffects, NodeEvent, NodeIo, Progress, ProposeError,
    REMOVED, ReadAnswer,
};
use crate::config::NodeConfig;
use crate::deadline::earliest;
use crate::group::{Group, GroupSlot, GroupStart, HibernatedGroup, RecorderPool, Round};
use crate::log::LogStore;
use crate::peers::{Liveness, Pacer, PeerMessage, PeerNews};
use crate::sharing::{Amounts, Budget, Elections, GroupTable, Scheduler};

/// Drives the groups of one node. Time, log and messages are arguments; it has no clock, disk or
/// network.
///
/// A round is any number of [`Node::step`]s and one [`Node::finish`], after which the runtime
/// executes the effects. So everything that was queued while the disk was busy becomes one batch.
#[derive(Debug)]
pub struct Node {
    groups: GroupTable<GroupSlot>,
    /// Groups whose removal is not durable yet.
    leaving: BTreeSet<GroupId>,
    scheduler: Scheduler,
    liveness: Liveness,
    /// The node of each member whose id does not tell it.
    aliases: BTreeMap<NodeId, NodeId>,
    pacer: Pacer,
    elections: Elections,
    /// The nodes that are connected or have sent something, if elections are bounded.
    connected: BTreeSet<NodeId>,
    recorders: RecorderPool,
    /// Hibernated groups whose core was unpacked for inspection since the last round.
    unpacked: RefCell<Vec<GroupId>>,
    shared: NodeShared,
}

/// The state that all groups share.
#[derive(Debug)]
struct NodeShared {
    config: NodeConfig,
    tuned: tuning::TuningInForce,
    budget: Budget,
    /// The newest version of commands that every member can apply.
    command_version: u8,
    /// `None` before the first step of a core, and during one.
    effects: Option<Box<quorate_raft::Effects>>,
}

/// The arguments of every call from the driver.
struct Call<'a> {
    now: Mono,
    log: &'a mut dyn LogStore,
    out: &'a mut NodeEffects,
}

impl NodeShared {
    /// Runs `act` on a group, within its share of the limits.
    #[inline]
    fn visit(
        &mut self,
        group: &mut Group,
        call: &mut Call<'_>,
        act: impl FnOnce(&mut Group, &mut Round<'_>),
    ) {
        self.tune_group(group, call.now);
        let mut round = Round {
            now: call.now,
            config: &self.config,
            spacing_ns_min: self.tuned.spacing_ns_min,
            command_version: self.command_version,
            allowance: self.budget.allowance(&group.counted),
            held: *self.budget.held(),
            effects: &mut self.effects,
            log: call.log,
            out: call.out,
        };
        act(group, &mut round);
        let amounts = group.amounts();
        self.budget.count(&group.counted, &amounts);
        group.counted = amounts;
    }
}

/// Why a group cannot be added to this node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddGroupError {
    /// A group with this id exists.
    #[error("group {0} is on this node already")]
    Exists(GroupId),
    /// The removal of a group with this id is not durable yet, so the disk's reports could be about
    /// the old group.
    #[error("group {0} is still being removed from this node")]
    Leaving(GroupId),
    /// The group's stored state violates an invariant.
    #[error("recover group {group}")]
    Recover {
        /// The group.
        group: GroupId,
        /// The violated invariant.
        #[source]
        source: RecoverError,
    },
}

impl Node {
    /// A node with the groups recovered from its disk, which may be none. [`Node::add_group`] adds
    /// more.
    ///
    /// `seed` drives all random choices; it should differ between nodes and between starts.
    ///
    /// # Errors
    /// A group cannot be recovered.
    pub fn recover(
        config: NodeConfig,
        groups: impl IntoIterator<Item = GroupStart>,
        now: Mono,
        seed: u64,
    ) -> Result<Self, AddGroupError> {
        let shared = NodeShared {
            budget: Budget::new(&config),
            config,
            tuned: tuning::TuningInForce::default(),
            command_version: 0,
            effects: None,
        };
        let mut node = Self {
            groups: GroupTable::default(),
            leaving: BTreeSet::new(),
            scheduler: Scheduler::default(),
            liveness: Liveness::default(),
            aliases: BTreeMap::new(),
            pacer: Pacer::default(),
            elections: Elections::default(),
            connected: BTreeSet::new(),
            recorders: RecorderPool::default(),
            unpacked: RefCell::default(),
            shared,
        };
        for start in groups {
            node.add_group(start, now, seed)?;
        }
        Ok(node)
    }

    /// Adds a new or a recovered group. Between rounds only.
    ///
    /// `seed` drives its random choices, mixed with its id: one seed may serve many groups.
    ///
    /// # Errors
    /// See [`AddGroupError`]. The node is unchanged.
    pub fn add_group(
        &mut self,
        start: GroupStart,
        now: Mono,
        seed: u64,
    ) -> Result<(), AddGroupError> {
        self.add_member(start, self.shared.config.raft.id, now, seed)
    }

    /// As [`Node::add_group`], for a group that knows this node as `member`.
    /// [`NodeConfig::node_of`], or the peers' [aliases](Self::set_aliases), must map that id to
    /// this node's.
    pub fn add_member(
        &mut self,
        start: GroupStart,
        member: NodeId,
        now: Mono,
        seed: u64,
    ) -> Result<(), AddGroupError> {
        let id = start.group;
        if self.groups.get(id).is_some() {
            return Err(AddGroupError::Exists(id));
        }
        if self.leaving.contains(&id) {
            return Err(AddGroupError::Leaving(id));
        }
        let NodeShared { config, budget, .. } = &mut self.shared;
        let raft = quorate_raft::Config { id: member, ..config.raft.clone() };
        let group = Group::recover(&raft, start, now, seed ^ id.0.rotate_left(32));
        let mut group = group.map_err(|source| AddGroupError::Recover { group: id, source })?;
        let deadline = group.next_deadline(config);
        self.scheduler.visited(id, &mut group.schedule, deadline, false);
        self.groups.insert(id, GroupSlot::Active(Box::new(group)));
        budget.share_among(self.groups.ids().len());
        Ok(())
    }

    /// Sets the node of each member for which [`NodeConfig::node_of`] cannot compute it.
    pub fn set_aliases(&mut self, aliases: BTreeMap<NodeId, NodeId>) {
        self.aliases = aliases;
    }

    /// Removes a group and returns whether it existed. Its proposals and reads are answered in
    /// `out`, except proposals already dispatched to the state machine, which answers those. Its
    /// messages are dropped from now on, and the log drops it with [`NodeIo::Removed`]. Its state
    /// machine's files may be deleted once that is durable.
    ///
    /// Other members are not told; they see this one as silent. An id should never be reused, since
    /// messages to the old group may still be in flight.
    pub fn remove_group(&mut self, group: GroupId, out: &mut NodeEffects) -> bool {
        let Some(removed) = self.groups.remove(group) else { return false };
        self.shared.budget.share_among(self.groups.ids().len());
        match removed {
            GroupSlot::Hibernated(_) => self.liveness.woke(),
            GroupSlot::Lent(_) => {}
            GroupSlot::Active(removed) => {
                if removed.is_quiet {
                    self.liveness.woke();
                }
                self.scheduler.forget(group, &removed.schedule);
                self.shared.budget.count(&removed.counted, &Amounts::default());
                removed.close(out);
            }
        }
        self.pacer.take(group);
        self.elections.forget(group);
        self.recorders.release(group);
        self.leaving.insert(group);
        out.io.push(NodeIo::Removed { group });
        true
    }

    /// The groups on this node, in order.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = GroupId> {
        self.groups.ids()
    }

    /// Takes one event. `log` is read when a peer or the state machine needs entries that are no
    /// longer in memory.
    pub fn step(
        &mut self,
        now: Mono,
        event: NodeEvent,
        log: &mut dyn LogStore,
        out: &mut NodeEffects,
    ) {
        let mut call = Call { now, log, out };
        self.watch_nodes(&event, &mut call);
        self.route(event, &mut call);
    }

    #[inline]
    fn route(&mut self, event: NodeEvent, call: &mut Call<'_>) {
        if let Some(group) = event.group() {
            self.step_group(group, event, call);
        } else if let NodeEvent::CommandVersion { version } = event {
            self.shared.command_version = version;
        } else if let NodeEvent::Wake = event {
            for group in self.due_groups(call.now) {
                self.step_group(group, NodeEvent::Wake, call);
            }
        }
    }

    /// Lets a group that a client waits for go first: it gets the news of other nodes that waits
    /// for its turn, and campaigns before the idle groups.
    pub fn hurry(
        &mut self,
        now: Mono,
        group: GroupId,
        log: &mut dyn LogStore,
        out: &mut NodeEffects,
    ) {
        if self.pacer.has_news(group) {
            self.visit(group, &mut Call { now, log, out }, |_, _| {});
        }
        self.note_requested(group, now);
    }

    /// Has `group` dispatch its committed entries again, to a new state machine that begins at
    /// `applied`. That must be at or after the last checkpoint.
    pub fn rewind(
        &mut self,
        now: Mono,
        group: GroupId,
        applied: Index,
        log: &mut dyn LogStore,
        out: &mut NodeEffects,
    ) {
        out.apply.retain(|apply| apply.group != group);
        self.visit(group, &mut Call { now, log, out }, |group, _| group.rewind(applied));
    }

    /// Compacts the log of `group` up to `upto`, also if the settings or a lagging member would
    /// keep those entries. Does nothing until a checkpoint covers them.
    pub fn cut_log(
        &mut self,
        now: Mono,
        group: GroupId,
        upto: Index,
        log: &mut dyn LogStore,
        out: &mut NodeEffects,
    ) {
        self.visit(group, &mut Call { now, log, out }, |group, round| group.cut_log(upto, round));
    }

    /// Whether this node leads `group`, and [`Self::finish`] may append proposals to its log.
    #[inline]
    pub fn has_proposals_to_append(&self, group: GroupId) -> bool {
        matches!(self.groups.get(group), Some(GroupSlot::Active(it)) if it.has_proposals_to_append())
    }

    /// Puts `time_ms` into the [envelope](crate::Envelope) of each proposal that the next
    /// [`Self::finish`] appends to `group`. Every member must be able to read such entries.
    pub fn date_entries(&mut self, group: GroupId, time_ms: u64) {
        if let Some(GroupSlot::Active(group)) = self.groups.get_mut(group) {
            group.dater.get_or_insert_default().time_ms = Some(time_ms);
        }
    }

    /// Ends a round and batches what was queued. Call it before executing the effects. Its cost is
    /// proportional to the groups that had events.
    pub fn finish(&mut self, now: Mono, log: &mut dyn LogStore, out: &mut NodeEffects) {
        while let Some(id) = self.unpacked.get_mut().pop() {
            self.groups.get_mut(id).into_iter().for_each(GroupSlot::drop_unpacked_core);
        }
        let mut call = Call { now, log, out };
        let ready = self.scheduler.take_ready();
        for &id in &ready {
            let Some(GroupSlot::Active(group)) = self.groups.get_mut(id) else { continue };
            self.shared.visit(group, &mut call, Group::finish);
            let deadline = group.next_deadline(&self.shared.config);
            let waits_for_log = group.waits_for_log();
            if group.lacks_room {
                self.scheduler.found_no_room(id);
            }
            self.scheduler.visited(id, &mut group.schedule, deadline, waits_for_log);
            // The recording of a broken core must outlast the round.
            if call.out.broken.is_none() && (group.is_quiet || group.core.view().is_quiet) {
                self.update_hibernation(id, now);
            }
        }
        self.scheduler.recycle(ready);
    }

    /// Tracks whether a group that is or was quiet still is, and hibernates it if it is idle.
    fn update_hibernation(&mut self, id: GroupId, now: Mono) {
        let Some(slot) = self.groups.get_mut(id) else { return };
        let GroupSlot::Active(group) = slot else { return };
        let view = group.core.view();
        match (std::mem::replace(&mut group.is_quiet, view.is_quiet), view.is_quiet) {
            (true, false) => self.liveness.woke(),
            (false, true) => {
                let others = view.membership.members().into_iter().filter(|node| *node != view.id);
                let nodes = others.map(|member| node_of(&self.aliases, &self.shared, member));
                self.liveness.fell_silent(nodes, now);
            }
            (true, true) | (false, false) => {}
        }
        if view.is_quiet
            && group.is_idle()
            && let Some(hibernated) = HibernatedGroup::of(group)
        {
            self.shared.budget.count(&group.counted, &Amounts::default());
            *slot = GroupSlot::Hibernated(Box::new(hibernated));
            self.recorders.release(id);
        }
    }

    /// Tracks the liveness of nodes, on which quiet groups rely instead of heartbeats.
    #[inline]
    fn watch_nodes(&mut self, event: &NodeEvent, call: &mut Call<'_>) {
        let NodeConfig { raft, wakes_per_heartbeat, elections, .. } = &self.shared.config;
        if let NodeEvent::Peer { from, .. } = event {
            let node = node_of(&self.aliases, &self.shared, *from);
            if elections.is_some() {
                self.connected.insert(node);
            }
            if self.liveness.heard(node, call.now) {
                self.spread(node, PeerNews::Heard, call);
            }
        } else if let NodeEvent::PeerUp { node } = event {
            self.spread(*node, PeerNews::Up, call);
        } else if let NodeEvent::PeerDown { node } = event {
            self.spread(*node, PeerNews::Down, call);
        } else if let NodeEvent::PeerGone { node } = event {
            self.spread(*node, PeerNews::Gone, call);
        } else if let NodeEvent::Wake = event {
            let silent = self.liveness.newly_silent(call.now, raft);
            let told = self.liveness.due_to_tell(call.now, raft);
            let due = wakes_per_heartbeat
                .map(|count| self.pacer.due(call.now, count, raft.heartbeat_interval_ns));
            call.out.send.extend(told.into_iter().map(|node| (node, PeerMessage::Alive)));
            for node in silent {
                self.spread(node, PeerNews::Silent, call);
            }
            for group in due.unwrap_or_default() {
                self.visit(group, call, |_, _| {});
            }
        }
    }

    /// Tells the groups concerned what has become of a node. Hibernated ones may hear it later.
    fn spread(&mut self, node: NodeId, news: PeerNews, call: &mut Call<'_>) {
        let wakes_per_heartbeat = self.shared.config.wakes_per_heartbeat;
        let node_of = |member| node_of(&self.aliases, &self.shared, member);
        self.pacer.note(node, news);
        match news {
            PeerNews::Up => _ = self.connected.insert(node),
            PeerNews::Down | PeerNews::Gone => _ = self.connected.remove(&node),
            // A silent node may only be overloaded.
            PeerNews::Silent | PeerNews::Heard => {}
        }
        let mut at_once = Vec::new();
        for (id, slot) in self.groups.range(..) {
            let is_on_node = |member| node_of(member) == node;
            let Some(member) = slot.concerned_member(is_on_node, news.is_back()) else { continue };
            if wakes_per_heartbeat.is_none() || matches!(slot, GroupSlot::Active(_)) {
                at_once.push((*id, member));
            } else if news.is_back()
                || !slot.keeps_quorum(|member| self.pacer.is_unreachable(node_of(member)))
            {
                self.pacer.defer(*id, member, news);
            }
        }
        for (id, member) in at_once {
            self.visit(id, call, |group, round| group.hear(member, news, round));
        }
    }

    /// When [`NodeEvent::Wake`] is due at the latest, as of the end of the last round; a moment in
    /// the past means at once.
    #[inline]
    pub fn next_deadline(&self) -> Option<Mono> {
        let nodes = self.liveness.next_deadline(&self.shared.config.raft);
        let slots = self.elections.next_deadline();
        earliest([self.scheduler.next_deadline(), nodes, self.pacer.next_deadline(), slots])
    }

    fn step_group(&mut self, id: GroupId, event: NodeEvent, call: &mut Call<'_>) {
        // The usual case, in which `visit` would find nothing to prepare.
        if let Some(GroupSlot::Active(group)) = self.groups.get_mut(id)
            && (group.recorder.is_some() || self.shared.config.shared_flight_bytes_max == 0)
            && !self.pacer.has_news(id)
        {
            self.shared.visit(group, call, |group, round| group.step(event, round));
            return self.scheduler.mark_ready(id, &mut group.schedule);
        }
        if self.groups.get(id).is_none() {
            if let NodeEvent::IoDone { token: REMOVED, .. } = event {
                self.leaving.remove(&id);
            }
            return refuse(&event, call.out);
        }
        self.visit(id, call, |group, round| group.step(event, round));
    }

    /// Runs `act` on a group and schedules the group for the end of the round.
    fn visit(
        &mut self,
        id: GroupId,
        call: &mut Call<'_>,
        act: impl FnOnce(&mut Group, &mut Round<'_>),
    ) {
        let Some(group) = activate(&mut self.groups, &mut self.recorders, &self.shared, id, call)
        else {
            return;
        };
        let deferred = self.pacer.take(id);
        self.shared.visit(group, call, |group, round| {
            for (member, news) in deferred {
                group.hear(member, news, round);
            }
            act(group, round);
        });
        self.scheduler.mark_ready(id, &mut group.schedule);
    }

    /// A view of the core of `group`.
    pub fn view(&self, group: GroupId) -> Option<View<'_>> {
        self.core(group).map(Core::view)
    }

    /// This node's role in `group`. Cheaper than [`Node::view`] for a hibernated group.
    pub fn role(&self, group: GroupId) -> Option<Role> {
        self.groups.get(group)?.role()
    }

    /// The number that identifies this run of the process.
    pub fn incarnation(&self) -> u64 {
        self.shared.config.incarnation
    }

    /// The size of the entries that all groups keep in memory.
    pub fn cached_entry_bytes(&self) -> u64 {
        self.shared.budget.held().cache_bytes
    }

    /// The first entry of each term in the log of `group`, in order.
    pub fn log_terms(&self, group: GroupId) -> impl DoubleEndedIterator<Item = EntryId> {
        self.core(group).map(Core::log_terms).into_iter().flatten()
    }

    /// The core of `group`.
    pub fn core(&self, group: GroupId) -> Option<&Core> {
        let slot = self.groups.get(group)?;
        if let GroupSlot::Hibernated(_) = slot {
            self.unpacked.borrow_mut().push(group);
        }
        slot.core(&self.shared.config.raft)
    }

    /// Checks the invariants of the core of `group` as it is now, and with a flight recorder those
    /// since its last check as well. Takes time in proportion to the log. Between rounds only.
    ///
    /// # Errors
    /// The violated invariant, which is a defect of the core. The node must stop.
    pub fn check(&mut self, group: GroupId) -> Result<(), Broken> {
        if let Some(GroupSlot::Active(group)) = self.groups.get_mut(group)
            && let Some(recorder) = &mut group.recorder
        {
            return recorder.check(&group.core);
        }
        self.core(group).map_or(Ok(()), Core::check)
    }

    /// The flight recording of `group`: its core's recent events, as a file for `quorate-sim
    /// replay`. `None` if there is no such group, or no recorder. May be called at any time, also
    /// from a panic in the middle of a step.
    pub fn recording(&self, group: GroupId) -> Option<Vec<u8>> {
        let GroupSlot::Active(found) = self.groups.get(group)? else { return None };
        Some(found.recorder.as_ref()?.recording(group))
    }

    /// The commit and apply positions of `group`, and its pending requests.
    #[inline]
    pub fn progress(&self, group: GroupId) -> Option<Progress> {
        self.groups.get(group)?.progress()
    }
}

#[inline]
fn node_of(aliases: &BTreeMap<NodeId, NodeId>, shared: &NodeShared, member: NodeId) -> NodeId {
    aliases.get(&member).copied().unwrap_or_else(|| (shared.config.node_of)(member))
}

/// A group, resumed if it is hibernated, and with a flight recorder if it is its turn.
fn activate<'a>(
    groups: &'a mut GroupTable<GroupSlot>,
    recorders: &mut RecorderPool,
    shared: &NodeShared,
    id: GroupId,
    call: &mut Call<'_>,
) -> Option<&'a mut Group> {
    let lend = || recorders.lend(id, call.now, groups, &shared.config);
    let recorder = call.out.broken.is_none().then(lend).flatten();
    let Some(group) = groups.get_mut(id)?.activate(id, &shared.config.raft) else {
        call.out.broken.get_or_insert((id, Broken("a quiet core can be read again")));
        return None;
    };
    if recorder.is_some() {
        group.recorder = recorder;
    }
    Some(group)
}

/// Fails a request for a group that is not on this node.
fn refuse(event: &NodeEvent, out: &mut NodeEffects) {
    let error = ProposeError::NoGroup;
    if let NodeEvent::Propose { group, proposal } = event {
        out.answers.push(Answer { group: *group, sequence: proposal.sequence, error });
    } else if let NodeEvent::Read { group, id } = event {
        out.reads.push(ReadAnswer { group: *group, id: *id, result: Err(error) });
    } else if let NodeEvent::ChangeMembership { group, id, .. } = event {
        let result = Err(ChangeError::NoGroup);
        out.changes.push(ChangeAnswer { group: *group, id: *id, result });
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, Bytes, BytesMut};
    use quorate_raft::{Config, Membership};

    use super::*;
    use crate::api::{Proposal, Scope};
    use crate::command::{CommandPort, Envelope};
    use crate::config::GroupConfig;
    use crate::log::MemoryLogStore;

    const ONE: GroupId = GroupId(1);
    const TWO: GroupId = GroupId(2);

    /// A group whose only member is this node, and whose commands are their versions.
    fn fresh(group: GroupId) -> GroupStart {
        let version_of = |command: &Bytes| command.first().copied();
        GroupStart {
            group,
            log: crate::log::GroupLog::default(),
            memberships: Vec::new(),
            applied: EntryId::default(),
            installed: None,
            first_membership: Membership::of_voters([NodeId(1)]),
            config: GroupConfig {
                commands: CommandPort { newest: 9, version_of, ..CommandPort::default() },
                ..GroupConfig::default()
            },
        }
    }

    /// A node, the effects of its last round, and a log in memory.
    struct Lone {
        node: Node,
        log: MemoryLogStore,
        out: NodeEffects,
    }

    impl Lone {
        fn new() -> Self {
            let raft = Config { id: NodeId(1), ..Config::default() };
            let node = Node::recover(NodeConfig::new(raft, 7), [], Mono(0), 1).unwrap();
            Self { node, log: MemoryLogStore::new(), out: NodeEffects::default() }
        }

        fn round(&mut self, now: Mono, events: impl IntoIterator<Item = NodeEvent>) {
            self.out.clear();
            for event in events {
                self.node.step(now, event, &mut self.log, &mut self.out);
            }
            self.node.finish(now, &mut self.log, &mut self.out);
        }

        fn lead(&mut self, group: GroupId) {
            while self.node.view(group).unwrap().role != Role::Leader {
                let now = self.node.next_deadline().unwrap();
                self.round(now, [NodeEvent::Wake]);
                let done = self.out.tokens().into_iter();
                let done: Vec<_> =
                    done.map(|(group, token)| NodeEvent::IoDone { group, token }).collect();
                self.round(now, done);
            }
        }

        fn errors(&self) -> Vec<(u64, ProposeError)> {
            self.out.answers.iter().map(|answer| (answer.sequence, answer.error)).collect()
        }
    }

    fn propose(group: GroupId, sequence: u64, version: u8) -> NodeEvent {
        let mut payload = BytesMut::new();
        Envelope::begin(NodeId(1), sequence, &mut payload);
        payload.put_u8(version);
        let scope = Scope::Anywhere;
        NodeEvent::Propose {
            group,
            proposal: Proposal { sequence, payload: payload.freeze(), scope },
        }
    }

    #[test]
    fn groups_come_and_go_on_a_node_that_begins_with_none() {
        let mut lone = Lone::new();
        assert_eq!((lone.node.groups().len(), lone.node.next_deadline()), (0, None));
        lone.node.add_group(fresh(TWO), Mono(0), 1).unwrap();
        lone.node.add_group(fresh(ONE), Mono(0), 1).unwrap();
        let again = lone.node.add_group(fresh(TWO), Mono(0), 1);
        assert_eq!(again, Err(AddGroupError::Exists(TWO)));
        assert_eq!(lone.node.groups().collect::<Vec<_>>(), [ONE, TWO]);
        assert!(lone.node.remove_group(ONE, &mut lone.out));
        assert!(!lone.node.remove_group(ONE, &mut lone.out));
        let again = lone.node.add_group(fresh(ONE), Mono(0), 1);
        assert_eq!(again, Err(AddGroupError::Leaving(ONE)), "its removal is not durable");
        let done = lone.out.tokens();
        lone.round(
            Mono(0),
            done.into_iter().map(|(group, token)| NodeEvent::IoDone { group, token }),
        );
        lone.node.add_group(fresh(ONE), Mono(0), 1).unwrap();
        lone.lead(TWO);
    }

    #[test]
    fn removing_a_group_answers_its_requests() {
        let mut lone = Lone::new();
        lone.node.add_group(fresh(ONE), Mono(0), 1).unwrap();
        lone.lead(ONE);
        let now = Mono(1 << 40);
        lone.round(now, [propose(ONE, 1, 0), NodeEvent::Read { group: ONE, id: 5 }]);
        lone.node.step(now, propose(ONE, 2, 0), &mut lone.log, &mut lone.out);
        lone.node.remove_group(ONE, &mut lone.out);
        let in_flight = ProposeError::GroupRemoved;
        let queued = ProposeError::NoGroup;
        assert_eq!(lone.errors(), [(1, in_flight), (2, queued)]);
        let refused = |id| ReadAnswer { group: ONE, id, result: Err(queued) };
        assert_eq!(lone.out.reads, [refused(5)]);
        lone.round(now, [propose(ONE, 3, 0), NodeEvent::Read { group: ONE, id: 6 }]);
        assert_eq!((lone.errors(), &*lone.out.reads), (vec![(3, queued)], &[refused(6)][..]));
    }

    #[test]
    fn a_group_that_is_made_later_knows_the_version_of_commands() {
        let mut lone = Lone::new();
        lone.round(Mono(0), [NodeEvent::CommandVersion { version: 4 }]);
        lone.node.add_group(fresh(ONE), Mono(0), 1).unwrap();
        lone.round(Mono(0), [propose(ONE, 1, 4), propose(ONE, 2, 5)]);
        assert_eq!(lone.errors(), [(2, ProposeError::Refused)]);
    }
}
