//! [`Shared`]: the state that a member's threads share, and the way to propose a command.
//!
//! Every topic folder builds on this one, so the data that a topic shares between threads is
//! defined here and its logic lives with the topic: `health_checks` and `auth_index` belong to
//! `members`, `maintenance` and `hashes` to the folder `maintenance`, `readiness_gate` to
//! `readiness`, and `calls` and `respondent` to `peer_calls`.

pub(crate) mod advice;
mod auth_index;
mod bootstrap;
mod calls;
pub(crate) mod certified;
pub(crate) mod connections;
mod damage;
mod errors;
mod features;
pub(crate) mod hashes;
mod health_checks;
pub(crate) mod key_count;
mod maintenance;
mod newest_reader;
pub(crate) mod old_copy;
mod proposal_trace;
mod readiness_gate;
pub(crate) mod redirect;
pub(crate) mod room;
pub(crate) mod standby_seen;

pub(crate) use auth_index::AuthIndex;
pub(crate) use bootstrap::BootstrapState;
pub(crate) use calls::{CallGuard, Calls, send};
pub(crate) use connections::{Connections, DiscoveredAddress};
pub(crate) use damage::DamageStatus;
pub(crate) use errors::{reply, server_error};
pub(crate) use hashes::CompactionHashes;
pub(crate) use health_checks::{Check, Failure, HealthChecks, Healthy, Requirement};
pub(crate) use key_count::SharedKeyCount;
pub(crate) use maintenance::{Defragments, SpaceAlarm};
pub(crate) use newest_reader::NewestReader;
pub(crate) use readiness_gate::Readiness;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::BytesMut;
use parking_lot::Mutex;
use quorate_engine::{FileImport, Table};
use quorate_etcd_api::{
    Division, backend::Admitted, metrics::Metrics, open_views::OpenViews, watches::Watches,
};
use quorate_etcd_kv::{
    AUTHOR_FIELD_BYTES_MAX, Command, FEATURE_LEVEL_FIRST, FEATURE_LEVEL_PROMISES, Lessor, Reader,
    Reply, RequestError, Requester, WITNESS_TABLES,
    auth::{Caller, ROOT},
    lessor::Holdings,
    standby::StandbyRefusal,
};
use quorate_etcd_member::{
    AutoCompaction, Bug, Respondent, ServerConfig,
    account::{Account, AppliedState, HashChain},
};
use quorate_host::{
    Host, NewestState, Pending, Replica, StateSource, Waiter, WarningThrottle, oneshot::WakeBatch,
};
use quorate_node::{ProposeError, Scope};
use quorate_raft::{EntryId, Index, NodeId, Term};
use quorate_storage::StateDir;

use self::proposal_trace::ProposalTrace;

/// The interval of [`LeaderTasks::tick`](crate::LeaderTasks::tick).
pub const TICK: Duration = Duration::from_millis(200);

/// The state machine's reply to a command.
pub(crate) type Answered = Result<Reply, RequestError>;

