//! Keeps a command out of the log if a peer's program cannot read all of it.
//!
//! Only that program's decoder can tell. So the first command with a field or a variant is shown to
//! the group's other members, and waits for their replies. Later commands with the same
//! [names](crate::machine::Encoded::names) cost a look-up, until a peer restarts. A peer that does
//! not reply holds nothing back: it ends at a command that it cannot read.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_node::PeerMessage;
use quorate_raft::{GroupId, Mono, NodeId};

use super::{Group, Process};
use crate::{
    Error,
    codec::{Decoder, Encoder},
    command::NAMES_VERSION,
    fatal::catch,
    replicated::Records,
};

/// The kinds of the service requests. Earlier releases ignore them.
pub(super) const QUESTION: u8 = 128;
pub(super) const VERDICT: u8 = 129;
/// Says that the sender has connected, and may run another program than before.
pub(super) const CONNECTED: u8 = 130;

/// The most names that are remembered for a group. Beyond them, its commands are not shown.
const VETTED_NAMES_MAX: usize = 4096;
/// A larger command is not shown, since its copies would delay the heartbeats.
const VETTED_BYTES_MAX: usize = 1 << 20;
/// The most commands that wait for replies, and their most bytes.
const HELD_COMMANDS_MAX: usize = 65_536;
const HELD_BYTES_MAX: usize = 256 << 20;

/// Proposes a command that has waited, or tells its proposer why not.
pub(crate) type Release = Box<dyn FnOnce(Result<&[u8], Error>) + Send>;

/// The knowledge of what the peers can read, and the commands that wait for more of it.
#[derive(Debug, Default)]
pub(super) struct Vetting {
    vetted: BTreeMap<GroupId, BTreeSet<u64>>,
    queues: BTreeMap<GroupId, Queue>,
    /// The number and the bytes of the commands in them.
    held: (usize, usize),
    /// The peers that did not reply in time. No command waits for them until they are heard again.
    silent: BTreeSet<NodeId>,
    /// The peers that have not confirmed all of `vetted`.
    unsure: BTreeSet<NodeId>,
    /// The records whose members were asked.
    records: Option<Arc<Records>>,
    questions: u64,
}

/// The commands of a group in the order of their proposal. Only the first is being shown.
#[derive(Debug)]
struct Queue {
    group: Arc<Group>,
    commands: VecDeque<Held>,
    question: Option<Question>,
}

struct Held {
    command: Vec<u8>,
    names: Vec<u64>,
    since: Mono,
    release: Release,
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Held").field("since", &self.since).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Question {
    number: u64,
    since: Mono,
    /// The peers whose replies are missing, with their numbers and whether they were sent it.
    awaited: BTreeMap<NodeId, (u64, bool)>,
    /// The number of a member that cannot read the command.
    refused_by: Option<u64>,
}

impl Vetting {
    fn is_vetted(&self, id: GroupId, bytes: usize, names: &[u64]) -> bool {
        let has_all = |vetted: &BTreeSet<u64>| {
            vetted.len() >= VETTED_NAMES_MAX || names.iter().all(|name| vetted.contains(name))
        };
        bytes > VETTED_BYTES_MAX || self.vetted.get(&id).is_some_and(has_all)
    }

    fn forget(&mut self) {
        self.vetted.clear();
        self.unsure.clear();
    }
}

impl Process {
    /// Whether a command of so many `bytes`, with these `names`, may be proposed at once.
    pub(crate) fn is_vetted(&self, id: GroupId, bytes: usize, names: &[u64]) -> bool {
        names.is_empty() || {
            let vetting = self.vetting.lock();
            !vetting.queues.contains_key(&id) && vetting.is_vetted(id, bytes, names)
        }
    }

    /// Whether commands of the group `id` wait for replies.
    pub(super) fn holds_commands(&self, id: GroupId) -> bool {
        self.vetting.lock().queues.contains_key(&id)
    }

