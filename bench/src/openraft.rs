//! Three members of crate `openraft` 0.9. It has no core that can be stepped: its tasks run on a runtime of one thread, and a message is a call
//! of the receiver. So its figure includes channels and task switches. It has no pre-vote.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    io::Cursor,
    ops::RangeBounds,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use ::openraft::{
    BasicNode, Config, Entry, EntryPayload, LogId, LogState, Raft, RaftLogReader, RaftNetwork,
    RaftNetworkFactory, RaftSnapshotBuilder, Snapshot, SnapshotMeta, SnapshotPolicy, StorageError,
    StoredMembership, Vote,
    error::{Infallible, InstallSnapshotError, RPCError, RaftError},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest,
        InstallSnapshotResponse, VoteRequest, VoteResponse,
    },
    storage::{LogFlushed, RaftLogStorage, RaftStateMachine},
};
use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

const SNAPSHOT_EVERY: u64 = 65_536;

::openraft::declare_raft_types!(Types: D = Bytes, R = u8);

type Stored<T> = Result<T, StorageError<u64>>;
type Called<T, E = Infallible> = Result<T, RPCError<u64, BasicNode, RaftError<u64, E>>>;
type Meta = SnapshotMeta<u64, BasicNode>;

/// Three members, of which the first leads.
pub struct Trio {
    runtime: Runtime,
    leader: Raft<Types>,
    network: Network,
}

impl Trio {
    /// Has member 1 lead.
    pub fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
        let network = Network::default();
        let leader = runtime.block_on(elect(&network));
        Self { runtime, leader, network }
    }
}

async fn elect(network: &Network) -> Raft<Types> {
    let config = Arc::new(Config {
        enable_tick: false,
        // Also how long a call may take.
        heartbeat_interval: 10_000,
        election_timeout_min: 20_000,
        election_timeout_max: 30_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
        ..Config::default()
    });
    for id in 1..=3 {
        let log = Log::default();
        let machine = Machine::default();
        let member = Raft::new(id, Arc::clone(&config), network.clone(), log, machine).await;
        network.members().insert(id, member.expect("a fresh member"));
    }
    let leader = network.members()[&1].clone();
    leader.initialize(BTreeSet::from([1, 2, 3])).await.expect("a fresh cluster");
    leader.wait(None).applied_index(Some(1), "its first entry").await.expect("an election");
    leader
}

impl super::Cluster for Trio {
    fn round(&mut self, count: usize) -> u64 {
        self.runtime.block_on(async {
            let mut answers = Vec::with_capacity(count);
            for _ in 0..count {
                let answer = self.leader.client_write_ff(Bytes::from(vec![7; 16])).await;
                answers.push(answer.expect("a running member"));
            }
            for answer in answers {
                answer.await.expect("an answer").expect("a leader");
            }
        });
        count as u64
    }

    fn messages(&self) -> u64 {
        2 * self.network.calls.load(Relaxed)
    }
}

#[derive(Clone, Default)]
struct Network {
    members: Arc<Mutex<BTreeMap<u64, Raft<Types>>>>,
    calls: Arc<AtomicU64>,
}

impl Network {
    fn members(&self) -> MutexGuard<'_, BTreeMap<u64, Raft<Types>>> {
        self.members.lock().expect("no panic")
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _: &BasicNode) -> Connection {
        Connection { to: self.members()[&target].clone(), calls: Arc::clone(&self.calls) }
    }
}

struct Connection {
    to: Raft<Types>,
    calls: Arc<AtomicU64>,
}

impl RaftNetwork<Types> for Connection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Called<AppendEntriesResponse<u64>> {
        self.calls.fetch_add(1, Relaxed);
        Ok(self.to.append_entries(request).await.expect("a running member"))
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Called<VoteResponse<u64>> {
        Ok(self.to.vote(request).await.expect("a running member"))
    }

    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Called<InstallSnapshotResponse<u64>, InstallSnapshotError> {
        unreachable!("no member lags")
    }
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<BTreeMap<u64, Entry<Types>>>>);

impl Log {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<u64, Entry<Types>>> {
        self.0.lock().expect("no panic")
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Stored<Vec<Entry<Types>>> {
        Ok(self.entries().range(range).map(|(_, entry)| entry.clone()).collect())
    }
}

/// No member starts twice, so what is read only at a start is not kept.
impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Stored<LogState<Types>> {
        Ok(LogState::default())
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, _: &Vote<u64>) -> Stored<()> {
        Ok(())
    }

    async fn read_vote(&mut self) -> Stored<Option<Vote<u64>>> {
        Ok(None)
    }

    async fn append<I>(&mut self, entries: I, flushed: LogFlushed<Types>) -> Stored<()>
    where
        I: IntoIterator<Item = Entry<Types>> + Send,
    {
        self.entries().extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Stored<()> {
        self.entries().split_off(&from.index);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId<u64>) -> Stored<()> {
        let mut entries = self.entries();
        *entries = entries.split_off(&(upto.index + 1));
        Ok(())
    }
}

/// A state machine that knows only how far it is.
#[derive(Clone, Default)]
struct Machine(Meta);

impl Machine {
    fn apply_one(&mut self, entry: Entry<Types>) -> u8 {
        self.0.last_log_id = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Normal(content) => return content[0],
            EntryPayload::Membership(members) => {
                self.0.last_membership = StoredMembership::new(Some(entry.log_id), members);
            }
            EntryPayload::Blank => {}
        }
        0
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        Ok(Snapshot { meta: self.0.clone(), snapshot: Box::default() })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Stored<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        Ok((self.0.last_log_id, self.0.last_membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Stored<Vec<u8>>
    where
        I: IntoIterator<Item = Entry<Types>> + Send,
    {
        Ok(entries.into_iter().map(|entry| self.apply_one(entry)).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        Ok(None)
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Cursor<Vec<u8>>>> {
        unreachable!("no member lags")
    }

    async fn install_snapshot(&mut self, _: &Meta, _: Box<Cursor<Vec<u8>>>) -> Stored<()> {
        unreachable!("no member lags")
    }
}
