//! Versions of state machines.

mod fields;
#[allow(unreachable_pub, reason = "the guide shows it")]
mod first;
mod pairs;
mod processes;
#[allow(unreachable_pub, reason = "the guide shows it")]
mod second;
mod variants;

use std::io::Write;

use quorate::{
    AsyncMachine, Error, FatalKind, MemberRole, OnRuntime, Recovery, ReplicaState, RestoreOptions,
};
use quorate_testkit::{Random, Simulation, Workload};
use serde::{Deserialize, Serialize};

use super::{cluster::*, *};

/// A program of version `V`. A command is the version that it needs, and is answered with the
/// group's version, which the state remembers.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Program<const V: u32>(Vec<u32>);

impl<const V: u32> Machine for Program<V> {
    type Command = u32;
    type Answer = u32;
    type Codec = MessagePack;
    type Snapshot = Self;

    const VERSION: u32 = V;

    fn version_of(needed: &u32) -> u32 {
        *needed
    }

    fn apply(&mut self, batch: Batch<u32>) -> Result<Vec<u32>, BoxError> {
        let version = batch.version();
        Ok(batch.map(|_index, needed| {
            assert!(needed <= version && version <= V);
            self.0.push(version);
            version
        }))
    }
}

/// A program that declares nothing, and must be given neither a state nor a command.
struct Untouched;

impl Machine for Untouched {
    type Command = u32;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, _: Batch<u32>) -> Result<Vec<()>, BoxError> {
        Err("it was given a command".into())
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        // It begins as the other programs do, so their initial state need not be restored.
        Program::<0>::default().snapshot()
    }

    fn restore(&mut self, _: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        Err("it was given a state".into())
    }
}

fn run<const V: u32>(config: Config) -> Replica<Program<V>> {
    config.launch(Program::default()).unwrap()
}

async fn history<const V: u32>(replica: &Replica<Program<V>>) -> Vec<u32> {
    replica.read(|it| it.0.clone()).await.unwrap()
}

fn assert_is_older(error: &FatalError) {
    assert_eq!(error.kind(), FatalKind::OlderProgram, "{error}");
    assert!(error.to_string().contains("raised to version 2"), "{error}");
}

async fn assert_ends_as_older<M: Machine>(replica: Replica<M>) {
    end_of(&replica).await;
    assert_is_older(&replica.stop().unwrap_err());
}

#[tokio::test]
async fn version_rises_only_when_asked_and_only_to_the_lowest() {
    let cluster = Cluster::new(28773, 2);
    let new = run::<2>(cluster.config(1));
    let old = run::<1>(cluster.config(2));
    assert_eq!(new.propose(&0).await, Ok(0));
    assert_eq!(new.propose(&1).await, Err(Error::VersionNotRaised(1)));
    assert_eq!(new.raise_version(2).await, Err(Error::OlderProgram(2)));
    assert!(Error::VersionNotRaised(1).has_no_effect() && Error::OlderProgram(2).has_no_effect());
    until(async || new.versions().await.lowest() == Some(1)).await;
    new.raise_version(1).await.unwrap();
    assert_eq!(old.propose(&1).await, Ok(1));
    assert_eq!(new.propose(&2).await, Err(Error::VersionNotRaised(2)));
    let status = new.status().await.unwrap();
    assert_eq!((status.version, status.machine_version), (1, 2));
    let names = ["quorate_group_version", "quorate_machine_version", "quorate_groups_not_raised"];
    assert_eq!(names.map(|name| metric(&new, name)), [1, 2, 1]);
    assert_eq!(names.map(|name| metric(&old, name)), [1, 1, 0]);

    // A member that announced the version and was rolled back no longer counts.
    drop(old);
    let upgraded = run::<2>(cluster.config(2));
    until(async || new.versions().await.members == [(1, 2), (2, 2)].into()).await;
    drop(upgraded);
    let old = run::<1>(cluster.config(2));
    assert_eq!(new.raise_version(2).await, Err(Error::OlderProgram(2)));
    assert_eq!(history(&old).await, [0, 1]);
}