    /// Calls `release` once the peers have judged `command`, after the commands before it.
    pub(crate) fn vet(
        &self,
        group: &Arc<Group>,
        command: Vec<u8>,
        names: Vec<u64>,
        release: Release,
    ) -> Result<(), Error> {
        let id = group.replica.group;
        let vetting = &mut *self.vetting.lock();
        let (count, bytes) = vetting.held;
        if count >= HELD_COMMANDS_MAX || bytes + command.len() > HELD_BYTES_MAX {
            return Err(Error::Overloaded);
        }
        vetting.held = (count + 1, bytes + command.len());
        let new = || Queue { group: Arc::clone(group), commands: VecDeque::new(), question: None };
        let queue = vetting.queues.entry(id).or_insert_with(new);
        queue.commands.push_back(Held { command, names, since: self.host.clock.now(), release });
        if queue.commands.len() == 1 {
            self.advance(vetting, id);
        }
        Ok(())
    }

    /// Repeats the questions that could not be sent, and ends the waits whose time is over.
    pub(super) fn tend_vetting(&self) {
        self.note_releases();
        let records = self.records();
        let vetting = &mut *self.vetting.lock();
        if vetting.records.as_ref().map(Arc::as_ptr) != records.as_ref().map(Arc::as_ptr) {
            vetting.records = records;
            vetting.forget();
        }
        for id in vetting.queues.keys().copied().collect::<Vec<_>>() {
            self.advance(vetting, id);
        }
    }

    /// Releases the group's first commands, up to one that has to wait.
    fn advance(&self, vetting: &mut Vetting, id: GroupId) {
        let Some(mut queue) = vetting.queues.remove(&id) else { return };
        while let Some(verdict) = self.judge_first(vetting, &mut queue)
            && let Some(Held { command, release, .. }) = queue.commands.pop_front()
        {
            queue.question = None;
            vetting.held = (vetting.held.0 - 1, vetting.held.1 - command.len());
            release(verdict.map(|()| &*command));
        }
        if !queue.commands.is_empty() {
            vetting.queues.insert(id, queue);
        }
    }

    /// The verdict on the first command; `None` if it has to wait.
    fn judge_first(&self, vetting: &mut Vetting, queue: &mut Queue) -> Option<Result<(), Error>> {
        let Queue { group, commands, question } = queue;
        let Held { command, names, since, .. } = commands.front()?;
        let id = group.replica.group;
        let clock = &self.host.clock;
        if vetting.is_vetted(id, command.len(), names) {
            return Some(Ok(()));
        } else if clock.elapsed(*since) >= self.config.call_timeout() {
            return Some(Err(Error::NoLeader));
        }
        let question = question.get_or_insert_with(|| {
            vetting.questions += 1;
            let number = self.run.wrapping_add(vetting.questions);
            Question { number, since: clock.now(), awaited: self.readers_of(id), refused_by: None }
        });
        if let Some(member) = question.refused_by {
            return Some(Err(Error::UnreadableCommand(member)));
        }
        let unsent = question.awaited.iter_mut().filter(|(_, (_, is_sent))| !is_sent);
        for (node, (_, is_sent)) in unsent {
            let body = Encoder::collect(|to| to.u8(QUESTION).u64(id.0).raw(command)).into();
            *is_sent =
                self.host.send(*node, PeerMessage::ServiceRequest { id: question.number, body });
        }
        // Without a leader the command would wait anyway, and the peers may be about to start.
        let has_leader = self.leader_of(group).is_some();
        let patience = self.config.election_timeout.min(self.config.call_timeout() / 2);
        if has_leader && clock.elapsed(question.since) >= patience {
            vetting.silent.extend(question.awaited.keys());
        }
        if !question.awaited.keys().all(|node| has_leader && vetting.silent.contains(node)) {
            return None;
        }
        vetting.unsure.extend(question.awaited.keys());
        vetting.vetted.entry(id).or_default().extend(names);
        Some(Ok(()))
    }

