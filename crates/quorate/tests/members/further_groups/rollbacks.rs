//! A recovery destroys nothing, ends the old group only for one that works, and can be repeated.

use std::{
    collections::BTreeMap,
    fs,
    io::Read,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::SystemTime,
};

use quorate::{BackupInfo, FrozenState, LogPosition, RecoveryError};

use super::{
    incarnations::refuses,
    survivors::{Stored, lead, shift},
    *,
};

#[track_caller]
fn is_refused(outcome: Result<(), RecoveryError>, why: &str) {
    assert!(matches!(outcome, Err(RecoveryError::Refused(_))), "{outcome:?}");
    refuses(outcome, why);
}

/// Group 7 has the numbers 0 to 2, and the file `monday` has only 0.
async fn with_backup(cluster: &Cluster, config: impl Fn(&Cluster, u64) -> Config) -> Vec<Node> {
    let members = cluster.start_with(config).await;
    members[0].create_group(7, &(1..=cluster.initial_members).collect::<Vec<_>>()).await.unwrap();
    let shard = replica(&members[0], 7).await;
    add(&shard, 0..1).await;
    shard.backup(cluster.path("monday")).await.unwrap();
    add(&shard, 1..3).await;
    members
}

#[tokio::test]
async fn failed_replicas_are_set_aside_with_their_logs() {
    for (port, snapshot_count) in [(28581, 1_000), (28582, 2)] {
        let cluster = Cluster::new(port, 2);
        let began = SystemTime::now();
        let members =
            with_backup(&cluster, |it, id| it.config(id).snapshot_count(snapshot_count)).await;
        let [shard, other] = [replica(&members[0], 7).await, replica(&members[1], 7).await];
        has(&other, 3).await;
        for id in [1, 2] {
            cluster.set_fault(id, 7, true);
        }
        assert_eq!(shard.propose(&3).await, Err(Error::GroupFailed));
        is_refused(
            members[0].recover(7, Recovery::RollBack, cluster.path("monday")).await,
            "locked",
        );
        cluster.set_fault(1, 7, false);
        members[0].recover(7, Recovery::RollBack, cluster.path("monday")).await.unwrap();
        has(&replica(&members[0], 7).await, 1).await;
        assert_eq!(members[1].group_status(7).unwrap().members, [1, 2].into());

        let undo = cluster.path("2/set-aside/group-7");
        let [info, monday] =
            [&undo, &cluster.path("monday")].map(|it| BackupInfo::read(it).unwrap());
        assert_eq!((info.group, info.incarnation, info.is_restorable), (Some(7), Some(0), true));
        assert!(
            info.index > monday.index && (began..=info.written_at).contains(&monday.written_at)
        );
        members[0].recover(7, Recovery::RollBack, undo).await.unwrap();
        has(&replica(&members[0], 7).await, 4).await;
    }
}

#[tokio::test]
async fn repeated_calls_have_the_same_result() {
    let cluster = Cluster::new(28583, 1);
    let member = with_backup(&cluster, Cluster::config).await.remove(0);
    for (id, how, file, count) in [
        (7, Recovery::RollBack, "monday", 1),
        (7, Recovery::RollBack, "1/set-aside/group-7", 3),
        (8, Recovery::Create, "monday", 1),
    ] {
        for _ in 0..3 {
            member.recover(id, how, cluster.path(file)).await.unwrap();
            has(&replica(&member, id).await, count).await;
            if how == Recovery::RollBack {
                add(&replica(&member, id).await, 9..10).await;
            }
        }
    }
    add(&replica(&member, 8).await, 1..2).await;
    for how in [Recovery::Create, Recovery::LostMajority] {
        member.recover(8, how, cluster.path("monday")).await.unwrap();
        has(&replica(&member, 8).await, 2).await;
    }
    is_refused(
        member.recover(8, Recovery::Create, cluster.path("1/set-aside/group-7")).await,
        "exists",
    );
    assert_eq!(cluster.incarnations_set_aside(1, 7), [0, 1, 2, 3, 4, 5]);
    let is_staged = |it: fs::DirEntry| it.path().extension().is_some_and(|it| it == "staged");
    until(async || !fs::read_dir(cluster.path("1/snapshots")).unwrap().flatten().any(is_staged))
        .await;
}