#[tokio::test]
async fn silent_member_holds_a_raise_back() {
    let cluster = Cluster::new(28774, 1);
    let member = run::<2>(cluster.config(1));
    member.raise_version(1).await.unwrap();
    member.add_learner(2, cluster.address(2)).await.unwrap();
    let versions = member.versions().await;
    assert_eq!((versions.group, versions.lowest(), &*versions.missing), (1, None, &[2][..]));
    drop(member);
    let member = run::<2>(cluster.config(1).request_timeout(Duration::from_millis(300)));
    until(async || member.raise_version(2).await.unwrap_err() == Error::OlderProgram(2)).await;
    assert_eq!(member.raise_version(1).await, Ok(()));
}

#[tokio::test]
async fn older_program_is_told_why_it_cannot_run() {
    let cluster = Cluster::new(28775, 1);
    let config = || cluster.config(1).snapshot_count(10_000);
    let member = run::<2>(config());
    member.raise_version(2).await.unwrap();
    member.propose(&2).await.unwrap();
    drop(member);
    assert_ends_as_older(config().launch(Untouched).unwrap()).await;
    assert_ends_as_older(run::<1>(config())).await;

    // The proposal comes before the replay has reached the raise.
    let member = run::<2>(config());
    assert_eq!(member.propose(&2).await, Ok(2));
    member.take_snapshot().await.unwrap();
    drop(member);
    assert_is_older(&config().launch(Untouched).unwrap_err());

    let member = run::<3>(cluster.config(1));
    assert_eq!(member.version(), 2);
    for _ in 0..8 {
        member.propose(&2).await.unwrap();
        member.take_snapshot().await.unwrap();
    }
    member.add_learner(2, cluster.address(2)).await.unwrap();
    assert_ends_as_older(cluster.config(2).launch(Untouched).unwrap()).await;
    assert_eq!(history(&run::<2>(cluster.config(2))).await, [2; 10]);
}

#[tokio::test]
async fn retry_in_a_newer_form_is_not_called_unapplied() {
    let cluster = Cluster::new(28776, 1);
    let member = run::<1>(cluster.config(1));
    let request = member.open_session().await.unwrap();
    let refused = Err(Error::VersionNotRaised(1));
    assert_eq!(member.propose(&1).session(request).await, refused);
    assert_eq!(member.propose(&0).session(request).await, Ok(0));
    assert_eq!(member.propose(&1).session(request).await, Err(Error::AlreadyApplied));
    assert_eq!(member.propose(&1).session(request.next()).await, refused);
    member.raise_version(1).await.unwrap();
    assert_eq!(member.propose(&1).session(request).await, Err(Error::AlreadyApplied));
    assert_eq!(member.propose(&1).session(request.next()).await, Ok(1));
    assert_eq!(history(&member).await, [0, 1]);
}

#[tokio::test]
async fn each_group_has_a_version_that_its_backups_keep() {
    let cluster = Cluster::new(28777, 1);
    let [before, after] = ["before", "after"].map(|name| cluster.root.path().join(name));
    let config = || cluster.config(1).snapshot_count(10_000);
    let member = run::<0>(config().groups(|_| Ok(Program::<2>::default())));
    member.create_group(7, &[1]).await.unwrap();
    let shard = async || member.replica::<Program<2>>(7).await.unwrap();
    shard().await.propose(&0).await.unwrap();
    shard().await.backup(&before).await.unwrap();
    shard().await.raise_version(2).await.unwrap();
    shard().await.propose(&2).await.unwrap();
    shard().await.backup(&after).await.unwrap();
    assert_eq!(member.raise_version(2).await, Err(Error::OlderProgram(1)));
    member.recover(7, Recovery::RollBack, &before).await.unwrap();
    assert_eq!(shard().await.propose(&2).await, Err(Error::VersionNotRaised(2)));
    member.recover(7, Recovery::RollBack, &after).await.unwrap();
    assert_eq!(shard().await.propose(&2).await, Ok(2));
    assert_eq!(history(&shard().await).await, [0, 2, 2]);
    drop(member);

    let member = run::<0>(config().groups(|_| Ok(Untouched)));
    let failure = || member.group_status(7).and_then(|status| status.failure);
    until(async || failure().is_some()).await;
    assert_is_older(&failure().unwrap());
    assert_eq!(member.propose(&0).await, Ok(0));
    let refusal = member.recover(7, Recovery::RollBack, &after).await.unwrap_err();
    assert!(refusal.to_string().contains("raised to version 2"), "{refusal}");
}

