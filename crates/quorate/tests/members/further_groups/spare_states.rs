//! A state on disk is overwritten or deleted only if a copy or this replica's log holds it.

use std::{collections::BTreeMap, fs};

use quorate::{Hosted, RestoreOptions};

use super::{incarnations::refuses, survivors::Stored, *};

/// The owner that another data directory has given a state.
const STRANGER: u64 = 5;

/// The states on disk, by member and group.
#[derive(Clone, Default)]
struct Disks(Arc<Mutex<BTreeMap<(u64, u64), Stored>>>);

impl Disks {
    fn get(&self, id: u64, group: u64) -> Stored {
        self.0.lock().unwrap().entry((id, group)).or_insert_with(Stored::on_disk).clone()
    }

    fn put(&self, id: u64, group: u64, state: Stored) {
        self.0.lock().unwrap().insert((id, group), state);
    }

    fn keeping(&self, cluster: &Cluster, id: u64) -> Config {
        let disks = self.clone();
        cluster.plain(id).snapshot_count(1_000).groups(move |group| Ok(disks.get(id, group)))
    }

    fn deleting(&self, cluster: &Cluster, id: u64) -> Config {
        let disks = self.clone();
        let delete = move |group| disks.put(id, group, Stored::on_disk());
        self.keeping(cluster, id).on_group_deleted(delete)
    }
}

async fn numbers(member: &Node, group: u64) -> Result<Vec<u64>, Error> {
    let all = member.replica::<Stored>(group).await?.read(Stored::all).await?;
    Ok(all.into_iter().map(|(_, number)| number).collect())
}

async fn put(member: &Node, group: u64, number: u64) {
    member.replica::<Stored>(group).await.unwrap().propose(&number).await.unwrap();
}

async fn fails_with(member: &Node, group: u64, why: &str) {
    let failure = || member.group_status(group)?.failure.map(|it| it.to_string());
    until(async || failure().is_some_and(|it| it.contains(why))).await;
}

/// Writes the files `state` and `commands` of a group with the number 1, and returns its index.
async fn write_backups(cluster: &Cluster) -> u64 {
    let config = || cluster.plain(1).snapshot_count(1_000).groups(|_| Ok(Stored::unsaved()));
    let member = start(config()).await;
    member.create_group(6, &[1]).await.unwrap();
    put(&member, 6, 1).await;
    let index = member.replica::<Stored>(6).await.unwrap().backup(cluster.path("state")).await;
    drop(member);
    // The directory is then as release 0.5.0 leaves it.
    fs::remove_file(cluster.path("1/snapshots/0000000000000001-6.unsaved")).unwrap();
    let member = start(config()).await;
    member.remove_group(6).await.unwrap();
    fs::copy(cluster.path("1/set-aside/group-6"), cluster.path("commands")).unwrap();
    index.unwrap()
}

#[tokio::test]
async fn create_overwrites_no_state_without_a_replica() {
    let cluster = Cluster::new(28603, 1);
    let index = write_backups(&cluster).await;
    let disks = Disks::default();
    let member = start(disks.deleting(&cluster, 1)).await;
    for (owner, file) in
        [(0, "state"), (0, "commands"), (STRANGER, "state"), (STRANGER, "commands")]
    {
        disks.put(1, 7, Stored::at(index).owned_by(owner));
        refuses(member.recover(7, Recovery::Create, cluster.path(file)).await, "has no copy");
        assert_eq!(disks.get(1, 7).index(), index);
    }
    drop(member);

    // Without a factory there is no trial, so the opening is refused.
    let member = start(cluster.plain(1)).await;
    for (group, file) in [(7, "state"), (8, "commands")] {
        member.recover(group, Recovery::Create, cluster.path(file)).await.unwrap();
        for owner in [0, STRANGER] {
            let opened = member.open_group(group, Hosted::new(Stored::at(index).owned_by(owner)));
            refuses(opened.await.map(drop), "move its files away");
        }
        member.open_group(group, Hosted::new(Stored::on_disk())).await.unwrap();
    }
}

#[tokio::test]
async fn commands_are_added_to_no_state_that_they_have_not_made() {
    let cluster = Cluster::new(28604, 1);
    let index = write_backups(&cluster).await;
    let disks = Disks::default();
    let member = start(disks.keeping(&cluster, 1)).await;
    member.create_group(7, &[1]).await.unwrap();
    put(&member, 7, 2).await;
    assert_eq!(disks.get(1, 7).index(), index);
    let outcome = member.recover(7, Recovery::RollBack, cluster.path("commands")).await;
    refuses(outcome, "on_group_deleted");
    until(async || numbers(&member, 7).await == Ok(vec![2])).await;

    let new = Cluster::new(28605, 1);
    let options = RestoreOptions::default().allow_missing_groups();
    let restore =
        |state| new.plain(1).open(Start::Restore(cluster.path("commands"), options), state);
    refuses(restore(Stored::at(index)).await, "move its files away");
}

#[tokio::test]
async fn rollback_refills_the_members_without_on_group_deleted() {
    let cluster = Cluster::new(28606, 2);
    let disks = Disks::default();
    let members = cluster.start_with(|it, id| disks.keeping(it, id)).await;
    members[0].create_group(7, &[1, 2]).await.unwrap();
    put(&members[1], 7, 1).await;
    let shard = members[0].replica::<Stored>(7).await.unwrap();
    shard.backup(cluster.path("monday")).await.unwrap();
    put(&members[1], 7, 2).await;
    for (file, right) in [("monday", &[1][..]), ("monday", &[1]), ("2/set-aside/group-7", &[1, 2])]
    {
        members[0].recover(7, Recovery::RollBack, cluster.path(file)).await.unwrap();
        members[1].group_moved(7).await.unwrap();
        assert_eq!(members[1].group_status(7).unwrap().members, [1, 2].into());
        assert_eq!(numbers(&members[1], 7).await.unwrap(), right);
    }
}

#[tokio::test]
async fn state_of_another_directory_is_not_deleted() {
    let cluster = Cluster::new(28607, 2);
    let disks = Disks::default();
    let mut members = cluster.start_with(|it, id| disks.deleting(it, id)).await;
    for group in [7, 8, 9] {
        members[0].create_group(group, &[1, 2]).await.unwrap();
        put(&members[1], group, 1).await;
    }
    for group in [8, 9] {
        members[1].remove_group(group).await.unwrap();
    }
    members.pop();
    for group in [7, 8] {
        disks.put(2, group, Stored::at(2).owned_by(STRANGER));
    }
    let second = start(disks.deleting(&cluster, 2).keep_set_aside(Duration::ZERO)).await;
    fails_with(&second, 7, "another data directory").await;
    second.rebuild_group(7).await.unwrap();
    fails_with(&second, 7, "has no copy").await;
    until(async || disks.get(2, 9).index() == 0).await;
    drop(second);
    assert_eq!([7, 8].map(|group| disks.get(2, group).index()), [2, 2]);
}
