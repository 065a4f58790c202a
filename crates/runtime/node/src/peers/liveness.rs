//! Failure detection between nodes, on behalf of quiet groups.
//!
//! The members of a quiet group exchange no heartbeats. Instead, nodes with such groups send each
//! other one `Alive` per heartbeat interval for all of them. A node that has not heard a peer for
//! an election timeout tells the groups that rely on that peer. When it hears the peer again, it
//! wakes the groups that it leads, since the peer may have missed entries.

use std::collections::BTreeMap;

use quorate_raft::{Config, Mono, NodeId};

/// The liveness of the nodes that share quiet groups with this one.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// How many groups are quiet here.
    quiet: usize,
    /// The nodes that have, or recently had, a member of a quiet group.
    partners: BTreeMap<NodeId, Partner>,
    /// When to send the next `Alive`.
    say_at: Mono,
}

/// One other node.
#[derive(Clone, Copy, Debug)]
struct Partner {
    heard: Mono,
    is_silent: bool,
}

impl Liveness {
    /// Counts a newly quiet group, whose other members are `others`.
    pub(crate) fn fell_silent(&mut self, others: impl Iterator<Item = NodeId>, now: Mono) {
        if self.quiet == 0 {
            self.say_at = now;
        }
        self.quiet += 1;
        for node in others {
            self.partners.entry(node).or_insert(Partner { heard: now, is_silent: false });
        }
    }

    /// Counts a group that is no longer quiet.
    pub(crate) fn woke(&mut self) {
        self.quiet = self.quiet.saturating_sub(1);
        if self.quiet == 0 {
            // Keep silent nodes, so that they are not reported repeatedly.
            self.partners.retain(|_, partner| partner.is_silent);
        }
    }

    /// Records a message from a node. Returns whether the node had been silent.
    pub(crate) fn heard(&mut self, node: NodeId, now: Mono) -> bool {
        let Some(partner) = self.partners.get_mut(&node) else { return false };
        partner.heard = now;
        std::mem::take(&mut partner.is_silent)
    }

    /// When the next `Alive` or timeout is due.
    pub(crate) fn next_deadline(&self, config: &Config) -> Option<Mono> {
        if self.quiet == 0 {
            return None;
        }
        let there = self.partners.values().filter(|partner| !partner.is_silent);
        let silent_at = there.map(|one| one.heard.after(config.election_timeout_ns)).min();
        Some(silent_at.map_or(self.say_at, |at| at.min(self.say_at)))
    }

    /// The nodes to which an `Alive` is due now.
    pub(crate) fn due_to_tell(&mut self, now: Mono, config: &Config) -> Vec<NodeId> {
        if self.quiet == 0 || self.say_at > now {
            return Vec::new();
        }
        self.say_at = now.after(config.heartbeat_interval_ns);
        self.partners.keys().copied().collect()
    }

    /// The nodes that have just reached an election timeout of silence.
    pub(crate) fn newly_silent(&mut self, now: Mono, config: &Config) -> Vec<NodeId> {
        let is_due = |partner: &Partner| {
            !partner.is_silent && partner.heard.after(config.election_timeout_ns) <= now
        };
        let due = self.partners.iter_mut().filter(|(_, partner)| is_due(partner));
        due.map(|(node, partner)| {
            partner.is_silent = true;
            *node
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: NodeId = NodeId(2);

    #[test]
    fn silence_and_return_are_each_reported_once() {
        let config =
            Config { heartbeat_interval_ns: 10, election_timeout_ns: 100, ..Config::default() };
        let mut liveness = Liveness::default();
        assert_eq!(liveness.next_deadline(&config), None);
        liveness.fell_silent([TWO].into_iter(), Mono(5));
        assert_eq!(liveness.due_to_tell(Mono(5), &config), [TWO]);
        assert_eq!(liveness.due_to_tell(Mono(14), &config), []);
        assert_eq!(liveness.next_deadline(&config), Some(Mono(15)));
        assert!(!liveness.heard(TWO, Mono(50)));
        assert_eq!(liveness.newly_silent(Mono(149), &config), []);
        assert_eq!(liveness.newly_silent(Mono(150), &config), [TWO]);
        assert_eq!(liveness.newly_silent(Mono(999), &config), []);
        assert!(liveness.heard(TWO, Mono(1_000)));
        assert_eq!(liveness.newly_silent(Mono(2_000), &config), [TWO]);
        liveness.woke();
        assert_eq!(liveness.next_deadline(&config), None);
        liveness.fell_silent([TWO].into_iter(), Mono(3_000));
        assert_eq!(liveness.newly_silent(Mono(4_000), &config), []);
    }
}
