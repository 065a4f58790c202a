//! A deploy that changes fields keeps every value, or is refused.

use std::{fs, marker::PhantomData, path::PathBuf};

use quorate::{Codec, Error, RestoreOptions};
use quorate_testkit::{Promise, Random, Simulation, Workload};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::super::{cluster::*, *};

/// A type that serves as command, answer and state.
trait Record: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    const DROPPED: &[&str] = &[];
}

macro_rules! records {
    ($($(#[$attribute:meta])* $name:ident { $($fields:tt)* } $($dropped:literal)?)*) => {$(
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        $(#[$attribute])*
        struct $name { $($fields)* }

        impl Record for $name {
            const DROPPED: &[&str] = &[$($dropped)?];
        }
    )*};
}

records! {
    Booking { room: u8, guest: Option<String> }
    Reordered { guest: Option<String>, room: u8 }
    Renamed { room: u8, holder: Option<String> }
    Aliased { room: u8, #[serde(alias = "guest")] holder: Option<String> }
    Anonymous { room: u8 } "guest"
    #[serde(rename_all(serialize = "camelCase"))]
    Till { paid_in: u8, paid_out: u8 }
    #[serde(rename_all(serialize = "camelCase"))]
    ReorderedTill { paid_out: u8, paid_in: u8 }
}

/// Keeps its commands, and answers each with itself.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Book<R>(Vec<R>);

impl<R: Record> Machine for Book<R> {
    type Command = R;
    type Answer = R;
    type Codec = MessagePack;
    type Snapshot = Self;

    const DROPPED_FIELDS: &[&str] = R::DROPPED;

    fn apply(&mut self, batch: Batch<R>) -> Result<Vec<R>, BoxError> {
        Ok(batch.map(|_, record| self.0.push_mut(record).clone()))
    }
}

fn run<R: Record>(cluster: &Cluster, id: u64) -> Result<Replica<Book<R>>, FatalError> {
    cluster.config(id).snapshot_count(10_000).launch(Book::default())
}

async fn records<R: Record>(member: &Replica<Book<R>>) -> Vec<R> {
    member.read(|book| book.0.clone()).await.unwrap()
}

fn ada() -> Booking {
    Booking { room: 7, guest: Some("ada".into()) }
}

fn snapshot(cluster: &Cluster) -> Vec<u8> {
    fs::read(cluster.dir(1).join("snapshots/0000000000000001-0")).unwrap()
}

fn copies(cluster: &Cluster) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.dir(1).join("set-aside")).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

#[tokio::test]
async fn renamed_field_stops_the_replay_and_the_start() {
    let cluster = Cluster::new(28901, 1);
    run(&cluster, 1).unwrap().propose(&ada()).await.unwrap();
    assert!(end_of(&run::<Renamed>(&cluster, 1).unwrap()).await.contains("`guest`"));
    let aliased = run::<Aliased>(&cluster, 1).unwrap();
    let right = [Aliased { room: 7, holder: ada().guest }];
    assert_eq!(records(&aliased).await, right);
    aliased.take_snapshot().await.unwrap();
    drop(aliased);

    let before = snapshot(&cluster);
    let refusal = run::<Booking>(&cluster, 1).unwrap_err().to_string();
    assert!(refusal.contains("`holder`") && refusal.contains("DROPPED_FIELDS"), "{refusal}");
    assert_eq!(snapshot(&cluster), before);
    assert_eq!(records(&run::<Aliased>(&cluster, 1).unwrap()).await, right);
}

#[tokio::test]
async fn listed_field_is_dropped_from_commands_and_states() {
    let cluster = Cluster::new(28902, 1);
    let member = run(&cluster, 1).unwrap();
    member.propose(&ada()).await.unwrap();
    member.take_snapshot().await.unwrap();
    member.propose(&ada()).await.unwrap();
    drop(member);
    let member = run::<Anonymous>(&cluster, 1).unwrap();
    assert_eq!(records(&member).await, vec![Anonymous { room: 7 }; 2]);
    member.take_snapshot().await.unwrap();
    assert!(copies(&cluster).is_empty());
}

#[tokio::test]
async fn reordered_fields_keep_their_values_in_the_snapshot_and_the_log() {
    async fn check<A: Record, B: Record + PartialEq>(port: u16, written: A, read: B) {
        let cluster = Cluster::new(port, 1);
        let member = run(&cluster, 1).unwrap();
        member.propose(&written).await.unwrap();
        member.take_snapshot().await.unwrap();
        member.propose(&written).await.unwrap();
        drop(member);
        assert!(records(&run::<B>(&cluster, 1).unwrap()).await == vec![read; 2]);
    }
    check(28903, ada(), Reordered { guest: ada().guest, room: 7 }).await;
    check(28904, Till { paid_in: 1, paid_out: 2 }, ReorderedTill { paid_out: 2, paid_in: 1 }).await;
}

#[tokio::test]
async fn command_that_a_member_cannot_read_stays_out_of_the_log() {
    let cluster = Cluster::new(28905, 2);
    let new = run::<Aliased>(&cluster, 1).unwrap();
    let old = run::<Booking>(&cluster, 2).unwrap();
    let named = Aliased { room: 7, holder: ada().guest };
    let refused = Err(Error::UnreadableCommand(2));
    assert_eq!(new.propose(&named).await, refused);
    assert!(Error::UnreadableCommand(2).has_no_effect());
    // The empty field passes, and does not vouch for one with a value.
    new.propose(&Aliased::default()).await.unwrap();
    assert_eq!(new.propose(&named).await, refused);

    // The old release has proposed this request in its own form.
    let request = old.open_session().await.unwrap();
    old.propose(&ada()).session(request).await.unwrap();
    assert_eq!(new.propose(&named).session(request).await, Err(Error::AlreadyApplied));
    assert_eq!(new.propose(&named).session(request.next()).await, refused);
    assert_eq!(records(&old).await, [Booking::default(), ada()]);

    drop(old);
    let upgraded = run::<Aliased>(&cluster, 2).unwrap();
    until(async || new.propose(&named).await.is_ok()).await;
    cut(std::slice::from_ref(&upgraded)).await;
    drop(upgraded);
    // After a rollback, an earlier verdict no longer counts.
    let rolled_back = cluster.config(2).launch(Legacy::<Booking>::default()).unwrap();
    rolled_back.read(|_| ()).await.unwrap();
    until(async || new.versions().await.missing.is_empty()).await;
    assert_eq!(new.propose(&named).await, refused);
}

#[tokio::test]
async fn held_commands_keep_their_order_and_do_not_wait_for_a_missing_member() {
    let cluster = Cluster::new(28906, 3);
    let members = [1, 2].map(|id| run::<Booking>(&cluster, id).unwrap());
    members[0].read(|_| ()).await.unwrap();
    let booking = |room| Booking { room, guest: (room % 2 == 0).then(String::new) };
    let bookings: Vec<_> = (0..20).map(booking).collect();
    let mut proposals: Vec<_> = bookings.iter().map(|it| members[0].propose(it)).collect();
    let mut context = Context::from_waker(Waker::noop());
    proposals.retain_mut(|it| Pin::new(it).poll(&mut context).is_pending());
    for proposal in proposals.into_iter().rev() {
        proposal.await.unwrap();
    }
    assert_eq!(records(&members[1]).await, bookings);
}

/// Writes as release 0.6.0 does, with or without names.
struct Unmarked<const IS_NAMED: bool>;

impl<R: Record, const IS_NAMED: bool> Codec<R> for Unmarked<IS_NAMED> {
    fn encode(record: &R) -> Result<Vec<u8>, BoxError> {
        Ok(if IS_NAMED { rmp_serde::to_vec_named(record) } else { rmp_serde::to_vec(record) }?)
    }

    fn decode(bytes: &[u8]) -> Result<R, BoxError> {
        MessagePack::decode(bytes)
    }
}

/// [`Book`] with the bytes of release 0.6.0. It begins empty, whatever snapshot it gets.
#[derive(Default)]
struct Legacy<R, const IS_NAMED: bool = true>(Book<R>);

impl<R: Record, const IS_NAMED: bool> Machine for Legacy<R, IS_NAMED> {
    type Command = R;
    type Answer = R;
    type Codec = Unmarked<IS_NAMED>;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<R>) -> Result<Vec<R>, BoxError> {
        self.0.apply(batch)
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let bytes = rmp_serde::to_vec_named(&self.0)?;
        Ok(FrozenState::new(move |to| Ok(to.write_all(&bytes)?)))
    }

    fn restore(&mut self, _: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        Ok(())
    }
}

#[tokio::test]
async fn value_of_an_earlier_release_is_set_aside_before_it_is_dropped() {
    for (port, is_in_snapshot) in [(28907, true), (28908, false)] {
        let cluster = Cluster::new(port, 1);
        let config = cluster.config(1).snapshot_count(10_000);
        let member = config.launch(Legacy::<Booking>::default()).unwrap();
        member.propose(&ada()).await.unwrap();
        if is_in_snapshot {
            member.take_snapshot().await.unwrap();
        }
        drop(member);
        let member = run::<Renamed>(&cluster, 1).unwrap();
        assert_eq!(copies(&cluster).len(), usize::from(is_in_snapshot));
        member.propose(&Renamed::default()).await.unwrap();
        member.take_snapshot().await.unwrap();
        assert_eq!(records(&member).await[0], Renamed { room: 7, holder: None });
        drop(member);

        let [copy] = copies(&cluster).try_into().unwrap();
        let config = Config::founder(cluster.dir(9), 1, [(1, cluster.address(1))]);
        let start = Start::Restore(copy, RestoreOptions::default());
        let restored = config.open(start, Book::<Booking>::default()).await.unwrap();
        assert_eq!(records(&restored).await[0], ada());
    }
}

#[tokio::test]
async fn retry_of_a_command_that_was_written_by_position_gets_its_answer() {
    let cluster = Cluster::new(28909, 1);
    let member = cluster.config(1).launch(Legacy::<Booking, false>::default()).unwrap();
    let request = member.open_session().await.unwrap();
    member.propose(&ada()).session(request).await.unwrap();
    drop(member);
    let member = run::<Booking>(&cluster, 1).unwrap();
    assert_eq!(member.propose(&ada()).session(request).await, Ok(ada()));
    let other = member.propose(&Booking::default()).session(request).await;
    assert_eq!(other, Err(Error::AlreadyApplied));
    assert_eq!(records(&member).await, [ada()]);
}

/// Keeps the last guest in a field of `R`, so only the states of two releases differ.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Desk<R>(R);

impl<R: Record> Machine for Desk<R> {
    type Command = u8;
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = Self;

    const DROPPED_FIELDS: &[&str] = R::DROPPED;

    fn apply(&mut self, batch: Batch<u8>) -> Result<Vec<()>, BoxError> {
        batch.try_map(|_, room| {
            let guest = (room == 0).then_some("ada");
            self.0 = serde_json::from_value(serde_json::json!({"room": room, "guest": guest}))?;
            Ok(())
        })
    }
}

struct Guests<R>(PhantomData<R>);

impl<R: Record> Workload for Guests<R> {
    type Machine = Desk<R>;

    fn machine(&self) -> Desk<R> {
        Desk::default()
    }

    fn command(&self, random: &mut Random) -> u8 {
        random.below(20).try_into().unwrap()
    }
}

#[test]
fn kit_finds_a_rename_with_an_alias_with_the_seeds_of_the_guide() {
    let simulation = Simulation::new(Guests::<Aliased>(PhantomData)).members(3..=3).seeds(0..2);
    let failure = simulation.judge_deploy_from(Guests::<Booking>(PhantomData)).unwrap_err();
    assert_eq!(failure.promise, Promise::Survives);
    assert!(failure.to_string().contains("`holder`"), "{failure}");
}
