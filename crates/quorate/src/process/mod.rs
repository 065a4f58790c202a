//! The state that a member's groups share, whether threads or a simulator drive it.

mod addresses;
mod answers;
mod appliers;
mod balance;
mod calls;
mod factory;
mod fence;
mod group;
mod incarnations;
mod initial_state;
mod leader;
mod log_budget;
mod notices;
mod old_copy;
mod other_clusters;
mod peers;
mod probes;
mod relay;
mod removals;
mod replicas;
mod reports;
mod restoring;
mod retention;
mod retirement;
mod room;
mod roster;
mod routes;
mod second_start;
mod session_clock;
mod shutdown;
mod signal;
mod spare;
mod stall;
mod vetting;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context;
use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use quorate_host::{Activity, Host, Observed, Observer, OldCopyGuard, SYSTEM_GROUP, nanoseconds};
use quorate_raft::{GroupId, Mono, NodeId};
use tracing::{Span, error_span};

use self::{
    appliers::Appliers, calls::Calls, other_clusters::OtherClusters, peers::PeerBook,
    replicas::Absent, reports::Reports, signal::Ended,
};
pub(crate) use self::{
    calls::{Question, decode_hash, decode_progress},
    factory::GroupSettings,
    group::{AnyState, Group, Surroundings},
    initial_state::Beginning,
    replicas::{ReplicaPhase, attach},
    restoring::Progress,
    retirement::HANGS,
    roster::{Roster, successor},
    routes::Router,
    signal::News,
};
use crate::{Config, Error, replicated::Records, startup::LocalFile};

/// One member.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) config: Config,
    pub(crate) host: Arc<Host>,
    /// The group that holds the records.
    pub(crate) first: Arc<Group>,
    groups: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    pub(crate) appliers: Arc<Appliers>,
    absent: Mutex<Absent>,
    set_aside: Mutex<retention::Retention>,
    restores: Mutex<restoring::Restores>,
    proposed: Mutex<answers::Proposed>,
    /// A random number, so that a reply to an earlier run matches nothing.
    run: u64,
    notices: Mutex<notices::Notices>,
    rooms: Mutex<room::Rooms>,
    probes: Mutex<probes::Probes>,
    addresses: Mutex<addresses::Addresses>,
    /// The groups whose messages are dropped, because this member has left them.
    muted: ArcSwap<BTreeSet<GroupId>>,
    /// Read-locked by jobs that change a replica's files, so that the member's end can wait.
    pub(crate) working: RwLock<()>,
    /// Held by a program's call that creates or opens a replica.
    pub(crate) opening: Mutex<()>,
    /// Held while the program deletes a replica's files, so that it hits none of a later one.
    deleting: Mutex<()>,
    pub(crate) local: Mutex<LocalFile>,
    /// Held while that file is written.
    writing_local: Mutex<()>,
    router: Arc<Router>,
    /// The records from which its routes were made.
    routed: Mutex<Arc<Records>>,
    rounds: Mutex<balance::Rounds>,
    peers: Mutex<PeerBook>,
    calls: Calls,
    vetting: Mutex<vetting::Vetting>,
    /// Whether a member is known to run release 0.6.0 of the library, or an earlier one.
    pub(crate) has_earlier_release: AtomicBool,
    reports: Mutex<Reports>,
    other_clusters: Mutex<OtherClusters>,
    old_copy: OldCopyGuard,
    second_start: Mutex<second_start::SecondStart>,
    /// The removed nodes that are still in the first group, and since when these are the ones.
    leaving: Mutex<(Mono, BTreeSet<NodeId>)>,
    pub(crate) news: Arc<News>,
    pub(crate) ended: Ended,
    /// Whether one of its state machines waits for an async runtime.
    pub(crate) needs_executor: AtomicBool,
    /// Whether it is stopped by a call that leaves that runtime running.
    pub(crate) stops_async: Arc<AtomicBool>,
    pub(crate) counters: Arc<Counters>,
    /// The span of the member's threads.
    pub(crate) span: Span,
}

