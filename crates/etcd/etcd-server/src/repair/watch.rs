//! The periodic part: notices the damage that any reader has met, and gives up leadership.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_host::{Error, Inspection, Waiter, nanoseconds};
use quorate_raft::{Mono, NodeId};

use crate::members::changes;
use crate::shared::Shared;

/// How long a member with lasting damage leads, if reelected, before its second leadership
/// transfer. The pause then grows.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(5);
/// The longest such pause.
const HAND_OVER_PAUSE_MAX: Duration = Duration::from_hours(1);

/// Looks for damage in the state at each tick.
#[derive(Debug)]
pub(crate) struct DamageWatch {
    /// With known damage: what the log-structured engine remembered of it at the start.
    tolerated: Option<String>,
    is_repairing: bool,
    /// The time of the next leadership transfer, and the pause after it.
    hands_over_at: Mono,
    hand_over_pause: Duration,
    /// The same time for a stalled member, and the number of its transfers.
    stalled_hands_over_at: Mono,
    stalled_hand_overs: usize,
}

impl DamageWatch {
    pub(crate) fn new(shared: &Shared) -> Self {
        let damage = shared.config.known_damage.as_ref().and(shared.state.reader.load().damage());
        Self {
            tolerated: damage.map(|damage| damage.to_string()),
            is_repairing: false,
            hands_over_at: Mono(0),
            hand_over_pause: HAND_OVER_PAUSE,
            stalled_hands_over_at: Mono(0),
            stalled_hand_overs: 0,
        }
    }

    /// Whether a repair needs the next tick.
    pub(crate) fn is_repairing(&self) -> bool {
        self.is_repairing
    }

    pub(crate) fn tick(&mut self, shared: &Arc<Shared>) {
        let damage = shared.state.reader.load().damage();
        let is_repairing = damage.is_some() && shared.state.is_repaired();
        // One step more lets the apply side see that the damage is gone.
        if std::mem::replace(&mut self.is_repairing, is_repairing) || is_repairing {
            shared.ask_for_repair();
        } else if let Some(damage) = damage
            && !shared.replica.receives_snapshot()
            && self.tolerated != Some(damage.to_string())
        {
            // The read has only told its client. The next start can handle the damage.
            shared.host.end(anyhow::Error::new(damage).context("read the state"));
        }
        if shared.replica.status.leads().is_some() {
            self.hand_over(shared);
        }
    }

    /// A stalled leader can serve neither its clients nor a snapshot, so it tries each peer in
    /// turn. One with other lasting damage tries with growing pauses, since the others may have
    /// some too.
    fn hand_over(&mut self, shared: &Arc<Shared>) {
        let now = shared.host.clock.now();
        let is_lasting =
            shared.config.known_damage.is_some() || shared.damage.is_stuck.load(Relaxed);
        if shared.damage.is_stalled.load(Relaxed) {
            if now >= self.stalled_hands_over_at {
                let pause = shared.config.election_timeout * 2;
                self.stalled_hands_over_at = now.after(nanoseconds(pause));
                let turn = self.stalled_hand_overs;
                self.stalled_hand_overs = turn.wrapping_add(1);
                transfer(shared, move |seen| {
                    let able: Vec<_> = changes::successors(seen).map(|peer| peer.node).collect();
                    able.get(turn.checked_rem(able.len())?).copied()
                });
            }
        } else if is_lasting && now >= self.hands_over_at {
            self.hands_over_at = now.after(nanoseconds(self.hand_over_pause));
            self.hand_over_pause = (self.hand_over_pause * 4).min(HAND_OVER_PAUSE_MAX);
            transfer(shared, changes::successor);
        }
    }
}

fn transfer(
    shared: &Arc<Shared>,
    choose: impl FnOnce(&Inspection) -> Option<NodeId> + Send + 'static,
) {
    let server = Arc::clone(shared);
    let seen = move |seen: Result<Inspection, Error>| {
        if let Some(to) = seen.ok().as_ref().and_then(choose) {
            server.replica.transfer_leader(to);
        }
    };
    shared.replica.inspect(Waiter::Call(Box::new(seen)));
}
