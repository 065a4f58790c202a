//! Further groups, in members of one process, over real sockets and disks.

mod by_hand;
mod failures;
mod fencing;
mod incarnations;
mod leaders;
mod moves;
mod removals;
mod rollbacks;
mod spare_states;
mod survivors;

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};

use quorate::{
    Batch, BoxError, Config, Error, Machine, MemberRole, MessagePack, Recovery, Replica,
    ReplicaState, Start,
};
use quorate_test_support::{PATIENCE, Wait};
use serde::{Deserialize, Serialize};

/// The members and groups whose factory fails, and whose state machines panic.
type Faults = Arc<Mutex<BTreeSet<(u64, u64)>>>;

/// Remembers every number.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Numbers {
    all: Vec<u64>,
}

/// [`Numbers`] with a fault that a test switches on and off.
struct Faulty(Numbers, Box<dyn Fn() -> bool + Send + Sync>);

impl Machine for Faulty {
    type Command = u64;
    type Answer = usize;
    type Codec = MessagePack;
    type Snapshot = quorate::FrozenState;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<usize>, BoxError> {
        assert!(!self.1(), "as it was told to");
        Ok(batch.map(|_, number| {
            self.0.all.push(number);
            self.0.all.len()
        }))
    }

    fn snapshot(&self) -> Result<quorate::FrozenState, BoxError> {
        let bytes = <MessagePack as quorate::Codec<Numbers>>::encode(&self.0)?;
        Ok(quorate::FrozenState::new(move |to| Ok(to.write_all(&bytes)?)))
    }

    fn restore(
        &mut self,
        from: &mut dyn std::io::Read,
        _: quorate::LogPosition,
    ) -> Result<(), BoxError> {
        if self.1() {
            return Err("the database is busy".into());
        }
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        self.0 = <MessagePack as quorate::Codec<Numbers>>::decode(&bytes)?;
        Ok(())
    }
}

type Node = Replica<Faulty>;

fn sound() -> Faulty {
    Faulty(Numbers::default(), Box::new(|| false))
}

struct Cluster {
    root: tempfile::TempDir,
    port: u16,
    initial_members: u64,
    faults: Faults,
}

impl Cluster {
    fn new(port: u16, initial_members: u64) -> Self {
        Self { root: tempfile::tempdir().unwrap(), port, initial_members, faults: Arc::default() }
    }

    fn address(&self, id: u64) -> String {
        super::address(id).replace(":2380", &format!(":{}", self.port))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// The incarnation in the name of each copy that a member has of a group.
    fn incarnations_set_aside(&self, id: u64, group: u64) -> Vec<u64> {
        let prefix = format!("group-{group}.incarnation-");
        let files = std::fs::read_dir(self.path(&format!("{id}/set-aside"))).unwrap();
        let names = files.map(|it| it.unwrap().file_name().into_string().unwrap());
        let parse = |name: String| name.strip_prefix(&prefix)?.split('.').next()?.parse().ok();
        names.filter_map(parse).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// A member without a factory.
    fn plain(&self, id: u64) -> Config {
        let initial_members = (1..=self.initial_members).map(|id| (id, self.address(id)));
        let config = Config::founder(self.path(&id.to_string()), id, initial_members);
        config.request_timeout(PATIENCE).snapshot_count(4).wal_segment_bytes(1 << 20)
    }

    fn config(&self, id: u64) -> Config {
        let faults = Arc::clone(&self.faults);
        self.plain(id).groups(move |group| {
            let faults = Arc::clone(&faults);
            let is_faulty = move || faults.lock().unwrap().contains(&(id, group));
            if is_faulty() {
                return Err("the database is locked".into());
            }
            Ok(Faulty(Numbers::default(), Box::new(is_faulty)))
        })
    }

    fn set_fault(&self, id: u64, group: u64, is_on: bool) {
        let mut faults = self.faults.lock().unwrap();
        if is_on {
            faults.insert((id, group))
        } else {
            faults.remove(&(id, group))
        };
    }

    async fn start_with(&self, config: impl Fn(&Self, u64) -> Config) -> Vec<Node> {
        let mut members = Vec::new();
        for id in 1..=self.initial_members {
            members.push(start(config(self, id)).await);
        }
        members
    }
}

/// While it is shut, state machines wait at it.
#[derive(Clone, Default)]
struct Gate(Arc<(Mutex<bool>, Condvar)>);

/// Opens its gate when it is dropped, so that a failed test can stop its members.
struct Shut(Gate);

impl Gate {
    fn shut(&self) -> Shut {
        *self.0.0.lock().unwrap() = true;
        Shut(self.clone())
    }

    fn pass(&self) {
        drop(self.0.1.wait_while(self.0.0.lock().unwrap(), |is_shut| *is_shut));
    }

    /// A state machine that waits before it applies or restores.
    fn machine(&self) -> Faulty {
        let gate = self.clone();
        let waits = move || {
            gate.pass();
            false
        };
        Faulty(Numbers::default(), Box::new(waits))
    }
}

impl Drop for Shut {
    fn drop(&mut self) {
        *self.0.0.0.lock().unwrap() = false;
        self.0.0.1.notify_all();
    }
}

async fn start(config: Config) -> Node {
    config.open(Start::Found, sound()).await.unwrap()
}

async fn replica(member: &Node, group: u64) -> Node {
    member.replica(group).await.unwrap()
}

async fn add(member: &Node, numbers: std::ops::Range<u64>) {
    for number in numbers {
        member.propose(&number).await.unwrap();
    }
}

/// Asserts that the member has exactly the numbers below `count`.
async fn has(member: &Node, count: u64) {
    let numbers = member.read(|it| it.0.all.clone()).await.unwrap();
    assert_eq!(numbers, (0..count).collect::<Vec<_>>(), "member {}", member.id());
}

async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let wait = Wait::begin();
    while !holds().await {
        wait.pause_async("the condition does not hold").await;
    }
}

async fn becomes(member: &Node, group: u64, state: ReplicaState) {
    until(async || member.group_status(group).is_some_and(|it| it.replica == state)).await;
}

/// Waits until exactly these members are listed, with these roles.
async fn roles(member: &Node, wanted: &[(u64, MemberRole)]) {
    let found = || member.members().into_iter().map(|it| (it.id, it.role));
    until(async || found().eq(wanted.iter().copied())).await;
}

fn metric(member: &Node, name: &str) -> String {
    member.metrics().into_iter().find(|it| it.name == name).unwrap().value.to_string()
}

#[tokio::test]
async fn group_is_not_denied_while_its_records_are_replayed() {
    const GROUPS: u64 = 40;
    let cluster = Cluster::new(28550, 1);
    let config = || cluster.config(1).snapshot_count(10_000);
    let mut member = start(config()).await;
    for group in 1..=GROUPS {
        member.create_group(group, &[1]).await.unwrap();
    }
    for _ in 0..6 {
        member.stop().unwrap();
        member = start(config()).await;
        assert_eq!(replica(&member, GROUPS).await.group(), GROUPS);
    }
}
