//! What a member knows about the room on the cluster's disks; the folder `room` decides by it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicBool},
};

use quorate_duties::Headroom;
use quorate_raft::{Mono, NodeId};

use crate::messages::RoomReport;

/// A member's view of the disks, and its own part.
#[derive(Debug, Default)]
pub(crate) struct RoomState {
    pub(crate) phase: Phase,
    /// The member has paused because of the others' reports, and has not caught up since.
    pub(crate) is_behind: bool,
    /// The member has an alarm of an earlier release to clear, and must not pause before.
    pub(crate) owes_disarm: bool,
    /// `None` while no disk is known to be full.
    pub(crate) exchange: Option<Exchange>,
    /// A change of the alarm is in flight.
    pub(crate) is_proposing: Arc<AtomicBool>,
    pub(crate) old_alarms: OldAlarms,
}

/// Whether a member takes entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// It has not looked at its disk yet.
    #[default]
    Starting,
    Running,
    /// Since this time it refuses new calls, hands over leadership, and finishes the calls that
    /// have begun.
    Leaving(Mono),
    Paused,
}

/// The exchange of reports, which lasts while any disk is full.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// Missing reports are awaited until then.
    pub(crate) awaits_until: Mono,
    /// It ends then, unless a disk is still full.
    pub(crate) ends_at: Mono,
    /// Each peer's last answer, and its time.
    pub(crate) heard: BTreeMap<NodeId, (Heard, Mono)>,
    /// The time of the last reports, and what each peer was told, apart from the state's size.
    pub(crate) sent: (Mono, Vec<(NodeId, RoomReport)>),
    /// The headroom of a quorum without this member, at the last decision.
    pub(crate) others: Option<Headroom>,
}

/// A peer's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Heard {
    Report(RoomReport),
    /// It runs a release that sends no reports.
    OldRelease,
}

/// The NOSPACE alarms that have members' ids.
#[derive(Debug, Default)]
pub(crate) struct OldAlarms {
    /// The members that had one at the last look; `None` while this member does not serve.
    pub(crate) raised: Option<BTreeSet<NodeId>>,
    /// Those that appeared since the start and whose cause is being asked for, with the deadline.
    pub(crate) unexplained: BTreeMap<NodeId, Mono>,
    /// Those that an earlier release has raised for its full disk.
    pub(crate) for_disks: BTreeSet<NodeId>,
}
