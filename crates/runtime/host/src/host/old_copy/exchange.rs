//! Sends statements and evidence, and acts on those of the peers.

use bytes::Bytes;
use quorate_raft::{NodeId, Term};

use super::{
    GuardedProgram, OldCopyGuard,
    statement::{Evidence, Standing, Statement},
    verdict::Report,
};
use crate::{
    bugs::Bug,
    datadir::{Generation, SYSTEM_GROUP},
    host::RaftInput,
    queue::Source,
};

/// How a statement differs from what this member knows.
struct Differences {
    /// The sender knows this later generation of the directory.
    later: Option<Generation>,
    /// The sender runs on an old copy.
    is_old: bool,
    /// Each has entries of a history that the other lacks.
    is_parted: bool,
}

impl OldCopyGuard {
    /// Sends a statement to a peer, and asks for one in return. Call it at each connection.
    pub fn greet(&self, peer: NodeId) {
        if self.takes_statements(peer) {
            self.send_statement(peer, true);
        }
    }

    /// Whether this member may answer `peer` as the leader. An old copy that is its only voter leads
    /// at once, and a follower may still take it for the process that it was. So the peer must have
    /// shown that it is of the same history, and is asked for that otherwise.
    pub fn may_lead(&self, peer: NodeId) -> bool {
        if self.takes_statements(peer) && !self.state().record.lock().runs.contains_key(&peer) {
            self.greet(peer);
            return false;
        }
        !self.state().gate.lock().ignores(peer)
    }

    /// Whether the guard is on, and the peer's last handshake was not that of a release which would
    /// log each statement as an unknown call.
    pub(super) fn takes_statements(&self, peer: NodeId) -> bool {
        let Some(settings) = self.state().settings.get() else { return false };
        settings.answering_version.is_none_or(|version| {
            let peers = self.0.admitted_peers();
            peers.iter().any(|(node, info)| *node == peer && info.command_version >= version)
        })
    }

    pub(super) fn statement(&self, to: NodeId, wants_reply: bool) -> Statement {
        let mut statement = self.state().record.lock().statement(to);
        statement.wants_reply = wants_reply;
        statement.founders = self.0.founders();
        let standing = statement.standing.get_or_insert_default();
        standing.stance = self.state().dispute.lock().stance();
        standing.lead = self.lead();
        statement
    }

    /// The term in which this member follows a leader, and the number of that leader's process. Two
    /// members with the same are of one history.
    pub(super) fn lead(&self) -> Option<(Term, u64)> {
        let leadership = self.0.replica(SYSTEM_GROUP)?.status.leadership();
        let leader = leadership.leader.filter(|it| !self.state().gate.lock().ignores(*it))?;
        let record = self.state().record.lock();
        let run =
            if leader == self.0.identity.me { record.run } else { *record.runs.get(&leader)? };
        (run != 0).then_some((leadership.term, run))
    }

    pub(super) fn send_statement(&self, to: NodeId, wants_reply: bool) {
        self.0.send(to, self.statement(to, wants_reply).encode());
    }

    pub(super) fn take_statement(
        &self,
        program: &dyn GuardedProgram,
        sender: NodeId,
        statement: Statement,
    ) {
        let is_on = self.state().settings.get().is_some();
        // Messages go to the member's address. A copy that was started elsewhere gets none.
        let is_proven = !is_on
            || statement.standing.as_ref().is_none_or(|it| it.heard == self.run())
            || self.0.makes(Bug::UnreachedStartStored);
        let is_write_due = is_on && self.note_statement(program, sender, &statement, is_proven);
        // Only a request, an unproven statement or a new start is answered. An answer is proven, so
        // an exchange ends. The first answer does not wait for the disk, which may hang.
        if statement.wants_reply || !is_proven {
            self.answer(sender, statement.standing.as_ref(), !is_proven);
        }
        if is_write_due {
            self.request_write();
        }
        if let Some(Standing { stance, logs: Some(logs), .. }) = statement.standing
            && is_on
            && is_proven
        {
            let report = Report { stance, logs };
            self.state().dispute.lock().reports.insert(sender, (self.0.clock.now(), report));
            self.settle();
        }
    }

    fn answer(&self, to: NodeId, asked: Option<&Standing>, wants_reply: bool) {
        let mut answer = self.statement(to, wants_reply);
        answer.standing.get_or_insert_default().heard = asked.map_or(0, |it| it.run);
        if asked.is_some_and(|it| it.wants_logs) {
            // The peer asks again if the queue is full.
            let input = RaftInput::ShowLogs(Some(Box::new((to, answer))));
            let _ = self.0.raft.offer(Source::Peer, input, 0);
        } else {
            self.0.send(to, answer.encode());
        }
    }