#[tokio::test]
async fn raise_among_the_commands_of_a_backup_is_seen_before_any_is_applied() {
    let cluster = Cluster::new(28778, 1);
    let config = || cluster.config(1).snapshot_count(10_000);
    let member = run::<0>(config().groups(|_| Ok(Program::<2>::default())));
    member.create_group(7, &[1]).await.unwrap();
    let shard = member.replica::<Program<2>>(7).await.unwrap();
    shard.propose(&0).await.unwrap();
    shard.raise_version(2).await.unwrap();
    shard.propose(&2).await.unwrap();
    drop((member, shard));
    // The copy of a failed replica is made from its log.
    let member = run::<0>(config().groups(|_| Ok(Program::<1>::default())));
    until(async || member.group_status(7).is_some_and(|it| it.replica == ReplicaState::Failed))
        .await;
    assert_is_older(&member.group_status(7).unwrap().failure.unwrap());
    member.remove_group(7).await.unwrap();
    let copy = cluster.dir(1).join("set-aside/group-7");
    until(async || copy.exists()).await;
    drop(member);
    let config = || Config::founder(cluster.dir(9), 1, [(1, cluster.address(1))]);
    let start = Start::Restore(copy, RestoreOptions::default().allow_missing_groups());
    assert_is_older(&config().open(start, Untouched).await.unwrap_err());
    let restored = config().open(Start::Resume, Program::<2>::default()).await.unwrap();
    assert_eq!(restored.propose(&2).await, Ok(2));
    assert_eq!(history(&restored).await, [0, 2, 2]);
}

/// A program of version `V` whose database holds only its position.
struct Stored<const V: u32>(Arc<Mutex<LogPosition>>);

impl<const V: u32> Machine for Stored<V> {
    type Command = u32;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    const VERSION: u32 = V;

