//! Publishes a round's changes of role, notices and refusals.

use quorate_node::NodeEffects;
use quorate_raft::{Mono, Notice};

use super::RaftLoop;
use crate::{env::Observed, host::ApplyInput};

impl RaftLoop {
    pub(super) fn report(&mut self, now: Mono, effects: &mut NodeEffects) {
        for change in effects.roles.drain(..) {
            let Some(replica) = self.replicas.get(&change.group) else { continue };
            if change.leader.is_some() && change.leader != replica.status.leader() {
                self.host.observer.observe(Observed::LeaderChanged);
            }
            replica.status.set_role(now, &change);
            let leader = change.leader.map(|leader| format!("{:x}", leader.0));
            let (group, term) = (change.group.0, change.term.0);
            tracing::info!(group, role = ?change.role, term, leader, "role");
            replica.apply.put(ApplyInput::Role(change));
        }
        for (group, notice) in effects.notices.drain(..) {
            let replica = self.replicas.get(&group);
            if let (Notice::AcknowledgedLost { member, acknowledged, last }, Some(replica)) =
                (notice, replica)
            {
                replica.losses.note(member, acknowledged, last);
                if member == replica.id {
                    self.host.observer.lost_acknowledged(group);
                }
            } else {
                self.notices.log(&*self.host.observer, now, group, notice);
            }
        }
        self.report_faults(effects);
        for refused in effects.refused.drain(..) {
            if let Some(replica) = self.replicas.get(&refused.group) {
                replica.refusals.note(now, refused);
            }
        }
        for (from, refusal) in effects.unreadable.drain(..) {
            self.notices.log_unreadable(&self.host, now, from, refusal);
        }
    }
}