    fn compare(&self, sender: NodeId, statement: &Statement, shares_leader: bool) -> Differences {
        let Statement { starts, known, standing, .. } = statement;
        // A liar could show two honest members different starts.
        let compares_others =
            !shares_leader && !self.distrusts_peers() && !self.0.makes(Bug::ThirdMembersIgnored);
        let record = self.state().record.lock();
        let is_old = record.accuses(sender, starts);
        // An outvoted member's entries were never committed, so they make no second history.
        let is_parted = standing.as_ref().is_some_and(|Standing { stance, .. }| {
            (is_old && stance.has_parted && !stance.is_old)
                || (compares_others
                    && !stance.is_outvoted
                    && record.is_apart_from(sender, statement))
        });
        let later = known.last().copied().filter(|known| !record.has_reached(*known));
        Differences { later, is_old, is_parted }
    }

    /// Returns whether the file has to be written.
    fn note_statement(
        &self,
        program: &dyn GuardedProgram,
        sender: NodeId,
        statement: &Statement,
        is_proven: bool,
    ) -> bool {
        let Statement { starts, known, founders, standing, .. } = statement;
        self.compare_founders(program, sender, founders);
        let lead = standing.as_ref().and_then(|it| it.lead);
        let shares_leader = lead.is_some() && lead == self.lead();
        let Differences { later, is_old, is_parted } =
            self.compare(sender, statement, shares_leader);
        let is_outvoted = standing.as_ref().is_some_and(|it| it.stance.is_outvoted);
        let is_apart = (later.is_some() && !shares_leader) || is_old || is_parted || is_outvoted;
        if is_apart {
            // If a started copy has sent this, its member's answer ends it.
            self.change_gate(|gate| gate.apart.insert(sender));
        }
        if !is_proven {
            return false;
        }
        self.change_gate(|gate| {
            if is_apart {
                gate.awaited.remove(&sender);
            } else {
                gate.apart.remove(&sender);
                gate.awaited.entry(sender).and_modify(|held| held.has_answered = true);
            }
        });
        let mut record = self.state().record.lock();
        record.runs.insert(sender, standing.as_ref().map_or(0, |it| it.run));
        let confirms = known.last().is_some_and(|it| it.is_same_start(record.shown.current()));
        // A peer that counts no starts of its own stores none of this member's.
        let is_settled = confirms || starts.is_empty() || record.shown.own.is_empty();
        let mut is_write_due = false;
        if is_old {
            record.old_peers.insert(sender);
        } else if is_outvoted {
            record.forget(sender);
        } else {
            record.old_peers.remove(&sender);
            // The starts that this member has not seen may be what shows the other history.
            is_write_due = !is_parted && record.note_starts(sender, starts, lead.map(|it| it.0));
        }
        if let Some(standing) =
            standing.as_ref().filter(|_| shares_leader && !self.distrusts_peers())
        {
            record.learn(&standing.others);
            is_write_due |=
                !self.0.makes(Bug::UnmetMembersIgnored) && record.learn_unmet(&standing.others);
        }
        drop(record);
        self.note_peer(program, sender, standing.is_none(), is_parted);
        match later {
            Some(later) if !self.believes(later) => self.ignore_accuser(program, sender),
            Some(later) if shares_leader && !self.is_old() => self.adopt(sender, later),
            Some(_) => self.take_accusation(program, sender, known),
            None => {
                self.drop_accusation(sender);
                if is_settled {
                    self.release(program, sender);
                }
            }
        }
        is_write_due
    }

    pub(super) fn distrusts_peers(&self) -> bool {
        self.state().settings.get().is_some_and(|it| it.distrusts_peers)
    }

    /// Whether to believe a peer that this directory has shown `generation`.
    fn believes(&self, generation: Generation) -> bool {
        !self.distrusts_peers()
            || self.state().record.lock().shown.mac(generation) == Some(generation.mac)
    }

    /// Drops all further messages of a peer whose evidence has no proof. It is honest if the copy
    /// is older than the secret, and a liar only cuts itself off.
    fn ignore_accuser(&self, program: &dyn GuardedProgram, peer: NodeId) {
        let is_news = self.change_gate(|gate| {
            gate.awaited.remove(&peer);
            gate.accusers.insert(peer)
        });
        if is_news {
            tracing::error!(
                peer = program.peer_name(peer),
                "the peer calls this data directory an old copy without a proof, and is ignored: \
                 replace this member if other peers say so too"
            );
        }
    }

    /// What to send to a peer that has refused this member as unknown; `None` if nothing is known
    /// of that peer's directory.
    pub fn evidence_for(&self, peer: NodeId) -> Option<Bytes> {
        let known = *self.state().record.lock().shown.peers.get(&peer)?.last()?;
        let (_, info) = self.0.admitted_peers().into_iter().find(|it| it.0 == peer)?;
        Some(Evidence { directory: info.directory, known }.encode())
    }

    /// Takes the [evidence](Self::evidence_for) of an unknown caller, which has this name and
    /// listens at `address`.
    pub fn take_evidence(&self, caller: &str, evidence: &[u8], address: &str) {
        let Some(Evidence { directory, known }) = Evidence::decode(evidence) else { return };
        let is_reached = self.state().record.lock().has_reached(known);
        if directory == self.0.peer_info().directory && !is_reached && self.believes(known) {
            self.take_stranger(caller, &[known], address);
        }
    }
}