    fn apply(&mut self, batch: Batch<u32>) -> Result<Vec<()>, BoxError> {
        *self.0.lock().unwrap() = batch.position();
        Ok(batch.map(|_, _| ()))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        Ok(FrozenState::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        *self.0.lock().unwrap() = position;
        Ok(())
    }

    fn position(&self) -> Option<LogPosition> {
        Some(*self.0.lock().unwrap())
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

#[tokio::test]
async fn older_program_neither_copies_nor_overwrites_a_newer_database() {
    for has_raise_in_snapshot in [false, true] {
        let cluster = Cluster::new(28781, 1);
        let before = cluster.root.path().join("before");
        let database = Arc::<Mutex<LogPosition>>::default();
        let [for_new, for_old] = [(); 2].map(|()| Arc::clone(&database));
        let config = || cluster.config(1).snapshot_count(10_000);
        let member = run::<0>(config().groups(move |_| Ok(Stored::<2>(Arc::clone(&for_new)))));
        member.create_group(7, &[1]).await.unwrap();
        let shard = member.replica::<Stored<2>>(7).await.unwrap();
        shard.propose(&0).await.unwrap();
        shard.take_snapshot().await.unwrap();
        shard.backup(&before).await.unwrap();
        shard.raise_version(2).await.unwrap();
        shard.propose(&0).await.unwrap();
        if has_raise_in_snapshot {
            shard.take_snapshot().await.unwrap();
        }
        drop((member, shard));
        let position = *database.lock().unwrap();
        let member = run::<0>(config().groups(move |_| Ok(Stored::<1>(Arc::clone(&for_old)))));
        until(async || member.group_status(7).is_some_and(|it| it.failure.is_some())).await;
        let refusal = member.recover(7, Recovery::RollBack, &before).await.unwrap_err();
        assert!(refusal.to_string().contains("raised to version 2"), "{refusal}");
        assert_eq!(*database.lock().unwrap(), position);
    }
}

#[tokio::test]
async fn witness_needs_no_version() {
    let cluster = Cluster::new(28779, 2);
    let [first, second] = [1, 2].map(|id| run::<2>(cluster.config(id)));
    first.add_witness(3, cluster.address(3)).await.unwrap();
    let witness = cluster.config(3).open_witness().await.unwrap();
    until(async || first.members()[2].role == MemberRole::Witness).await;
    assert!(matches!(witness.raise_version(2).await, Err(Error::Invalid(_))));
    first.raise_version(2).await.unwrap();
    first.try_transfer_leader(1).await.unwrap();
    drop(second);
    assert_eq!(first.propose(&2).await, Ok(2));
    until(async || witness.applied() >= first.applied()).await;
    witness.stop().unwrap();
}

/// [`Program`] with `async` functions, and no state.
struct Remote;

impl AsyncMachine for Remote {
    type Command = u32;
    type Answer = u32;
    type Codec = MessagePack;
    type Snapshot = ();

    const VERSION: u32 = 1;

    fn version_of(needed: &u32) -> u32 {
        *needed
    }

    async fn apply(&mut self, batch: Batch<u32>) -> Result<Vec<u32>, BoxError> {
        Program::<1>::default().apply(batch)
    }

    async fn snapshot(&self) -> Result<(), BoxError> {
        Ok(())
    }

    async fn write_snapshot((): (), _: &mut dyn Write) -> Result<(), BoxError> {
        Ok(())
    }

    async fn restore(&mut self, _: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        Ok(())
    }
}

#[tokio::test]
async fn async_machine_has_a_version() {
    let cluster = Cluster::new(28780, 1);
    let machine = OnRuntime::new(Remote, |future| block_on(future));
    let member = cluster.config(1).launch(machine).unwrap();
    assert_eq!(member.propose(&1).await, Err(Error::VersionNotRaised(1)));
    member.raise_version(1).await.unwrap();
    assert_eq!(member.propose(&1).await, Ok(1));
    member.stop_async().await.unwrap();
}

struct FirstClients;

impl Workload for FirstClients {
    type Machine = first::Ledger;

    fn machine(&self) -> first::Ledger {
        first::Ledger::default()
    }

    fn command(&self, random: &mut Random) -> first::Deposit {
        first::Deposit { account: random.below(3).to_string(), amount: random.below(20_000) }
    }
}

struct SecondClients;

impl Workload for SecondClients {
    type Machine = second::Ledger;

    fn machine(&self) -> second::Ledger {
        second::Ledger::default()
    }

    fn command(&self, random: &mut Random) -> second::Deposit {
        let first::Deposit { account, amount } = FirstClients.command(random);
        second::Deposit { account, amount, note: random.percent(30).then(|| "thanks".into()) }
    }

    fn read(&self, ledger: &second::Ledger, _: &mut Random) -> String {
        format!("{:?} {:?}", ledger.balances, ledger.notes)
    }
}

#[test]
fn releases_of_the_guide_pass_a_simulated_deploy() {
    let simulation = Simulation::new(SecondClients).members(3..=3).operations(60);
    simulation.seeds(0..quorate_test_support::cases(1, 10)).check_deploy_from(FirstClients);
}
