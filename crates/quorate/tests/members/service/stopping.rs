//! The graceful stop, and the causes in errors.

use std::{
    error::Error as _,
    io,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use super::*;

#[tokio::test]
async fn stop_of_a_follower_finishes_pending_commands_and_refuses_later_ones() {
    let cluster = Cluster::new(29309, 3);
    let members = cluster.start_all();
    lead(&members[0]).await;
    has(&members[1], 0).await;
    let mut pending: Vec<_> = (0..48).map(|number| members[1].propose(&number)).collect();
    let cx = &mut Context::from_waker(Waker::noop());
    pending.retain_mut(|call| match Pin::new(call).poll(cx) {
        Poll::Ready(answer) => answer.map(|_| false).unwrap(),
        Poll::Pending => true,
    });
    // It blocks the only thread of the runtime.
    members[1].stop().unwrap();
    for call in pending {
        call.await.unwrap();
    }
    let late = members[1].propose(&48).await.unwrap_err();
    assert!(late == Error::Stopped && late.has_no_effect());
    assert_eq!(members[0].read(|it| it.0.len()).await, Ok(48));
}

#[tokio::test]
async fn calls_are_refused_while_a_stop_waits() {
    let cluster = Cluster::new(29310, 1);
    let gate = Gate::default();
    let member = gated(cluster.config(1), &gate);
    let request = member.open_session().await.unwrap();
    gate.set_closed(true);
    let pending = begin(member.propose(&()));
    let stop = begin(member.stop_async());
    assert_eq!(member.propose(&()).await, Err(Error::Stopped));
    assert_eq!(member.propose(&()).session(request).await, Err(Error::Stopped));
    assert_eq!(member.read(|_| ()).await, Err(Error::Stopped));
    assert_eq!(member.add_learner(2, cluster.address(2)).await, Err(Error::Stopped));
    gate.set_closed(false);
    stop.await.unwrap();
    assert_eq!(pending.await, Ok(1));
    assert_eq!(gated(cluster.config(1), &gate).read(|it| it.0).await, Ok(1));
}

#[tokio::test]
async fn command_that_outlasts_the_wait_of_a_stop_has_an_unknown_outcome() {
    let cluster = Cluster::new(29318, 1);
    let gate = Gate::default();
    let member = gated(cluster.config(1), &gate);
    member.read(|_| ()).await.unwrap();
    gate.set_closed(true);
    let pending = begin(member.propose(&()).timeout(PATIENCE));
    let stop = begin(member.stop_async());
    assert!(matches!(pending.await, Err(Error::Unknown(_))));
    gate.set_closed(false);
    stop.await.unwrap();
}

#[test]
fn stop_gives_up_a_command_without_a_majority() {
    let cluster = Cluster::new(29311, 2);
    let member = started(cluster.config(1).request_timeout(Duration::MAX));
    let pending = begin(member.propose(&0));
    let began = Instant::now();
    member.stop().unwrap();
    assert!(began.elapsed() < Duration::from_secs(7));
    assert!(!block_on(pending).unwrap_err().has_no_effect());
}

/// Its snapshot is its count. With the flag it restores until its reader fails, and ignores that.
#[derive(Default)]
struct Endless(u64, Option<Arc<AtomicBool>>);

impl Machine for Endless {
    type Command = String;
    type Answer = u64;
    type Codec = Text;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<String>) -> Result<Vec<u64>, BoxError> {
        batch.try_map(|_, added| {
            self.0 += added.parse::<u64>()?;
            Ok(self.0)
        })
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let count = self.0;
        Ok(FrozenState::new(move |to| Ok(write!(to, "{count}")?)))
    }

    fn restore(&mut self, from: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        let Some(has_begun) = &self.1 else {
            self.0 = io::read_to_string(from)?.parse()?;
            return Ok(());
        };
        has_begun.store(true, SeqCst);
        wait_for(|| from.read(&mut [0]).err().ok_or("the reader has not failed"));
        Ok(())
    }
}

#[tokio::test]
async fn stop_fails_a_restore_which_the_next_start_repeats() {
    for (port, group) in [(29312, 0), (29313, 7)] {
        let cluster = Cluster::new(port, 1);
        let start = |id, flag: Option<Arc<AtomicBool>>| {
            let own = Endless(0, flag.clone().filter(|_| group == 0));
            cluster.config(id).groups(move |_| Ok(Endless(0, flag.clone()))).launch(own).unwrap()
        };
        let handle = async |member: &Replica<Endless>| match group {
            0 => member.clone(),
            _ => member.replica(group).await.unwrap(),
        };
        let first = start(1, None);
        first.create_group(7, &[1]).await.unwrap();
        let source = handle(&first).await;
        for _ in 0..10 {
            source.propose(&"1".into()).await.unwrap();
        }
        first.add_learner(2, cluster.address(2)).await.unwrap();
        first.set_group_members(7, &[1, 2][..=usize::from(group == 7)]).await.unwrap();
        cut(&[source]).await;
        let has_begun = Arc::<AtomicBool>::default();
        let second = start(2, Some(Arc::clone(&has_begun)));
        until(async || has_begun.load(SeqCst)).await;
        second.stop().unwrap();
        let second = start(2, None);
        assert_eq!(handle(&second).await.read(|it| it.0).await, Ok(10));
    }
}

/// Encodes no empty command, and decodes only numbers.
struct Picky;

impl Codec<String> for Picky {
    fn encode(value: &String) -> Result<Vec<u8>, BoxError> {
        if value.is_empty() { Err("it is empty".into()) } else { Ok(value.clone().into()) }
    }

    fn decode(bytes: &[u8]) -> Result<String, BoxError> {
        Ok(str::from_utf8(bytes)?.parse::<u64>()?.to_string())
    }
}

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Echo;

impl Machine for Echo {
    type Command = String;
    type Answer = String;
    type Codec = Picky;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<String>) -> Result<Vec<String>, BoxError> {
        batch.try_map(|_, command| Ok(command.parse::<u8>()?.to_string()))
    }
}

#[tokio::test]
async fn errors_carry_their_causes() {
    let cluster = Cluster::new(29314, 1);
    let member = cluster.config(1).launch(Echo).unwrap();
    for (command, cause) in [("", ": it is empty"), ("x", ": invalid digit found in string")] {
        let error = member.propose(&command.into()).await.unwrap_err();
        assert!(matches!(error, Error::Invalid(why) if why.ends_with(cause)), "{error}");
    }
    let io_kind = |error: &FatalError| error.source()?.downcast_ref().map(io::Error::kind);
    let error = member.backup(cluster.dir(1).join("members/backup")).await.unwrap_err();
    assert!(io_kind(error.downcast_ref().unwrap()).is_some(), "{error}");
    let error = Config::founder(cluster.dir(2), 1, [(1, cluster.address(1))]).launch(Echo);
    assert_eq!(io_kind(&error.unwrap_err()), Some(io::ErrorKind::AddrInUse));
    assert!(matches!(member.propose(&"256".into()).await, Err(Error::Unknown(_))));
    let error = member.stop().unwrap_err();
    assert!(error.source().unwrap().is::<std::num::ParseIntError>(), "{error}");
}