impl Process {
    /// `number` is random.
    pub(crate) fn new(
        config: Config,
        groups: BTreeMap<GroupId, Arc<Group>>,
        local: LocalFile,
        router: Arc<Router>,
        counters: Arc<Counters>,
        number: u64,
    ) -> anyhow::Result<Self> {
        let first = Arc::clone(groups.get(&SYSTEM_GROUP).context("there is no first group")?);
        let me = first.replica.host.identity.me;
        let node = format!("{:x}", me.0);
        let this = Self {
            // At this level, no filter drops the span and keeps its events.
            span: error_span!(parent: None, "quorate", member = config.me, %node),
            needs_executor: AtomicBool::new(config.groups.needs_executor),
            addresses: Mutex::new(addresses::Addresses::new(&config, &local, me)),
            config,
            host: Arc::clone(&first.replica.host),
            news: Arc::clone(&first.news),
            appliers: Arc::new(Appliers::new(first.replica.host.clock.clone())),
            absent: Mutex::default(),
            set_aside: Mutex::default(),
            restores: Mutex::default(),
            proposed: Mutex::default(),
            run: number,
            notices: Mutex::default(),
            rooms: Mutex::default(),
            probes: Mutex::default(),
            muted: ArcSwap::default(),
            working: RwLock::default(),
            opening: Mutex::default(),
            old_copy: OldCopyGuard::of(&first.replica.host),
            first,
            groups: RwLock::new(groups),
            deleting: Mutex::default(),
            local: Mutex::new(local),
            writing_local: Mutex::default(),
            router,
            routed: Mutex::default(),
            rounds: Mutex::default(),
            peers: Mutex::default(),
            calls: Calls::new(number),
            vetting: Mutex::default(),
            has_earlier_release: AtomicBool::new(false),
            reports: Mutex::default(),
            other_clusters: Mutex::default(),
            second_start: Mutex::default(),
            leaving: Mutex::default(),
            ended: Ended::default(),
            stops_async: Arc::default(),
            counters,
        };
        this.note_releases();
        Ok(this)
    }

    pub(crate) fn group(&self, id: GroupId) -> Option<Arc<Group>> {
        self.groups.read().get(&id).cloned()
    }

    /// All groups here, beginning with the first.
    pub(crate) fn groups(&self) -> Vec<Arc<Group>> {
        self.groups.read().values().cloned().collect()
    }

    pub(crate) fn group_count(&self) -> usize {
        self.groups.read().len()
    }

    /// Does the periodic work. One thread calls it, every 200 ms and when [`News`] wakes it.
    ///
    /// # Errors
    /// This member was removed, or the disk failed.
    pub(crate) fn tick(self: &Arc<Self>) -> anyhow::Result<()> {
        self.host.tick();
        let groups = self.groups();
        let further = groups.get(1..).unwrap_or_default();
        let stalls = groups.iter().filter(|group| stall::tend(group)).count();
        self.tend_room(&groups);
        log_budget::divide(&groups, &self.first.reserve);
        // The fence sees these records or later ones, before any step that relies on it.
        let records = self.records();
        self.tend_fence();
        self.update_routes(false);
        self.meet()?;
        self.tell_own_address();
        self.old_copy.tick(&**self);
        self.reconcile(self.host.clock.now(), records.as_ref(), further);
        let records = records.unwrap_or_default();
        self.tend_restores(&records);
        self.tend_polls(&records, further);
        self.exchange_notices(stalls > 0);
        self.exchange_reports();
        self.tend_vetting();
        let records = self.records().unwrap_or_default();
        let mut turns = leader::MOVES_MAX;
        for group in further {
            if self.is_current(&records, group)
                && !group.is_fenced()
                && !records.retires(group.replica.group.0, self.host.identity.me)
            {
                leader::tend(self, group, &records, false, &mut turns);
            }
        }
        leader::tend(self, &self.first, &records, self.needs_removed_nodes(&records), &mut 1);
        self.spread_leaders(&records, &groups);
        self.news.signal.fire();
        self.first.shutdown.note_progress();
        Ok(())
    }

