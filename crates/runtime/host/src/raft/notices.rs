//! Logs the node's notices. Kinds that a peer can cause at will get one line a second.

use quorate_node::{Throttle, Unreadable};
use quorate_raft::{GroupId, Mono, NodeId, Notice};

use crate::{
    env::{LOGGED_EVERY_NS, Observed, Observer},
    host::Host,
};

/// The throttles of those kinds.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    jumps: Throttle,
    refusals: Throttle,
}

impl Notices {
    /// Logs a notice of a group's core.
    pub(crate) fn log(
        &mut self,
        observer: &dyn Observer,
        now: Mono,
        group: GroupId,
        notice: Notice,
    ) {
        let group = group.0;
        match notice {
            Notice::TermJump { from, claimed, term } => {
                observer.observe(Observed::TermJumped);
                if let Some(more) = self.jumps.pass(now.0, LOGGED_EVERY_NS) {
                    let from = format!("{:x}", from.0);
                    let claimed = claimed.0;
                    let term = term.0;
                    tracing::warn!(
                        group,
                        from,
                        claimed,
                        term,
                        more,
                        "a member claims a term far ahead"
                    );
                }
            }
            Notice::LogTruncated { first } => {
                tracing::info!(group, first = first.0, "the log's tail is replaced");
            }
            Notice::QuorumLost { term } => {
                tracing::warn!(group, term = term.0, "stepped down: no majority answers");
            }
            Notice::DiskStalled { term } => {
                tracing::warn!(group, term = term.0, "stepped down: the disk does not answer");
            }
            Notice::Faulted => {
                tracing::warn!(group, "neither votes nor leads until it is repaired");
            }
            // The Raft loop logs these itself.
            Notice::RoleChanged { .. } | Notice::AcknowledgedLost { .. } => {}
            _ => tracing::warn!(group, ?notice, "raft"),
        }
    }

    /// Logs that a peer sent commands that not all members can apply.
    pub(crate) fn log_unreadable(
        &mut self,
        host: &Host,
        now: Mono,
        from: NodeId,
        refusal: Unreadable,
    ) {
        let Unreadable { count, version } = refusal;
        host.observer.observe(Observed::CommandsRefused(count));
        let Some(more) = self.refusals.pass(now.0, LOGGED_EVERY_NS) else { return };
        let from = format!("{:x}", from.0);
        if let Some(version) = version {
            let newest = host.config.command_versions.1;
            let what = "rejected a member's commands of a version that not all members can apply";
            tracing::warn!(from, count, version, newest, more, "{what}");
        } else {
            tracing::warn!(
                from,
                count,
                more,
                "rejected a member's proposal that is not a valid command"
            );
        }
    }
}