/// The state that the sides share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: ServerConfig,
    /// The configuration gives this cluster a source to follow. Every write asks.
    pub(crate) has_source: bool,
    pub(crate) host: Arc<Host>,
    pub(crate) old_copy: quorate_host::OldCopyGuard,
    /// The group whose state is the key space.
    pub(crate) replica: Arc<Replica>,
    pub(crate) pending: Arc<Pending<Answered, Admitted>>,
    pub(crate) state: Arc<Published>,
    /// The state machine's pending inputs, other than entries.
    pub(crate) machine: Mutex<Vec<MachineInput>>,
    pub(crate) calls: Calls,
    pub(crate) advice: advice::AdviceHooks,
    pub(crate) respondent: OnceLock<Weak<dyn Respondent>>,
    /// The handler of the questions that begin with the byte 1.
    pub(crate) health: OnceLock<Weak<dyn Respondent>>,
    /// The revision that automatic compaction last proposed, and how many proposals in a row had
    /// no effect before.
    pub(crate) compaction_asked: Mutex<(i64, u64)>,
    pub(crate) space_alarm: Mutex<SpaceAlarm>,
    pub(crate) room: Mutex<room::RoomState>,
    /// The disk is full, but the cluster grows, and this member takes its entries.
    pub(crate) grows_into_reserve: AtomicBool,
    pub(crate) defragments: Defragments,
    pub(crate) damage: DamageStatus,
    /// The forecast time until the load is low; 0 without a forecast.
    pub(crate) trough_in_seconds: AtomicU64,
    pub(crate) keys: SharedKeyCount,
    pub(crate) connections: Connections,
    /// The number of hashes being computed for comparisons of members.
    pub(crate) hashes_compared: AtomicU64,
    pub(crate) watches: Arc<Watches>,
    pub(crate) views: Arc<OpenViews>,
    pub(crate) feed: Arc<quorate_etcd_api::feed::Feed>,
    pub(crate) standby_seen: standby_seen::StandbySeen,
    pub(crate) lessor: Mutex<Lessor>,
    pub(crate) lease_holdings: Holdings,
    pub(crate) readiness: Readiness,
    pub(crate) redirect: redirect::Redirect,
    pub(crate) bootstrap: Mutex<BootstrapState>,
    /// The highest feature level that each connected joined store supports, by the store's id.
    pub(crate) joined_levels: Mutex<BTreeMap<u32, u8>>,
    /// `None` unless the member is accountable.
    pub(crate) account: Option<Arc<dyn Account>>,
    pub(crate) certified: certified::CertifiedState,
    pub(crate) auth_index: AuthIndex,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) raft_metrics: Arc<crate::metrics::RaftMetrics>,
    pub(crate) hashes: CompactionHashes,
    /// A membership change is in progress.
    pub(crate) changes_members: AtomicBool,
    /// The number of membership changes that this process has begun to execute.
    pub(crate) changes_begun: AtomicU64,
    pub(crate) health_checks: HealthChecks,
    /// Rate-limits the warning about replacement requests with an unknown directory.
    pub(crate) impostors: Mutex<WarningThrottle>,
    /// The addresses of peers that claim to be members and are missing from the list or differ from
    /// it.
    pub(crate) found: Mutex<BTreeMap<NodeId, DiscoveredAddress>>,
}

/// An input to the state machine from this process, outside the log.
#[derive(Debug)]
pub(crate) enum MachineInput {
    /// A client waits until the compaction up to this revision is purged.
    Purged(i64, Waiter<()>),
    /// Hashing a compaction succeeded or failed.
    Hashed(anyhow::Result<()>),
    /// A job has compacted the engine's files.
    FilesCompacted,
    /// The disk has become low.
    DiskLow,
    /// A step of the repair may be due.
    Repair,
}

impl Shared {
    /// Why a standby with this state refuses writes.
    pub(crate) fn standby_refusal(&self, reader: &Reader) -> Option<StandbyRefusal> {
        if self.has_source { reader.refusal_with_source() } else { reader.standby_refusal() }
    }

    /// Whether this is the state of a standby that has not loaded its source's data.
    pub(crate) fn is_loading(&self, reader: &Reader) -> bool {
        self.standby_refusal(reader) == Some(StandbyRefusal::Loading)
    }

    /// Whether this bug is injected: never without the feature `mutants`.
    pub(crate) fn makes(&self, bug: Bug) -> bool {
        self.config.makes(bug)
    }

    /// The quota in force.
    pub(crate) fn quota_bytes(&self) -> u64 {
        self.state.quota_bytes.load(Relaxed)
    }

    /// The automatic compaction in force.
    pub(crate) fn auto_compaction(&self) -> AutoCompaction {
        self.config.compaction_in_force(self.state.reader.load().storage_settings())
    }