#[tokio::test]
async fn call_changes_nothing_if_a_member_cannot_set_its_replica_aside() {
    let cluster = Cluster::new(28584, 2);
    let mut members = with_backup(&cluster, Cluster::config).await;
    fs::write(cluster.path("2/set-aside"), "in the way").unwrap();
    is_refused(members[0].recover(7, Recovery::RollBack, cluster.path("monday")).await, "member 2");
    refuses(members[0].remove_group(7).await, "keep_set_aside");
    let shard = replica(&members[1], 7).await;
    has(&shard, 3).await;
    drop((shard, members.pop()));

    fs::remove_file(cluster.path("2/set-aside")).unwrap();
    let second = start(cluster.config(2).keep_set_aside(Duration::ZERO)).await;
    fs::write(cluster.path("2/set-aside"), "in the way").unwrap();
    second.remove_group(7).await.unwrap();
}

#[tokio::test]
async fn member_that_returns_keeps_its_replica_until_it_has_a_copy() {
    let cluster = Cluster::new(28585, 3);
    let config = |cluster: &Cluster, id| cluster.config(id).snapshot_count(1_000);
    let mut members = with_backup(&cluster, config).await;
    has(&replica(&members[2], 7).await, 3).await;
    members.pop();
    members[0].recover(7, Recovery::RollBack, cluster.path("monday")).await.unwrap();
    members.clear();
    members.push(start(config(&cluster, 3)).await);
    fs::write(cluster.path("3/set-aside"), "in the way").unwrap();
    members.push(start(config(&cluster, 1)).await);
    becomes(&members[0], 7, ReplicaState::Failed).await;
    fs::remove_file(cluster.path("3/set-aside")).unwrap();
    let undo = cluster.path("3/set-aside/group-7");
    until(async || undo.exists()).await;
    members[0].recover(7, Recovery::RollBack, undo).await.unwrap();
    has(&replica(&members[0], 7).await, 3).await;
}

#[tokio::test]
async fn slow_call_does_not_time_out_and_a_cancelled_one_lets_the_group_go_on() {
    let cluster = Cluster::new(28586, 1);
    drop(with_backup(&cluster, Cluster::config).await);
    let next_gate = Arc::new(Mutex::new(None::<Gate>));
    let taken = Arc::clone(&next_gate);
    let factory = move |_| Ok(taken.lock().unwrap().take().unwrap_or_default().machine());
    let member =
        start(cluster.plain(1).groups(factory).request_timeout(Duration::from_secs(2))).await;
    let old = replica(&member, 7).await;
    for is_cancelled in [true, false] {
        let gate = Gate::default();
        let shut = gate.shut();
        *next_gate.lock().unwrap() = Some(gate);
        let mut call = Box::pin(member.recover(7, Recovery::RollBack, cluster.path("monday")));
        let is_tried = || next_gate.lock().unwrap().is_none();
        // The group's calls wait while it is held, until their timeout.
        let is_held = async || is_tried() && old.propose(&9).await == Err(Error::NoLeader);
        tokio::select! {
            outcome = &mut call => panic!("{outcome:?}"),
            () = until(is_held) => {}
        }
        if is_cancelled {
            drop(call);
            until(async || old.read(|it| it.0.all.len()).await == Ok(3)).await;
        } else {
            drop(shut);
            call.await.unwrap();
        }
    }
    has(&replica(&member, 7).await, 1).await;
}

