//! Sessions, and typed commands.

use quorate::{Error, RequestId};
use quorate_test_support::Wait;
use serde::{Deserialize, Serialize};

use super::{cluster::*, *};

#[tokio::test]
async fn a_retry_gets_the_first_answer_from_another_leader_and_from_a_snapshot() {
    let cluster = Cluster::new(28021, 3);
    // The third initial member has never started, which must not keep sessions from working.
    let members = [cluster.start(1), cluster.start(2)];
    let first = members[0].open_session().await.unwrap();
    assert_eq!(members[0].propose(&0).session(first).await, Ok(1));
    add(&members[0], 1..10).await;
    cut(&members).await;
    let third = cluster.start(3);
    has(&third, 10).await;
    assert_eq!(metric(&third, "quorate_snapshots_installed_total"), 1);
    third.try_transfer_leader(3).await.unwrap();
    let first: RequestId = first.to_string().parse().unwrap();
    assert_eq!(third.propose(&0).session(first).await, Ok(1));
    assert_eq!(third.propose(&77).session(first).await, Err(Error::AlreadyApplied));
    assert!(!Error::AlreadyApplied.has_no_effect());
    assert_eq!(third.propose(&10).session(first.next()).await, Ok(11));
    assert!(matches!(third.propose(&0).session(first).await, Err(Error::Unknown(_))));
    drop((members, third));
    let members = cluster.start_all();
    assert_eq!(members[0].propose(&10).session(first.next()).await, Ok(11));
    members[1].close_session(first).await.unwrap();
    assert_eq!(members[0].propose(&10).session(first.next()).await, Err(Error::SessionExpired));
    has(&members[2], 11).await;
}

#[tokio::test]
async fn an_idle_session_expires() {
    let cluster = Cluster::new(28022, 1);
    let member = started(cluster.config(1).session_timeout(Duration::ZERO));
    let request = member.open_session().await.unwrap();
    let wait = Wait::begin();
    while metric(&member, "quorate_sessions") > 0 {
        wait.pause_async("the session has not expired").await;
        member.read(|_| ()).await.unwrap();
    }
    assert_eq!(member.propose(&0).session(request).await, Err(Error::SessionExpired));
    has(&member, 0).await;
}

/// Counts commands of the type `C`.
#[derive(Clone, Serialize, Deserialize)]
struct Counting<C>(u64, std::marker::PhantomData<C>);

#[derive(Clone, Serialize, Deserialize)]
enum First {
    Add,
}

#[derive(Clone, Serialize, Deserialize)]
enum Second {
    Add,
    Double,
}

impl<C: Clone + Send + Sync + Serialize + for<'a> Deserialize<'a> + 'static> Machine
    for Counting<C>
{
    type Command = C;
    type Answer = u64;
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<C>) -> Result<Vec<u64>, BoxError> {
        Ok(batch.map(|_, _| {
            self.0 += 1;
            self.0
        }))
    }
}

fn counting<C>() -> Counting<C> {
    Counting(0, std::marker::PhantomData)
}

#[tokio::test]
async fn a_command_that_cannot_be_decoded_stops_the_member_until_it_is_upgraded() {
    let cluster = Cluster::new(28023, 1);
    let config = |id| cluster.config(id).snapshot_count(1_000);
    let newer = config(1).launch(counting::<Second>()).unwrap();
    newer.add_learner(2, cluster.address(2)).await.unwrap();
    let older = config(2).launch(counting::<First>()).unwrap();
    assert_eq!(older.propose(&First::Add).await, Ok(1));
    assert_eq!(newer.propose(&Second::Double).await, Err(Error::UnreadableCommand(2)));
    // A member that is down cannot object.
    drop(older);
    assert_eq!(newer.propose(&Second::Double).await, Ok(2));
    let older = config(2).launch(counting::<First>()).unwrap();
    older.ended().await;
    let why = older.stop().unwrap_err().to_string();
    assert!(why.contains("cannot be decoded") && why.contains("Double"), "{why}");
    let upgraded = config(2).launch(counting::<Second>()).unwrap();
    assert_eq!(upgraded.propose(&Second::Add).await, Ok(3));
}