    /// Proposes one of the server's own commands. A `waiter` must return quickly.
    pub(crate) fn propose(
        &self,
        command: &Command,
        scope: Scope,
        waiter: Option<Waiter<Answered>>,
    ) {
        if !self.has_level_for(command) {
            return waiter.into_iter().for_each(refuse);
        }
        let waiter = waiter.map(|waiter| (waiter, None));
        // A command that races with the entry that enables authentication is refused, and retried
        // like a lost one.
        let mut bytes = BytesMut::new();
        if command.needs_caller() && self.state.reader.load().auth().is_enabled() {
            Command::By(Caller::certified(ROOT), Box::new(command.clone())).encode_into(&mut bytes);
        } else {
            command.encode_into(&mut bytes);
        }
        if let Some(time_ms) = self.author_time_ms(command) {
            let is_expiry = matches!(command, Command::LeaseRevoke(_));
            let author = Requester { time_ms, is_expiry, ..Requester::default() };
            bytes.extend_from_slice(author.encode(&mut [0; AUTHOR_FIELD_BYTES_MAX]));
        }
        self.replica.propose(&self.pending, &bytes, scope, waiter);
    }

    /// Proposes a client's command. The caller must keep a sampled call's trace until the reply.
    pub(crate) fn propose_admitted(
        &self,
        command: &Command,
        waiter: Waiter<Answered>,
        admitted: Admitted,
    ) -> Option<Box<ProposalTrace>> {
        if !self.has_level_for(command) {
            refuse(waiter);
            return None;
        }
        let trace = admitted.trace();
        let mut author = [0; AUTHOR_FIELD_BYTES_MAX];
        let author = self
            .author_time_ms(command)
            .map_or(&[][..], |time_ms| admitted.requester(command, time_ms).encode(&mut author));
        let mut room = Some(admitted);
        if self.makes(Bug::RoomGivenBackEarly) {
            room = None;
        }
        if self.makes(Bug::RoomKept) {
            room.take().into_iter().for_each(std::mem::forget);
        }
        if self.makes(Bug::RefusedWithoutLeader) && self.replica.status.leader().is_none() {
            waiter.give(Err(ProposeError::NoLeader.into()), &mut WakeBatch::default());
            return None;
        }
        let waiter = Some((waiter, room));
        let Some(call) = trace else {
            let write = |entry: &mut BytesMut| {
                command.encode_into(entry);
                entry.extend_from_slice(author);
            };
            let bytes = command.encoded_len() + author.len();
            self.replica.propose_in_place(&self.pending, bytes, write, waiter);
            return None;
        };
        let bytes = [&command.encode(), author].concat();
        let stopwatch = self.replica.propose_timed(&self.pending, &bytes, waiter)?;
        Some(Box::new(ProposalTrace { call, stopwatch }))
    }

    /// The time for the author of `command`, if that is recorded.
    fn author_time_ms(&self, command: &Command) -> Option<u64> {
        let has_level = self.state.level.load(Relaxed) >= FEATURE_LEVEL_PROMISES;
        (has_level && command.has_author()).then(|| self.feed.wall_ms())
    }

    /// Has this member put its time into the entries that it appends, if every member at this
    /// feature level reads them. An accountable cluster has no archive to date, and its receipts
    /// stay readable by the tools of earlier releases.
    pub(crate) fn date_entries_at(&self, level: u8) {
        let is_wanted = !self.config.is_accountable && !self.makes(Bug::ArchiveTimesInferred);
        if level >= quorate_etcd_kv::FEATURE_LEVEL_RECORDS && is_wanted {
            self.host.date_entries(Box::new(FeedTime(Arc::clone(&self.feed))));
        }
    }

    /// Whether the cluster's feature level allows a command. The level never falls, so this
    /// member's state is enough to tell.
    fn has_level_for(&self, command: &Command) -> bool {
        let needed = command.level();
        needed <= FEATURE_LEVEL_FIRST
            || self.state.reader.load().feature_level().is_ok_and(|level| needed <= level)
    }