    /// The other members that apply the commands of a group, or are to.
    fn readers_of(&self, id: GroupId) -> BTreeMap<NodeId, (u64, bool)> {
        let records = self.records().unwrap_or_default();
        let peers = self.known().into_iter().filter(|it| it.node != self.host.identity.me);
        let readers = peers.filter(|it| it.is_live() && !it.node.is_witness());
        let placed = readers.filter(|it| records.places(id.0, it.id));
        placed.map(|it| (it.node, (it.id, false))).collect()
    }

    /// Has this member's program decode a peer's command, on a thread that has the stack for it.
    pub(super) fn take_vetting_question(self: &Arc<Self>, peer: NodeId, number: u64, body: Bytes) {
        self.in_job("vet", move |this| {
            let question = Decoder::whole(&body, |from| {
                from.u8()?;
                Some((GroupId(from.u64()?), from.rest()))
            });
            let Some((id, command)) = question else { return };
            let check = this.group(id).and_then(|group| group.versions.command_check());
            let checked = check.map(|it| catch(|| it(command).map_err(anyhow::Error::from_boxed)));
            let body = Encoder::collect(|to| match checked {
                None => to.u8(VERDICT).u64(id.0).u8(0),
                Some(Ok(_)) => to.u8(VERDICT).u64(id.0).u8(1),
                Some(Err(error)) => {
                    to.u8(VERDICT).u64(id.0).u8(2).raw(format!("{error:#}").as_bytes())
                }
            });
            this.host.send(peer, PeerMessage::ServiceRequest { id: number, body: body.into() });
        });
    }

    pub(super) fn take_verdict(&self, peer: NodeId, number: u64, body: &[u8]) {
        let verdict = Decoder::whole(body, |from| {
            from.u8()?;
            Some((GroupId(from.u64()?), from.u8()?, from.rest()))
        });
        let Some((id, verdict, cause)) = verdict else { return };
        let mut vetting = self.vetting.lock();
        if vetting.silent.remove(&peer) {
            vetting.forget();
        }
        let question = vetting.queues.get_mut(&id).and_then(|queue| queue.question.as_mut());
        let Some(question) = question.filter(|it| it.number == number) else { return };
        let Some((member, _)) = question.awaited.remove(&peer) else { return };
        match verdict {
            // The peer has not opened the group, and is asked again after its next report.
            0 => _ = vetting.unsure.insert(peer),
            1 => {}
            _ => {
                let cause = String::from_utf8_lossy(cause);
                tracing::warn!(group = id.0, member, %cause, "a member cannot read a command");
                question.refused_by = Some(member);
            }
        }
        self.advance(&mut vetting, id);
        drop(vetting);
        self.news.signal.fire();
    }

    /// Asks again at the next command, if `peer` has missed a question.
    pub(super) fn heard_from(&self, peer: NodeId) {
        let mut vetting = self.vetting.lock();
        vetting.silent.remove(&peer);
        if vetting.unsure.contains(&peer) {
            vetting.forget();
        }
    }

    /// Forgets the verdicts, since `peer` may have restarted with another program.
    pub(super) fn forget_verdicts(&self, peer: NodeId) {
        self.note_releases();
        let mut vetting = self.vetting.lock();
        vetting.forget();
        vetting.silent.remove(&peer);
        for queue in vetting.queues.values_mut() {
            queue.question = None;
        }
    }

