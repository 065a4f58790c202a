//! Full disks: a majority decides whether the cluster has room.
//!
//! While any disk is full, the members exchange reports. A full member that the quorum does not
//! need pauses; one that is needed goes on from its reserve, and the leader then raises the alarm
//! NOSPACE, unless it only stands in for an absent member. [`PauseFacts`] has the rule, and
//! `docs/decisions/0063-a-reserve-on-every-disk.md` the reasons.
//!
//! | File | Job |
//! |---|---|
//! | `reports` | the exchange of reports, and the headroom of a quorum |
//! | `pause` | leaving the group's work, and returning to it |
//! | `alarm` | the cluster's alarm for full disks |
//! | `old_alarms` | the alarms that members of earlier releases raise for their disks |

mod alarm;
mod old_alarms;
mod pause;
mod reports;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use quorate_duties::{DiskState, FULL_DISKS_ALARM_ID, Feature, Headroom, PauseFacts};
use quorate_etcd_member::Bug;
use quorate_raft::NodeId;

pub(crate) use self::pause::finding;
use self::reports::Reports;
use crate::messages::RoomReport;
use crate::shared::{
    Shared,
    room::{Heard, Phase, RoomState},
};

/// The leader's state must be smaller by one part in this many of the reserve before a paused
/// member expects to gain room from its entries. A full disk needs as much to have room again.
const SHRUNK_PART: u64 = 4;

/// Takes the next step. To be called at each tick, and after each measurement of a full disk.
pub(crate) fn tick(shared: &Arc<Shared>) {
    if shared.makes(Bug::OneDiskStopsAll) {
        return;
    }
    // Before the lock, which the peers' connections need: this may read the disk.
    let mut alarms = alarm::raised(shared);
    let is_raised = alarms.remove(&NodeId(FULL_DISKS_ALARM_ID));
    let room = &mut *shared.room.lock();
    let disk = shared.config.disk.keys.state();
    old_alarms::observe(shared, &mut room.old_alarms, alarms);
    let is_due = disk.level.is_full() || is_raised || room.old_alarms.needs_reports();
    reports::keep_up(shared, &mut room.exchange, is_due);
    let Some(exchange) = &mut room.exchange else {
        shared.grows_into_reserve.store(false, Relaxed);
        return pause::advance(shared, &mut room.phase, false, None);
    };
    let members = shared.replica.members();
    let me = shared.host.identity.me;
    // Any other member may have started with an outdated list, and be the only voter.
    let needs_news = room.is_behind || disk.is_spent();
    let heard = Reports::new(shared, &members, exchange, room.phase, needs_news);
    let leader = heard.of_leader();
    let mut others = leader.and_then(|it| it.without_you).or_else(|| heard.quorum_without(me));
    let is_voter = members.is_voter(me);
    if !is_voter {
        // No quorum needs a learner, and no alarm protects it.
        others = others.max(others.and(Some(Headroom::Reserve)));
    }
    room.is_behind &= !shared.readiness.serves();
    let mut facts = PauseFacts {
        disk,
        // The backlog of a member that starts may be larger than its reserve.
        is_paused: room.phase != Phase::Running,
        is_behind: room.is_behind || !is_voter,
        may_shrink: may_shrink(shared, disk, leader),
        has_store: shared.config.features().has(Feature::Regions) && !me.is_witness(),
    };
    facts.is_paused = facts.must_pause(others) && !room.owes_disarm;
    room.is_behind |= facts.is_paused && others.is_some();
    // A checkpoint that fails ends the process, and the log can wait for one.
    shared.replica.hold_checkpoints(disk.is_spent() && (facts.is_paused || others.is_none()));
    let is_spared = others.is_some_and(Headroom::has_room);
    if facts.is_paused && is_spared {
        // Before the pause, whose refusals clients do not repeat.
        shared.redirect.begin(shared.host.clock.now());
    }
    pause::advance(shared, &mut room.phase, facts.is_paused, heard.successor());
    let heard = heard.with_own(facts);
    // Refusing its own clients would save nothing while it takes the entries of the others'.
    let grows = is_spared || heard.stands_in(me);
    shared.grows_into_reserve.store(disk.level.is_full() && grows && !is_raised, Relaxed);
    alarm::tend(shared, &heard, is_raised, &room.is_proposing);
    old_alarms::tend(shared, &heard, &room.old_alarms, &room.is_proposing);
    let outgoing = heard.outgoing();
    exchange.others = others;
    reports::send(shared, exchange, outgoing);
}

/// Whether this member would gain room by catching up.
fn may_shrink(shared: &Shared, disk: DiskState, leader: Option<RoomReport>) -> bool {
    let live_bytes = shared.state.sizes.live.load(Relaxed);
    let freed_bytes = leader.map_or(0, |it| live_bytes.saturating_sub(it.live_bytes));
    // A snapshot was admitted because it fits, and may use a part of the reserve on its way.
    freed_bytes > disk.reserve_bytes / SHRUNK_PART || shared.replica.receives_snapshot()
}

/// Takes a peer's report.
pub(crate) fn take_report(shared: &Arc<Shared>, from: NodeId, report: RoomReport) {
    take(shared, from, Heard::Report(report));
}

/// Takes a peer's reply, and returns whether it answers a message of this module.
pub(crate) fn take_reply(shared: &Arc<Shared>, from: NodeId, id: u64, body: &bytes::Bytes) -> bool {
    match id {
        // Only a release that does not know the report answers it.
        reports::CALL_ID => take(shared, from, Heard::OldRelease),
        old_alarms::CALL_ID => old_alarms::take_findings(shared, from, body.clone()),
        _ => return false,
    }
    true
}

/// Forgets the report of a peer whose connection was lost.
pub(crate) fn peer_lost(shared: &Shared, peer: NodeId) {
    let RoomState { exchange: Some(exchange), .. } = &mut *shared.room.lock() else { return };
    exchange.heard.remove(&peer);
}

fn take(shared: &Arc<Shared>, from: NodeId, heard: Heard) {
    if !reports::record(shared, &mut shared.room.lock().exchange, from, heard) {
        return;
    }
    // At the next tick, a writer could have used up much of a reserve.
    let server = Arc::clone(shared);
    shared.host.beside(Box::new(move |has_room| {
        if has_room {
            tick(&server);
        }
    }));
}