    /// Passes the committed part of the chain to the accountant.
    pub(crate) fn publish_chain(&self, chain: &mut dyn HashChain) {
        // Results are held back before the accountant hears of the entry that asks for that.
        if chain.certifies() {
            self.certified.require(self.state.reader.load());
        }
        chain.publish();
    }

    /// Queues an input for the state machine and wakes it.
    pub(crate) fn tell_machine(&self, input: MachineInput) {
        self.machine.lock().push(input);
        self.replica.wake_machine();
    }

    /// How long a request may take (etcd: `ReqTimeout`).
    pub(crate) fn request_timeout(&self) -> Duration {
        self.host.config.request_timeout
    }
}

/// The feed's wall clock, which a simulator replaces.
#[derive(Debug)]
struct FeedTime(Arc<quorate_etcd_api::feed::Feed>);

impl quorate_host::EntryClock for FeedTime {
    fn wall_ms(&self) -> u64 {
        self.0.wall_ms()
    }
}

fn refuse(waiter: Waiter<Answered>) {
    waiter.give(Err(ProposeError::Refused.into()), &mut WakeBatch::default());
}

/// The newest state that is visible to reads.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) reader: NewestReader,
    pub(crate) sizes: Sizes,
    /// The feature level, without a read.
    pub(crate) level: AtomicU8,
    /// The quota in force in that state.
    pub(crate) quota_bytes: AtomicU64,
    /// Whether that state has a quota or a rate in force.
    pub(crate) division: Division,
    /// Whether this member repairs table files by the rows of a peer.
    pub(crate) takes_rows: bool,
}

/// How large the state is, as the apply side last saw it, in bytes.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    pub(crate) total: AtomicU64,
    pub(crate) live: AtomicU64,
    /// Whether the engine is log-structured.
    pub(crate) is_in_tables: AtomicBool,
    /// Memtables that only readers of older states keep in memory.
    pub(crate) pinned: AtomicU64,
    /// Files that only readers of older states keep on disk.
    pub(crate) retained: AtomicU64,
    /// How far flushes and compaction are behind, in thousandths.
    pub(crate) pressure: AtomicU64,
}

impl Sizes {
    /// The disk space that is held against readers of older states. redb cannot tell their part of
    /// its file.
    pub(crate) fn held_for_views(&self) -> u64 {
        if self.is_in_tables.load(Relaxed) { &self.retained } else { &self.total }.load(Relaxed)
    }
}

impl AppliedState for Published {
    fn reader(&self) -> Arc<Reader> {
        self.reader.load()
    }

    fn live_bytes(&self) -> u64 {
        self.sizes.live.load(Relaxed)
    }

    fn quota_bytes(&self) -> u64 {
        self.quota_bytes.load(Relaxed)
    }
}

impl StateSource for Published {
    fn newest(&self) -> NewestState {
        let held_bytes = self.sizes.live.load(Relaxed);
        let reader = self.reader.load();
        // Either reading of the size may belong to the previous run.
        let held_bytes = held_bytes.max(self.sizes.live.load(Relaxed));
        let applied = reader.applied();
        let applied = EntryId { term: Term(applied.term), index: Index(applied.index) };
        NewestState {
            view: Arc::clone(reader.view()),
            tables: reader.tables(),
            applied,
            held_bytes,
        }
    }

    fn witness_tables(&self) -> Vec<Table> {
        WITNESS_TABLES.to_vec()
    }

    fn survives_damage(&self) -> bool {
        self.is_repaired()
    }

    fn is_sendable(&self) -> bool {
        !self.reader.load().is_incomplete()
    }

    fn import_files(&self, dir: &StateDir) -> Option<Box<dyn FileImport>> {
        Some(quorate_etcd_disk::state::import_files(dir))
    }
}
