//! Clusters whose members have loopback addresses and a port for each test.

use std::path::PathBuf;

use quorate::{Hosted, MemberRole, RestoreOptions};
use quorate_test_support::{PATIENCE, Wait};
use serde::{Deserialize, Serialize};

use super::*;

/// Remembers every number.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Numbers(pub(crate) Vec<u64>);

impl Machine for Numbers {
    type Command = u64;
    type Answer = usize;
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<usize>, BoxError> {
        Ok(batch.map(|_index, number| {
            self.0.push(number);
            self.0.len()
        }))
    }
}

pub(crate) type Node = Replica<Numbers>;

pub(crate) struct Cluster {
    pub(crate) root: TempDir,
    port: u16,
    initial_members: u64,
}

impl Cluster {
    pub(crate) fn new(port: u16, initial_members: u64) -> Self {
        Self { root: tempfile::tempdir().unwrap(), port, initial_members }
    }

    pub(crate) fn address(&self, id: u64) -> String {
        address(id).replace(":2380", &format!(":{}", self.port))
    }

    pub(crate) fn dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    /// A later member joins through the last initial member.
    pub(crate) fn config(&self, id: u64) -> Config {
        let config = if id <= self.initial_members {
            Config::founder(
                self.dir(id),
                id,
                (1..=self.initial_members).map(|id| (id, self.address(id))),
            )
        } else {
            Config::join(self.dir(id), id, self.address(id), [self.address(self.initial_members)])
        };
        config.request_timeout(PATIENCE).snapshot_count(4).wal_segment_bytes(1 << 20)
    }

    pub(crate) fn start(&self, id: u64) -> Node {
        started(self.config(id))
    }

    pub(crate) fn start_all(&self) -> Vec<Node> {
        (1..=self.initial_members).map(|id| self.start(id)).collect()
    }
}

pub(crate) fn started(config: Config) -> Node {
    config.launch(Numbers::default()).unwrap()
}

pub(crate) fn forced(config: Config) -> Node {
    block_on(config.open(Start::Force, Numbers::default())).unwrap()
}

pub(crate) fn restored(
    config: Config,
    backup: &Path,
    options: RestoreOptions,
) -> Result<Node, FatalError> {
    block_on(config.open(Start::Restore(backup.into(), options), Numbers::default()))
}

/// The error of a start that fails, with a short timeout for asking the other members.
pub(crate) fn refusal(config: Config) -> String {
    let config = config.request_timeout(Duration::from_millis(300));
    config.launch(Numbers::default()).unwrap_err().to_string()
}

pub(crate) async fn add(member: &Node, numbers: std::ops::Range<u64>) {
    for number in numbers {
        member.propose(&number).await.unwrap();
    }
}

/// Asserts that the member has exactly the numbers below `count`.
pub(crate) async fn has(member: &Node, count: u64) {
    let numbers = member.read(|numbers| numbers.0.clone()).await.unwrap();
    assert_eq!(numbers, (0..count).collect::<Vec<_>>(), "member {}", member.id());
}

/// Cuts these members' logs, so that a member that is far behind needs a snapshot.
pub(crate) async fn cut<M: Machine>(members: &[Replica<M>]) {
    for member in members {
        member.read(|_| ()).await.unwrap();
        member.take_snapshot().await.unwrap();
    }
}

/// Waits until exactly these members are listed, all as voters.
pub(crate) async fn voters<M: StateMachine>(member: &Member<M>, ids: &[u64]) {
    let mut changes = member.subscribe();
    let wanted: Vec<_> = ids.iter().map(|id| (*id, MemberRole::Voter)).collect();
    let wait = async {
        while let Some(view) = changes.next().await {
            if view.members.iter().map(|it| (it.id, it.role)).eq(wanted.iter().copied()) {
                return true;
            }
        }
        false
    };
    let outcome = tokio::time::timeout(PATIENCE, wait).await;
    assert_eq!(outcome, Ok(true), "{:?}", member.members());
}

/// Has a member remove itself, and returns the call once that is recorded.
pub(crate) async fn begin_own_removal<M: Machine>(
    member: &Replica<M>,
) -> tokio::task::JoinHandle<Result<(), quorate::Error>> {
    let caller = member.clone();
    let call = tokio::spawn(async move { caller.remove_member(caller.id()).await });
    let is_recorded = |it: &quorate::MemberDetails| it.role == MemberRole::Leaving;
    until(async || member.members().iter().filter(|it| it.id == member.id()).any(is_recorded))
        .await;
    call
}

pub(crate) fn metric<M: StateMachine>(member: &Member<M>, name: &str) -> u64 {
    let sample = member.metrics().into_iter().find(|it| it.name == name).unwrap();
    sample.value.to_string().parse().unwrap()
}

pub(crate) async fn open(member: &Node, group: u64) -> Node {
    open_as(member, group, Numbers::default()).await.unwrap()
}

pub(crate) async fn open_as<M: Machine>(
    member: &Node,
    group: u64,
    machine: M,
) -> Result<Replica<M>, FatalError> {
    member.open_group(group, Hosted::new(machine)).await.map(Replica::from)
}

/// Waits until the member ends by itself, and returns why.
pub(crate) async fn end_of<M: StateMachine>(member: &Member<M>) -> String {
    tokio::time::timeout(PATIENCE, member.ended()).await.unwrap();
    member.stop().unwrap_err().to_string()
}

/// Waits for a condition that no subscription announces.
pub(crate) async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let wait = Wait::begin();
    while !holds().await {
        wait.pause_async("the condition does not hold").await;
    }
}

/// Waits until the member `at` has stored the directory of the initial member `of`.
pub(crate) async fn knows_directory(cluster: &Cluster, at: u64, of: u64) {
    let stored = || std::fs::read_to_string(cluster.dir(at).join("members")).unwrap();
    until(async || stored().contains(&format!("met {of:016x}"))).await;
}
