//! Recovery takes all that a current replica has, and trusts no other.

use std::{
    io::Read,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use quorate::{FrozenState, LogChange, LogPosition, LogStorage, MemoryLog};

use super::*;

/// Each number with its index. With `is_on_disk`, a clone stands for the disk.
#[derive(Clone, Default)]
pub(super) struct Stored {
    content: Arc<Mutex<Content>>,
    is_on_disk: bool,
    /// An empty state has no snapshot, so a copy of a young group has only commands.
    is_unsaved: bool,
}

type Content = (LogPosition, Vec<(u64, u64)>);

impl Machine for Stored {
    type Answer = ();
    type Codec = MessagePack;
    type Command = u64;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<()>, BoxError> {
        let mut content = self.content.lock().unwrap();
        assert!(content.0.index < batch.position().index);
        content.0 = batch.position();
        Ok(batch.map(|index, number| content.1.push((index, number))))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let all = self.all();
        if self.is_unsaved && all.is_empty() {
            return Err("nothing to save".into());
        }
        Ok(FrozenState::new(move |to| Ok(serde_json::to_writer(to, &all)?)))
    }

    fn restore(&mut self, from: &mut dyn Read, at: LogPosition) -> Result<(), BoxError> {
        *self.content.lock().unwrap() = (at, serde_json::from_reader(from)?);
        Ok(())
    }

    fn position(&self) -> Option<LogPosition> {
        self.is_on_disk.then(|| self.content.lock().unwrap().0)
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

impl Stored {
    pub(super) fn on_disk() -> Self {
        Self { is_on_disk: true, ..Self::default() }
    }

    pub(super) fn unsaved() -> Self {
        Self { is_unsaved: true, ..Self::default() }
    }

    /// An empty state on disk that claims to have applied `index`.
    pub(super) fn at(index: u64) -> Self {
        let stored = Self::on_disk();
        stored.content.lock().unwrap().0.index = index;
        stored
    }

    /// Makes it the state of another directory or, with 0, one that stores no owner.
    pub(super) fn owned_by(self, owner: u64) -> Self {
        self.content.lock().unwrap().0.owner = owner;
        self
    }

    pub(super) fn index(&self) -> u64 {
        self.content.lock().unwrap().0.index
    }

    pub(super) fn all(&self) -> Vec<(u64, u64)> {
        self.content.lock().unwrap().1.clone()
    }
}

/// A log that ends its member while the flag is set, before that can report or hand over.
#[derive(Clone, Default)]
struct Fragile(MemoryLog, Arc<AtomicBool>);

impl LogStorage for Fragile {
    fn write(&mut self, changes: Vec<LogChange>) -> Result<(), BoxError> {
        assert!(!self.1.load(SeqCst), "the power is cut");
        self.0.write(changes)
    }

    fn read(
        &mut self,
        group: u64,
        indexes: std::ops::Range<u64>,
        bytes: usize,
    ) -> Result<Vec<Vec<u8>>, BoxError> {
        self.0.read(group, indexes, bytes)
    }

    fn values(&mut self) -> Result<Vec<(String, Vec<u8>)>, BoxError> {
        self.0.values()
    }
}

pub(super) async fn shift(member: &Node, group: u64, to: &[u64]) {
    member.set_group_members(group, to).await.unwrap();
    member.group_moved(group).await.unwrap();
}

pub(super) async fn lead(member: &Node, to: u64) {
    until(async || member.try_transfer_leader(to).await.is_ok()).await;
}

#[tokio::test]
async fn restarted_survivor_saves_all_that_it_acknowledged() {
    for (port, is_on_disk, loses_writes) in
        [(28531, false, false), (28532, true, false), (28533, true, true)]
    {
        let cluster = Cluster::new(port, 3);
        let disks = Arc::new(Mutex::new(std::collections::BTreeMap::new()));
        let config = |cluster: &Cluster, id| {
            let disks = Arc::clone(&disks);
            cluster.plain(id).snapshot_count(1000).groups(move |group| {
                let new = Stored { is_on_disk, ..Stored::default() };
                Ok(if is_on_disk {
                    disks.lock().unwrap().entry((id, group)).or_insert(new).clone()
                } else {
                    new
                })
            })
        };
        let mut members = cluster.start_with(config).await;
        members[0].create_group(7, &[1, 3]).await.unwrap();
        members[0].group_moved(7).await.unwrap();
        let shard = members[0].replica::<Stored>(7).await.unwrap();
        until(async || shard.try_transfer_leader(1).await.is_ok()).await;
        let request = shard.open_session().await.unwrap();
        shard.propose(&5).session(request).await.unwrap();
        let synced = shard.read(|it| it.content.lock().unwrap().clone()).local().await.unwrap();
        if is_on_disk {
            // A stop would sync the state for the session's answer.
            shard.take_snapshot().await.unwrap();
            shard.propose(&6).await.unwrap();
        }
        let acknowledged = shard.read(Stored::all).local().await.unwrap();
        drop((members.pop(), shard, members.remove(0)));
        if loses_writes {
            *disks.lock().unwrap()[&(1, 7)].content.lock().unwrap() = synced;
        }

        let survivor = start(config(&cluster, 1)).await;
        let file = cluster.path("stale");
        survivor.replica::<Stored>(7).await.unwrap().backup_stale(&file).await.unwrap();
        survivor.recover(8, Recovery::Create, &file).await.unwrap();
        survivor.replica::<Stored>(8).await.unwrap();
        drop(survivor);
        let survivor = start(config(&cluster, 1)).await;
        shift(&survivor, 8, &[1, 2]).await;
        for member in [&survivor, &members[0]] {
            let restored = member.replica::<Stored>(8).await.unwrap();
            restored.propose(&5).session(request).await.unwrap();
            assert_eq!(restored.read(Stored::all).await.unwrap(), acknowledged);
        }
    }
}

#[tokio::test]
async fn replica_that_is_still_to_be_filled_is_neither_saved_nor_forced() {
    let cluster = Cluster::new(28534, 3);
    let mut members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[1, 2, 3]).await.unwrap();
    members[0].create_group(8, &[3]).await.unwrap();
    add(&replica(&members[0], 7).await, 0..1).await;
    // It misses the move, so its own log says that it votes.
    drop(members.remove(0));
    lead(&members[0], 2).await;
    shift(&members[0], 7, &[3]).await;
    add(&replica(&members[1], 7).await, 1..2).await;
    until(async || metric(&members[0], "quorate_groups_under_replicated") == "0").await;
    drop(members.pop());

    let first = start(cluster.config(1)).await;
    let file = cluster.path("stale");
    for (group, to) in [(7, &[1][..]), (8, &[1]), (8, &[1, 3])] {
        first.set_group_members(group, to).await.unwrap();
        until(async || {
            let Ok(replica) = first.replica::<Faulty>(group).await else { return false };
            let why = replica.backup_stale(&file).await.unwrap_err().to_string();
            assert!(why.contains("backup_outdated"), "{why}");
            replica.backup_outdated(&file).await.is_ok()
        })
        .await;
    }
    until(async || first.group_status(8).unwrap().missing == [1, 3].into()).await;
    assert_ne!(metric(&first, "quorate_groups_under_replicated"), "0");
    drop((first, members));
    let forced = cluster.config(1).open(Start::Force, sound()).await.unwrap();
    forced.read(|_| ()).await.unwrap();
    assert_eq!(forced.replica::<Faulty>(7).await.unwrap_err(), Error::GroupLost);
    forced.give_up_group(7).await.unwrap();
    has(&replica(&forced, 7).await, 1).await;
}

#[tokio::test]
async fn report_of_a_failed_leader_does_not_cut_off_the_only_voter() {
    let cluster = Cluster::new(28535, 4);
    let log = Fragile::default();
    let config = |cluster: &Cluster, id| {
        let config = cluster.config(id);
        let log = log.clone();
        if id == 2 { config.log_storage(move || Ok(log.clone())) } else { config }
    };
    let members = cluster.start_with(config).await;
    members[0].create_group(7, &[1, 2, 4]).await.unwrap();
    members[0].group_moved(7).await.unwrap();
    lead(&replica(&members[0], 7).await, 2).await;
    lead(&members[0], 1).await;
    add(&replica(&members[1], 7).await, 0..1).await;
    log.1.store(true, SeqCst);
    members[0].set_group_members(7, &[3]).await.unwrap();
    members[1].ended().await;
    assert!(members[1].stop().is_err());
    members[3].group_moved(7).await.unwrap();
    becomes(&members[3], 7, ReplicaState::Closed).await;
    add(&replica(&members[2], 7).await, 1..2).await;
    cluster.set_fault(4, 7, true);
    members[0].set_group_members(7, &[4]).await.unwrap();
    let removal = crate::cluster::begin_own_removal(&members[2]).await;
    becomes(&members[3], 7, ReplicaState::Failed).await;
    until(async || {
        members[0].members().iter().all(|it| it.id != 3 || it.role != MemberRole::Voter)
    })
    .await;
    assert!(!removal.is_finished());
    cluster.set_fault(4, 7, false);
    removal.await.unwrap().unwrap();
    members[3].group_moved(7).await.unwrap();
    has(&replica(&members[3], 7).await, 2).await;
}

#[tokio::test]
async fn removal_returns_while_a_move_waits_for_another_member() {
    let cluster = Cluster::new(28536, 5);
    let mut members = cluster.start_with(Cluster::config).await;
    members[0].create_group(7, &[1, 2, 4]).await.unwrap();
    members[0].group_moved(7).await.unwrap();
    members.truncate(3);
    lead(&members[0], 1).await;
    members[0].set_group_members(7, &[1, 2, 5]).await.unwrap();
    members[0].remove_member(4).await.unwrap();
    let is_listed = || members[0].members().iter().any(|it| it.id == 4);
    assert!(is_listed());
    shift(&members[0], 7, &[1, 2]).await;
    until(async || !is_listed()).await;
}
