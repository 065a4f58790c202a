//! A typed state returns from its snapshot unchanged, or is refused while its log is kept.

mod shapes;

use std::net::IpAddr;

use quorate::{
    Error, RestoreOptions,
    simulation::{is_unreadable, snapshot_bytes},
};
use quorate_test_support::cases;
use serde::{Deserialize, Deserializer, Serialize};

use self::shapes::{Drawing, Shape};
use super::{cluster::*, *};

const UNREADABLE: &str = "quorate_groups_unreadable";

macro_rules! machine {
    ($name:ident, |$state:ident, $command:pat_param| $apply:expr) => {
        impl Machine for $name {
            type Answer = ();
            type Codec = MessagePack;
            type Command = u64;
            type Snapshot = Self;

            fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<()>, BoxError> {
                let $state = self;
                Ok(batch.map(|_, $command| $apply))
            }
        }
    };
}

/// Each command is the seed of the next shape.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Drawn {
    shape: Shape,
    commands: u64,
}

machine!(Drawn, |state, seed| *state = Drawn::new(seed, state.commands + 1).0);

impl Drawn {
    /// The state, and whether it may be refused.
    fn new(seed: u64, commands: u64) -> (Self, bool) {
        let mut drawing = Drawing::new(seed);
        (Self { shape: drawing.shape(3, false), commands }, drawing.may_be_refused)
    }
}

#[test]
fn drawn_states_return_equal_or_are_refused() {
    let seeds = cases(1_500, 100_000);
    let mut refused = 0;
    for seed in 0..seeds {
        let (state, may_be_refused) = Drawn::new(seed, 1);
        match snapshot_bytes(state.snapshot().unwrap()) {
            Ok(bytes) => {
                let mut restored = Drawn::default();
                restored.restore(&mut &*bytes, LogPosition::default()).unwrap();
                assert_eq!(restored, state, "seed {seed}");
            }
            Err(error) => {
                assert!(may_be_refused && is_unreadable(&error), "{seed}, {state:?}: {error}");
                refused += 1;
            }
        }
    }
    assert!((seeds / 50..seeds / 4).contains(&refused), "{refused} were refused");
}

#[tokio::test]
async fn drawn_states_survive_a_restart_and_a_backup_even_if_they_are_refused() {
    let cluster = Cluster::new(28711, 1);
    let backup = cluster.root.path().join("backup");
    let open = |start| cluster.config(1).open(start, Drawn::default());
    let is_refused =
        |seed: &u64| snapshot_bytes(Drawn::new(*seed, 1).0.snapshot().unwrap()).is_err();
    let refused = (0..).filter(is_refused);
    let accepted = (0..).filter(|seed| !is_refused(seed));
    let seeds = accepted.zip(refused).flat_map(<[u64; 2]>::from);
    let mut member = open(Start::Found).await.unwrap();
    for (commands, seed) in (1..=cases(8, 100)).zip(seeds) {
        member.propose(&seed).await.unwrap();
        let index = member.applied();
        let taken = member.take_snapshot().await;
        assert_eq!(taken.is_err(), is_refused(&seed), "seed {seed}: {taken:?}");
        assert_eq!(metric(&member, UNREADABLE), u64::from(taken.is_err()));
        assert_eq!(metric(&member, "quorate_snapshot_index") >= index, taken.is_ok());
        member.backup(&backup).await.unwrap();
        let restore = Start::Restore(backup.clone(), RestoreOptions::default());
        for start in [Start::Resume, restore] {
            member.stop().unwrap();
            drop(member);
            if matches!(start, Start::Restore(..)) {
                std::fs::remove_dir_all(cluster.dir(1)).unwrap();
            }
            member = open(start).await.unwrap();
            assert_eq!(member.read(Drawn::clone).await, Ok(Drawn::new(seed, commands).0));
        }
    }
}

/// Comes back in another order.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue(#[serde(deserialize_with = "sorted")] Vec<u64>);

machine!(Queue, |queue, number| queue.0.push(number));

fn sorted<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u64>, D::Error> {
    let mut numbers = Vec::deserialize(from)?;
    numbers.sort_unstable();
    Ok(numbers)
}

#[tokio::test]
async fn refused_state_keeps_its_log_for_a_restart_and_a_new_member() {
    let cluster = Cluster::new(28712, 1);
    let numbers: Vec<u64> = (0..40).rev().collect();
    let member = cluster.config(1).launch(Queue::default()).unwrap();
    for number in &numbers {
        member.propose(number).await.unwrap();
    }
    let refusal = member.take_snapshot().await.unwrap_err();
    assert!(matches!(refusal, Error::Invalid(text) if text.contains("read back")), "{refusal}");
    assert_eq!(metric(&member, UNREADABLE), 1);
    drop(member);
    let member = cluster.config(1).launch(Queue::default()).unwrap();
    member.add_learner(2, cluster.address(2)).await.unwrap();
    let second = cluster.config(2).open(Start::Resume, Queue::default()).await.unwrap();
    for member in [&member, &second] {
        assert_eq!(member.read(|queue| queue.0.clone()).await.unwrap(), numbers);
    }
}

