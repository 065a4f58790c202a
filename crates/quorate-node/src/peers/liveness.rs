//! Which nodes are there, as far as quiet groups have to know.
//!
//! The members of a quiet group say nothing to each other. So nodes that have such groups say for all of them together that they are there,
//! once in a heartbeat interval. Who has not heard another one for an election timeout tells the groups that rely on it, and who
//! hears it again wakes those that it leads itself: somebody may have missed something.

use std::collections::BTreeMap;

use quorate_raft::{Config, Mono, NodeId};

/// What a node knows of those that it has quiet groups with.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// How many groups are quiet here.
    quiet: usize,
    /// Whoever has a member of one of them, or had of late.
    partners: BTreeMap<NodeId, Partner>,
    /// When to say the next time that this node is there.
    say_at: Mono,
}

/// One other node.
#[derive(Clone, Copy, Debug)]
struct Partner {
    heard: Mono,
    is_silent: bool,
}

impl Liveness {
    /// One more group is quiet, and has these other members.
    pub(crate) fn fell_silent(&mut self, others: impl Iterator<Item = NodeId>, now: Mono) {
        if self.quiet == 0 {
            self.say_at = now;
        }
        self.quiet += 1;
        for node in others {
            self.partners.entry(node).or_insert(Partner { heard: now, is_silent: false });
        }
    }

    /// A group is quiet no more.
    pub(crate) fn woke(&mut self) {
        self.quiet = self.quiet.saturating_sub(1);
        if self.quiet == 0 {
            // Who is silent is not to be noticed again and again.
            self.partners.retain(|_, partner| partner.is_silent);
        }
    }

    /// Something came from a node. Whether it had been silent.
    pub(crate) fn heard(&mut self, node: NodeId, now: Mono) -> bool {
        let Some(partner) = self.partners.get_mut(&node) else { return false };
        partner.heard = now;
        std::mem::take(&mut partner.is_silent)
    }

    /// When to look again.
    pub(crate) fn next_deadline(&self, config: &Config) -> Option<Mono> {
        let there = self.partners.values().filter(|partner| !partner.is_silent);
        let silent_at = there.map(|one| one.heard.after(config.election_timeout_ns)).min();
        (self.quiet > 0).then(|| silent_at.map_or(self.say_at, |at| at.min(self.say_at)))
    }

    /// To whom this node says now that it is there.
    pub(crate) fn due_to_tell(&mut self, now: Mono, config: &Config) -> Vec<NodeId> {
        if self.quiet == 0 || self.say_at > now {
            return Vec::new();
        }
        self.say_at = now.after(config.heartbeat_interval_ns);
        self.partners.keys().copied().collect()
    }

    /// Who has been silent for an election timeout by now, and was not before.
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
    fn who_is_silent_is_named_once_and_who_is_back_as_well() {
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