    /// Whether this member proposes commands of `version` by itself. One without a factory does
    /// not, so that its cluster keeps the way back to an earlier release.
    pub(crate) fn chooses(&self, version: u8) -> bool {
        self.config.groups.factory.is_some() && self.host.command_version() >= version
    }

    /// Changes the file `library` durably.
    fn change_local(&self, change: impl FnOnce(&mut LocalFile)) -> anyhow::Result<()> {
        let _alone = self.writing_local.lock();
        let mut local = self.local.lock().clone();
        change(&mut local);
        local.write(&*self.host.vfs, &self.config.data_dir)?;
        *self.local.lock() = local;
        Ok(())
    }

    /// Wakes all waiting tasks because the member has ended, or is ending.
    pub(crate) fn announce_end(&self) {
        self.first.shutdown.begin();
        self.first.shutdown.cancel_restores();
        self.ended.happen();
        self.first.shutdown.note_progress();
        self.news.announce();
        self.groups().iter().for_each(|group| group.changes.fire());
    }

    /// Waits for the next announcement or tick, before a request is repeated.
    pub(crate) async fn pause(&self) -> Result<(), Error> {
        let mut has_waited = false;
        self.until(Duration::MAX, || std::mem::replace(&mut has_waited, true).then_some(())).await
    }

    /// Waits until `look` returns `Some`. It is called after each announcement and each tick.
    pub(crate) async fn until<T>(
        &self,
        timeout: Duration,
        mut look: impl FnMut() -> Option<T>,
    ) -> Result<T, Error> {
        let began = self.host.clock.now();
        loop {
            let next = self.news.signal.next();
            if let Some(found) = look() {
                return Ok(found);
            } else if self.ended.is_over() {
                return Err(Error::Stopped);
            } else if self.host.clock.elapsed(began) >= timeout {
                return Err(Error::Timeout);
            }
            next.await;
        }
    }

    /// Runs `work`, which may block, in a job.
    pub(crate) async fn beside<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let span = self.span.clone();
        crate::threads::unblock(&*self.host.jobs, name, move || span.in_scope(work)).await
    }

    /// A random number from the system, or from a simulator.
    pub(crate) fn draw(&self) -> Result<u64, Error> {
        self.host.vfs.random().map_err(|_| Error::Faulted)
    }
}

/// Counters over all groups since the start.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) log_syncs: AtomicU64,
    pub(crate) log_sync_ns: AtomicU64,
    pub(crate) log_bytes: AtomicU64,
    pub(crate) failed_proposals: AtomicU64,
    pub(crate) failed_reads: AtomicU64,
    pub(crate) leader_changes: AtomicU64,
    pub(crate) failed_snapshots: AtomicU64,
    pub(crate) snapshots_sent: AtomicU64,
    pub(crate) snapshots_installed: AtomicU64,
    pub(crate) state_mismatches: AtomicU64,
}

impl Observer for Counters {
    #[allow(clippy::wildcard_enum_match_arm, reason = "the library counts only these")]
    fn observe(&self, observed: Observed) {
        let counter = match observed {
            Observed::LogSynced(took) => {
                self.log_sync_ns.fetch_add(nanoseconds(took), Relaxed);
                &self.log_syncs
            }
            Observed::LogWritten(bytes) => return self.log_bytes.store(bytes, Relaxed),
            Observed::ProposalFailed => &self.failed_proposals,
            Observed::ReadFailed => &self.failed_reads,
            Observed::LeaderChanged => &self.leader_changes,
            Observed::Ended(Activity::Sending(_), Some(_)) => &self.snapshots_sent,
            Observed::Ended(Activity::Installing, Some(_)) => &self.snapshots_installed,
            _ => return,
        };
        counter.fetch_add(1, Relaxed);
    }
}