/// The state in the newest snapshot of member 1, followed by the file's trailer.
fn written(cluster: &Cluster) -> Vec<u8> {
    const HEADER_BYTES: usize = 54;
    let path = cluster.dir(1).join("snapshots/0000000000000001-0");
    std::fs::read(path).unwrap().split_off(HEADER_BYTES)
}

/// Reads back only in the readable form.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Route {
    #[default]
    None,
    Via {
        host: IpAddr,
    },
}

machine!(Route, |route, _| *route = Route::Via { host: [10, 0, 0, 1].into() });

/// An initial member that was never met counts as one of an older release.
#[tokio::test]
async fn readable_form_waits_for_all_members_and_then_reaches_a_new_one() {
    let cluster = Cluster::new(28713, 3);
    let start = |id| cluster.config(id).launch(Route::default()).unwrap();
    let mut members = vec![start(1), start(2)];
    members[0].propose(&0).await.unwrap();
    assert!(members[0].take_snapshot().await.is_err());
    members.push(start(3));
    for member in &members {
        until(async || {
            // A snapshot may supersede the late member's first command.
            member.propose(&0).await.is_ok() && member.take_snapshot().await.is_ok()
        })
        .await;
        assert_eq!(metric(member, UNREADABLE), 0);
    }
    assert!(written(&cluster).starts_with(&[0xc1, 1]));
    members[0].add_learner(4, cluster.address(4)).await.unwrap();
    for _ in 0..12 {
        members[0].propose(&0).await.unwrap();
        cut(&members).await;
    }
    let new = cluster.config(4).open(Start::Resume, Route::default()).await.unwrap();
    assert_eq!(new.read(Route::clone).await, Ok(Route::Via { host: [10, 0, 0, 1].into() }));
    assert!(metric(&new, "quorate_snapshots_installed_total") > 0);
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Account {
    deposits: u64,
    cents: u64,
}

machine!(Account, |account, cents| {
    account.deposits += 1;
    account.cents += cents;
});

/// The next release's [`Account`].
#[derive(Clone, Default, Serialize, Deserialize)]
struct LaterAccount {
    #[serde(default)]
    owner: String,
    cents: u64,
    #[serde(alias = "deposits")]
    count: u64,
}

machine!(LaterAccount, |account, cents| account.cents += cents);

#[tokio::test]
async fn fields_have_names_although_a_founder_is_missing_and_can_be_reordered() {
    let cluster = Cluster::new(28714, 3);
    let start = |id| cluster.config(id).launch(Account::default()).unwrap();
    let mut members = vec![start(1), start(2)];
    members[0].propose(&100).await.unwrap();
    members[0].take_snapshot().await.unwrap();
    assert!(written(&cluster).starts_with(b"\x82\xd9\x08deposits"));
    members.push(start(3));
    members[2].read(|_| ()).await.unwrap();
    let deposits = members[0].read(|it| it.deposits).await.unwrap();

    // Every release hashes the fields by position, whichever form its snapshots have.
    let mut hasher = siphasher::sip::SipHasher13::new();
    let bytes = rmp_serde::to_vec(&(deposits, 100)).unwrap();
    std::hash::Hasher::write(&mut hasher, &bytes);
    let hashes = members[0].compare_states().await.unwrap().hashes;
    assert_eq!(hashes[&1], std::hash::Hasher::finish(&hasher));

    drop(members.remove(0));
    let later = cluster.config(1).launch(LaterAccount::default()).unwrap();
    assert_eq!(later.read(|it| (it.count, it.cents)).await, Ok((deposits, 100)));
}

/// It is read under another name than it is written with, which release 0.5.0 did not notice.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Misnamed {
    #[serde(default, rename(serialize = "Sum"))]
    sum: u64,
}

machine!(Misnamed, |state, number| state.sum += number);

#[tokio::test]
async fn field_gets_the_name_under_which_it_is_read() {
    let cluster = Cluster::new(28715, 1);
    let member = cluster.config(1).launch(Misnamed::default()).unwrap();
    member.propose(&5).await.unwrap();
    member.take_snapshot().await.unwrap();
    assert!(written(&cluster).starts_with(b"\x81\xd9\x03sum\x05"));
}

/// Its read-back waits for [`GATE`].
#[derive(Clone, Default, Serialize, Deserialize)]
struct Slow(#[serde(deserialize_with = "gated")] u64);

machine!(Slow, |state, number| state.0 += number);

static GATE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
static IS_READING: tokio::sync::Notify = tokio::sync::Notify::const_new();

fn gated<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    IS_READING.notify_one();
    drop(GATE.blocking_lock());
    u64::deserialize(from)
}

#[tokio::test]
async fn commands_go_on_during_the_read_back_and_the_snapshot_counts_only_after_it() {
    let cluster = Cluster::new(28717, 1);
    let member = cluster.config(1).launch(Slow::default()).unwrap();
    let closed = GATE.lock().await;
    member.propose(&1).await.unwrap();
    let meanwhile = async {
        IS_READING.notified().await;
        for _ in 0..20 {
            member.propose(&1).await.unwrap();
        }
        assert_eq!(metric(&member, "quorate_snapshot_index"), 0);
        drop(closed);
    };
    assert!(tokio::join!(member.take_snapshot(), meanwhile).0.unwrap() > 0);
}
