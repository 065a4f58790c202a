//! What a member of an accountable cluster refuses of its peers, so that a liar can neither stop
//! it nor make it grow. Plain Raft has no screen.
//!
//! | File | Checks | When |
//! |---|---|---|
//! | `sizes` | the lists and numbers in a message | on the transport's thread, before any queue |
//! | `raft` | terms, leaders, the log's tail, forwarded proposals | on the Raft loop, before the core |
//! | `commands` | each command by itself, and against the state | before the log; when it is applied |
//! | `snapshot` | every row of a snapshot | in a job, before the core hears of it |
//! | `hearsay` | a peer's word that this member must stop | at a handshake |
//!
//! A check must never refuse an honest leader for good, and an honest leader may have inherited a
//! liar's term and log. So what cannot be bounded by a constant is bounded by a rate.

pub(crate) mod commands;
pub(crate) mod hearsay;
pub(crate) mod raft;
pub(crate) mod sizes;
pub(crate) mod snapshot;

use std::{path::Path, sync::Arc};

use parking_lot::Mutex;
use quorate_accountable::PeerAnomaly;
use quorate_etcd_server::account::AppliedState;
use quorate_host::{PeerFault, PeerScreen};
use quorate_node::PeerMessage;
use quorate_raft::{Core, EntryId, Index, Mono, NodeId, View};
use quorate_storage::snapshot::Base;
use quorate_vfs::Vfs;

pub use self::commands::ACCOUNTABLE_REQUEST_BYTES_MAX;
use self::raft::{RaftScreen, Situation};
use crate::account::{AccountLink, Anomalies};

/// A snapshot may hold this many quotas, and [`SNAPSHOT_SPARE_BYTES`].
const SNAPSHOT_QUOTAS_MAX: u64 = 4;
/// Room for the writes that were in flight when a small quota was reached.
const SNAPSHOT_SPARE_BYTES: u64 = 256 << 20;

/// The host holds it, so it holds no [`AccountLink`], which holds the host.
#[derive(Debug)]
pub(crate) struct Screen {
    raft: Mutex<RaftScreen>,
    anomalies: Arc<Anomalies>,
    state: Arc<dyn AppliedState>,
    vfs: Arc<dyn Vfs>,
    quota_flag_bytes: u64,
}

impl Screen {
    pub(crate) fn new(account: &AccountLink) -> Self {
        let anomalies = Arc::clone(&account.anomalies);
        Self {
            raft: Mutex::new(RaftScreen::new(Arc::clone(&anomalies))),
            anomalies,
            state: Arc::clone(&account.member.state),
            vfs: Arc::clone(&account.member.replica.host.vfs),
            quota_flag_bytes: account.member.quota_flag_bytes,
        }
    }

    /// The quota that peers are held to. It is never below the flag: a liar could lower the
    /// setting, so that an honest leader is refused.
    fn quota_bytes(&self) -> u64 {
        self.state.quota_bytes().max(self.quota_flag_bytes)
    }
}

impl PeerScreen for Screen {
    fn admit(
        &self,
        now: Mono,
        group: (&Core, Index),
        from: NodeId,
        message: PeerMessage,
    ) -> Option<PeerMessage> {
        let (core, applied) = group;
        let live_bytes = self.state.live_bytes();
        let quota_bytes = self.quota_bytes();
        let situation = Situation { now, core, applied, live_bytes, quota_bytes };
        self.raft.lock().admit(&situation, from, message)
    }

    fn stepped(&self, view: &View<'_>) {
        self.raft.lock().note_leader(view);
    }

    fn refused(&self, from: NodeId, fault: PeerFault) {
        let anomaly = match fault {
            PeerFault::Message => PeerAnomaly::Contradictory,
            PeerFault::Command => PeerAnomaly::BadCommand,
            PeerFault::Snapshot => PeerAnomaly::BadSnapshot,
        };
        self.anomalies.count(from, anomaly);
    }

    fn snapshot_bytes_max(&self) -> u64 {
        self.quota_bytes().saturating_mul(SNAPSHOT_QUOTAS_MAX).saturating_add(SNAPSHOT_SPARE_BYTES)
    }

    fn check_snapshot(
        &self,
        file: &Path,
        base: Option<&Base>,
        last: EntryId,
    ) -> anyhow::Result<()> {
        let offered = snapshot::read(&*self.vfs, file, base)?;
        snapshot::check(&offered, &self.state.reader(), last)
    }
}