    /// Notes whether a member is known to run a release that drops unknown fields.
    pub(super) fn note_releases(&self) {
        let is_earlier = |version: u8| version < NAMES_VERSION;
        let has_earlier = is_earlier(self.host.command_version())
            && self.host.admitted_peers().iter().any(|(_, it)| is_earlier(it.command_version));
        self.has_earlier_release.store(has_earlier, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use quorate_node::PeerInfo;

    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn commands_beyond_the_limits_are_not_shown() {
        let id = GroupId(0);
        let mut vetting = Vetting::default();
        assert!(!vetting.is_vetted(id, VETTED_BYTES_MAX, &[0]));
        assert!(vetting.is_vetted(id, VETTED_BYTES_MAX + 1, &[0]));
        for (count, is_vetted) in [(VETTED_NAMES_MAX - 1, false), (VETTED_NAMES_MAX, true)] {
            vetting.vetted.insert(id, (1..).take(count).collect());
            assert_eq!(vetting.is_vetted(id, 1, &[0]), is_vetted);
        }
    }

    #[test]
    fn held_commands_are_bounded_and_time_out() {
        let mut cluster = TestCluster::new(3);
        cluster.crash(1);
        cluster.crash(2);
        cluster.start(3);
        let member = cluster.member(3);
        let process = member.process();
        let vet = || {
            let release = |verdict: Result<&[u8], _>| assert_eq!(verdict, Err(Error::NoLeader));
            process.vet(&process.first, vec![0], vec![1], Box::new(release))
        };
        for held in [(HELD_COMMANDS_MAX, 0), (0, HELD_BYTES_MAX)] {
            process.vetting.lock().held = held;
            assert_eq!(vet(), Err(Error::Overloaded));
        }
        process.vetting.lock().held = (0, 0);
        vet().unwrap();
        let is_over = || (process.vetting.lock().held == (0, 0)).then_some(());
        cluster.run(process.until(std::time::Duration::MAX, is_over)).unwrap();
    }

    #[test]
    fn member_of_an_earlier_release_is_noticed_at_its_connection() {
        let cluster = TestCluster::new(2);
        let own = cluster.member(2).process().host.peer_info();
        let member = cluster.member(1);
        for (command_version, is_earlier) in [(NAMES_VERSION - 1, true), (NAMES_VERSION, false)] {
            member.process().host.admits(NodeId(2), PeerInfo { command_version, ..own });
            member.process().peer_connected(NodeId(2));
            assert_eq!(member.process().has_earlier_release.load(Relaxed), is_earlier);
        }
    }

    #[test]
    fn verdicts_are_forgotten_when_a_peer_that_missed_one_is_heard() {
        let cluster = TestCluster::new(2);
        let member = cluster.member(1);
        let process = member.process();
        let [silent, other] = [NodeId(8), NodeId(9)];
        let mut vetting = process.vetting.lock();
        vetting.vetted.insert(GroupId(0), [1].into());
        vetting.silent.insert(silent);
        vetting.unsure.insert(silent);
        drop(vetting);
        for (peer, is_vetted) in [(other, true), (silent, false)] {
            process.heard_from(peer);
            assert_eq!(process.is_vetted(GroupId(0), 1, &[1]), is_vetted);
            assert_eq!(process.vetting.lock().silent.contains(&silent), is_vetted);
        }
    }

    #[test]
    fn verdict_on_an_earlier_question_counts_for_nothing() {
        let mut cluster = TestCluster::new(2);
        cluster.crash(2);
        let member = cluster.member(1);
        let process = member.process();
        let id = GroupId(0);
        let (verdict, verdicts) = std::sync::mpsc::channel();
        let ask = |name| {
            let verdict = verdict.clone();
            let release = move |it: Result<&[u8], _>| _ = verdict.send(it.map(drop));
            process.vet(&process.first, vec![0], vec![name], Box::new(release)).unwrap();
            process.vetting.lock().queues[&id].question.as_ref().unwrap().number
        };
        let accept = |number| {
            process.take_verdict(
                NodeId(2),
                number,
                &Encoder::collect(|to| to.u8(VERDICT).u64(0).u8(1)),
            );
            verdicts.try_recv().ok()
        };
        let first = ask(1);
        assert_eq!(accept(first), Some(Ok(())));
        let second = ask(2);
        assert_eq!([accept(first), accept(second)], [None, Some(Ok(()))]);
    }
}