/// [`Stored`], whose `restore` ends with an error while the flag is set. It counts its instances,
/// and waits at its gate before it applies.
struct Picky(Stored, Arc<AtomicBool>, #[allow(dead_code, reason = "it is counted")] Arc<()>, Gate);

impl Machine for Picky {
    type Answer = ();
    type Codec = MessagePack;
    type Command = u64;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<()>, BoxError> {
        self.3.pass();
        if self.1.swap(false, SeqCst) { Err("a bug".into()) } else { self.0.apply(batch) }
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        self.0.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read, at: LogPosition) -> Result<(), BoxError> {
        self.0.restore(from, at)?;
        if self.1.swap(false, SeqCst) { Err("another format".into()) } else { Ok(()) }
    }

    fn position(&self) -> Option<LogPosition> {
        self.0.position()
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

#[tokio::test]
async fn state_on_disk_survives_a_bad_backup_and_its_own_failure() {
    let cluster = Cluster::new(28587, 1);
    let disks = Arc::new(Mutex::new(BTreeMap::new()));
    let fails = Arc::new(AtomicBool::new(false));
    let instances = Arc::new(());
    let factory = {
        let disks = Arc::clone(&disks);
        let fails = Arc::clone(&fails);
        let instances = Arc::downgrade(&instances);
        move |group| {
            assert!(group != 7 || instances.strong_count() == 1, "the last one is still alive");
            let disk = disks.lock().unwrap().entry(group).or_insert_with(Stored::on_disk).clone();
            Ok(Picky(disk, Arc::clone(&fails), instances.upgrade().unwrap(), Gate::default()))
        }
    };
    let deletes = Arc::clone(&disks);
    let config = cluster.plain(1).groups(factory).snapshot_count(1_000);
    let member =
        start(config.on_group_deleted(move |id| drop(deletes.lock().unwrap().remove(&id)))).await;
    member.create_group(7, &[1]).await.unwrap();
    let shard = async || member.replica::<Picky>(7).await.unwrap();
    let count = async || shard().await.read(|it| it.0.all().len()).await.unwrap();
    let roll_back = async |file| member.recover(7, Recovery::RollBack, cluster.path(file)).await;
    let old = shard().await;
    old.backup(cluster.path("empty")).await.unwrap();
    for number in 0..2 {
        old.take_snapshot().await.unwrap();
        old.propose(&number).await.unwrap();
    }
    fails.store(true, SeqCst);
    is_refused(roll_back("empty").await, "another format");
    assert_eq!((count().await, old.read(|_| ()).local().await), (2, Err(Error::NotHere)));

    fails.store(true, SeqCst);
    let failed = shard().await;
    assert_eq!(failed.propose(&2).await, Err(Error::GroupFailed));
    // A database that is not this replica's may be the last copy of another.
    let own = disks.lock().unwrap().remove(&7).unwrap();
    for index in [1, u64::MAX] {
        disks.lock().unwrap().insert(7, Stored::at(index));
        is_refused(roll_back("empty").await, "move its files away");
    }
    disks.lock().unwrap().insert(7, own);
    roll_back("empty").await.unwrap();
    assert_eq!(count().await, 0);
    roll_back("1/set-aside/group-7").await.unwrap();
    assert_eq!(count().await, 3);

    // A trial under a new id leaves nothing behind for the group that takes this id.
    fails.store(true, SeqCst);
    is_refused(
        member.recover(8, Recovery::Create, cluster.path("1/set-aside/group-7")).await,
        "format",
    );
    member.create_group(8, &[1]).await.unwrap();
    assert_eq!(member.replica::<Picky>(8).await.unwrap().read(|it| it.0.all()).await, Ok(vec![]));

    shard().await.take_snapshot().await.unwrap();
    member.remove_group(7).await.unwrap();
    member.recover(9, Recovery::Create, cluster.path("1/set-aside/group-7")).await.unwrap();
    assert_eq!(member.replica::<Picky>(9).await.unwrap().read(|it| it.0.all().len()).await, Ok(3));
}

#[tokio::test]
async fn copy_of_commands_alone_replaces_a_state_on_disk() {
    let cluster = Cluster::new(28589, 1);
    let disk = Arc::new(Mutex::new(Stored::on_disk()));
    let config = || {
        let [opens, deletes] = [Arc::clone(&disk), Arc::clone(&disk)];
        let open =
            move |id| Ok(if id == 7 { opens.lock().unwrap().clone() } else { Stored::default() });
        let delete = move |id| {
            if id == 7 {
                *deletes.lock().unwrap() = Stored::on_disk();
            }
        };
        cluster.plain(1).snapshot_count(1_000).groups(open).on_group_deleted(delete)
    };
    let member = start(config()).await;
    for (group, count) in [(7, 5), (8, 2)] {
        member.create_group(group, &[1]).await.unwrap();
        for number in 0..count {
            member
                .replica::<Stored>(group)
                .await
                .unwrap()
                .propose(&(group + number))
                .await
                .unwrap();
        }
    }
    member.remove_group(8).await.unwrap();
    drop(member);
    fs::copy(cluster.path("1/set-aside/group-8"), cluster.path("commands")).unwrap();
    // The copy that the trial relies on stays, though its time is over at once.
    let member = start(config().keep_set_aside(Duration::ZERO)).await;
    member.recover(7, Recovery::RollBack, cluster.path("commands")).await.unwrap();
    let all = member.replica::<Stored>(7).await.unwrap().read(Stored::all).await.unwrap();
    assert!(all.iter().map(|(_, number)| *number).eq([8, 9]), "{all:?}");
    // Without that copy, the trial would destroy the state.
    until(async || fs::remove_dir(cluster.path("1/set-aside")).is_ok()).await;
    fs::write(cluster.path("1/set-aside"), "in the way").unwrap();
    is_refused(member.recover(7, Recovery::RollBack, cluster.path("commands")).await, "no copy");
    assert_eq!(member.replica::<Stored>(7).await.unwrap().read(Stored::all).await, Ok(all));
}

#[tokio::test]
async fn member_without_a_factory_opens_what_it_has_restored() {
    let cluster = Cluster::new(28588, 1);
    let member = start(cluster.plain(1)).await;
    let open =
        async || Node::from(member.open_group(7, quorate::Hosted::new(sound())).await.unwrap());
    let shard = open().await;
    shard.backup(cluster.path("empty")).await.unwrap();
    add(&shard, 0..2).await;
    for (file, count) in [("empty", 0), ("1/set-aside/group-7", 2)] {
        member.recover(7, Recovery::RollBack, cluster.path(file)).await.unwrap();
        has(&open().await, count).await;
    }
    let refusal = member.recover(7, Recovery::Create, cluster.path("empty")).await;
    let refusal = refusal.unwrap_err().into_inner();
    assert!(matches!(refusal.downcast_ref(), Some(Error::Invalid(_))), "{refusal}");
    member.stop().unwrap();
    let outcome = member.recover(7, Recovery::RollBack, cluster.path("empty")).await;
    assert!(matches!(outcome, Err(RecoveryError::Interrupted(_))), "{outcome:?}");
}

#[tokio::test]
async fn member_without_a_factory_keeps_a_state_on_disk_that_it_cannot_save() {
    let cluster = Cluster::new(28580, 1);
    let disk = Stored::on_disk();
    let open = async |member: &Node| {
        let opened = member.open_group(7, quorate::Hosted::new(disk.clone())).await.unwrap();
        Replica::<Stored>::from(opened)
    };
    let member = start(cluster.plain(1)).await;
    let shard = open(&member).await;
    shard.backup(cluster.path("empty")).await.unwrap();
    shard.propose(&0).await.unwrap();
    shard.take_snapshot().await.unwrap();
    drop((shard, member));

    let member = start(cluster.plain(1)).await;
    let roll_back = async |file| member.recover(7, Recovery::RollBack, cluster.path(file)).await;
    is_refused(roll_back("empty").await, "open the group");
    let _shard = open(&member).await;
    for (file, count) in [("empty", 0), ("1/set-aside/group-7", 1)] {
        roll_back(file).await.unwrap();
        assert_eq!(open(&member).await.read(|it| it.all().len()).await, Ok(count));
    }
}

#[tokio::test]
async fn member_that_returns_without_a_factory_says_why_it_keeps_its_replica() {
    let cluster = Cluster::new(28579, 3);
    let mut members = cluster.start_with(Cluster::plain).await;
    let disk = Stored::on_disk();
    let open = async |member: &Node| member.open_group(7, quorate::Hosted::new(disk.clone())).await;
    members[2].create_group(7, &[3]).await.unwrap();
    let shard = Replica::<Stored>::from(open(&members[2]).await.unwrap());
    shard.backup(cluster.path("empty")).await.unwrap();
    shard.propose(&0).await.unwrap();
    shard.take_snapshot().await.unwrap();
    drop((shard, members.pop()));
    members[0].recover(7, Recovery::RollBack, cluster.path("empty")).await.unwrap();

    let returned = start(cluster.plain(3)).await;
    until(async || returned.group_status(7).is_some_and(|it| it.failure.is_some())).await;
    refuses(open(&returned).await.map(drop), "with a factory");
    assert_eq!(disk.all().len(), 1);
}

#[tokio::test]
async fn short_name_is_the_state_before_the_last_rollback_at_every_member() {
    let cluster = Cluster::new(28590, 2);
    let members = with_backup(&cluster, Cluster::config).await;
    let roll_back = async |at: usize, file: &str, count| {
        members[at].recover(7, Recovery::RollBack, cluster.path(file)).await.unwrap();
        has(&replica(&members[at], 7).await, count).await;
    };
    has(&replica(&members[1], 7).await, 3).await;
    roll_back(0, "monday", 1).await;
    add(&replica(&members[0], 7).await, 1..2).await;
    // Neither a discard nor an undo at another member takes the name.
    shift(&members[0], 7, &[2]).await;
    members[0].discard_group(7).await.unwrap();
    roll_back(0, "1/set-aside/group-7", 3).await;
    roll_back(1, "2/set-aside/group-7", 3).await;
    add(&replica(&members[1], 7).await, 3..4).await;
    shift(&members[0], 7, &[2]).await;
    members[0].discard_group(7).await.unwrap();
    // Member 1 has no replica at this rollback, so its file is left from the first.
    roll_back(1, "monday", 1).await;
    let outcome = members[0].recover(7, Recovery::RollBack, cluster.path("1/set-aside/group-7"));
    is_refused(outcome.await, "earlier recovery");
    roll_back(0, "2/set-aside/group-7", 4).await;
}

#[tokio::test]
async fn repeated_call_does_not_give_up_a_member_that_is_down() {
    let cluster = Cluster::new(28597, 3);
    let mut members = with_backup(&cluster, Cluster::config).await;
    members[2].recover(8, Recovery::Create, cluster.path("monday")).await.unwrap();
    lead(&members[0], 1).await;
    members.pop();
    for how in [Recovery::Create, Recovery::LostMajority] {
        is_refused(
            members[0].recover(8, how, cluster.path("monday")).await,
            "member 3, which is down",
        );
    }
}

#[tokio::test]
async fn member_whose_state_machine_hangs_is_named() {
    for (port, is_on_disk) in [(28598, true), (28599, false)] {
        let cluster = Cluster::new(port, 1);
        let disk = if is_on_disk { Stored::on_disk() } else { Stored::default() };
        let gate = Gate::default();
        let factory = {
            let gate = gate.clone();
            move |_| Ok(Picky(disk.clone(), Arc::default(), Arc::default(), gate.clone()))
        };
        let member =
            start(cluster.plain(1).groups(factory).request_timeout(Duration::from_secs(2))).await;
        until(async || member.create_group(7, &[1]).await.is_ok()).await;
        becomes(&member, 7, ReplicaState::Open).await;
        let shard = member.replica::<Picky>(7).await.unwrap();
        until(async || shard.backup(cluster.path("empty")).await.is_ok()).await;
        let _shut = gate.shut();
        until(async || {
            shard.propose(&0).await.unwrap_err();
            shard.read(|_| ()).local().await.is_err()
        })
        .await;
        until(async || {
            let outcome = member.recover(7, Recovery::RollBack, cluster.path("empty")).await;
            matches!(outcome.unwrap_err(), RecoveryError::Refused(why) if why.to_string().contains("hangs"))
        })
        .await;
    }
}
