//! Node-level liveness, which a driver must track and report for quiet members
//! ([`quorate_raft::View::is_quiet`]).
//!
//! Real nodes exchange pings continuously, once for all their common groups. Here these are not
//! messages: once per heartbeat interval the simulator checks which nodes can reach which.

use quorate_raft::{Role, View};

use super::plan::MEMBERS_MAX;
use super::run::Run;
use super::tape::Act;
use crate::core::world::{Violation, id_of};

/// Each node's knowledge of its peers' liveness.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Presence {
    /// The time at which it last heard from each peer.
    heard: [[u64; MEMBERS_MAX]; MEMBERS_MAX],
    /// The peers that it considers silent, as a bit set of seats.
    silent: [u8; MEMBERS_MAX],
}

impl Presence {
    /// Records that the node at `seat` heard from `peer`. Returns whether it had considered it
    /// silent.
    fn hear(&mut self, seat: usize, peer: usize, now: u64) -> bool {
        let (Some(heard), Some(silent)) = (self.heard.get_mut(seat), self.silent.get_mut(seat))
        else {
            return false;
        };
        if let Some(at) = heard.get_mut(peer) {
            *at = now;
        }
        let was_silent = *silent >> peer & 1 == 1;
        *silent &= !(1 << peer);
        was_silent
    }

    /// Records that the node at `seat` did not hear from `peer`. Returns whether the peer has just
    /// become silent, after `timeout_ns`.
    fn miss(&mut self, seat: usize, peer: usize, now: u64, timeout_ns: u64) -> bool {
        let heard = self.heard.get(seat).and_then(|heard| heard.get(peer)).copied().unwrap_or(0);
        let Some(silent) = self.silent.get_mut(seat) else { return false };
        let is_news = *silent >> peer & 1 == 0 && now - heard >= timeout_ns;
        *silent |= u8::from(is_news) << peer;
        is_news
    }
}

impl Run<'_> {
    /// Exchanges pings between all nodes, and notifies quiet members of changes.
    pub(crate) fn exchange_signs(&mut self) -> Result<(), Violation> {
        self.arm_signs();
        let members = self.plan.members();
        for seat in 0..members {
            for peer in (0..members).filter(|peer| *peer != seat) {
                if self.is_there(seat) {
                    self.listen(seat, peer)?;
                }
            }
        }
        Ok(())
    }

    fn is_there(&self, seat: usize) -> bool {
        let is_paused = self.paused_until.get(seat).is_some_and(|until| *until > self.now);
        self.world.running(seat).is_some() && !is_paused
    }

    fn listen(&mut self, seat: usize, peer: usize) -> Result<(), Violation> {
        let timeout_ns = self.plan.config.election_timeout_ns;
        let is_heard = self.is_there(peer) && !self.network.is_cut(peer, seat);
        let quiet = self.world.view(seat).filter(|view| view.is_quiet);
        let leads = |view: View<'_>| view.role == Role::Leader;
        if is_heard {
            let is_back = self.presence.hear(seat, peer, self.now);
            if is_back && quiet.is_some_and(leads) {
                return self.act(seat, Act::Wake);
            }
        } else if self.presence.miss(seat, peer, self.now, timeout_ns)
            && quiet.is_some_and(|view| view.leader == Some(id_of(peer)))
        {
            return self.act(seat, Act::Silent { peer });
        }
        Ok(())
    }
}
