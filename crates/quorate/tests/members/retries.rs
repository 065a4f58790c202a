//! The answers of sessions across a clean restart, with a state on disk.

use std::{
    io::{Read, Write},
    sync::Arc,
};

use parking_lot::Mutex;
use quorate::{
    AsyncMachine, Batch, BoxError, FrozenState, LogPosition, Machine, MessagePack, OnRuntime, Start,
};

use super::cluster::Cluster;

/// A sum that outlives its member.
#[derive(Clone, Default)]
struct Sum(Arc<Mutex<Disk>>);

#[derive(Default)]
struct Disk {
    position: LogPosition,
    sum: u64,
    syncs: u64,
}

impl Machine for Sum {
    type Answer = u64;
    type Codec = MessagePack;
    type Command = u64;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<u64>, BoxError> {
        let mut disk = self.0.lock();
        disk.position = batch.position();
        Ok(batch.map(|_, number| {
            disk.sum += number;
            disk.sum
        }))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        Err("a lone member sends no snapshot".into())
    }

    fn restore(&mut self, _: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        Err("a lone member gets no snapshot".into())
    }

    fn position(&self) -> Option<LogPosition> {
        Some(self.0.lock().position)
    }

    fn sync(&self) -> Result<(), BoxError> {
        self.0.lock().syncs += 1;
        Ok(())
    }
}

/// Its `sync` needs the runtime's thread.
struct Remote(Sum);

impl AsyncMachine for Remote {
    type Answer = u64;
    type Codec = MessagePack;
    type Command = u64;
    type Snapshot = FrozenState;

    async fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<u64>, BoxError> {
        self.0.apply(batch)
    }

    async fn snapshot(&self) -> Result<FrozenState, BoxError> {
        self.0.snapshot()
    }

    async fn write_snapshot(_: FrozenState, _: &mut dyn Write) -> Result<(), BoxError> {
        Err("there is no snapshot".into())
    }

    async fn restore(&mut self, from: &mut dyn Read, at: LogPosition) -> Result<(), BoxError> {
        self.0.restore(from, at)
    }

    fn position(&self) -> Option<LogPosition> {
        self.0.position()
    }

    async fn sync(&self) -> Result<(), BoxError> {
        let sum = self.0.clone();
        tokio::spawn(async move { sum.sync() }).await?
    }
}

#[tokio::test]
async fn retry_after_a_clean_restart_gets_its_answer() {
    let cluster = Cluster::new(28564, 1);
    let sum = Sum::default();
    let start = || cluster.config(1).snapshot_count(1_000).open(Start::Found, sum.clone());
    let member = start().await.unwrap();
    let request = member.open_session().await.unwrap();
    assert_eq!(member.propose(&5).session(request).await, Ok(5));
    assert_eq!(member.propose(&1).await, Ok(6));
    drop(member);
    let member = start().await.unwrap();
    assert_eq!(member.propose(&1).await, Ok(7));
    member.stop().unwrap();
    assert_eq!(sum.0.lock().syncs, 1, "a stop without a new answer syncs nothing");
    let member = start().await.unwrap();
    assert_eq!(member.propose(&5).session(request).await, Ok(5));
    assert_eq!(sum.0.lock().sum, 7);
}

#[tokio::test]
async fn async_state_is_synced_by_an_async_stop_only() {
    let cluster = Cluster::new(28565, 1);
    let sum = Sum::default();
    let start = || {
        let runtime = tokio::runtime::Handle::current();
        let machine = OnRuntime::new(Remote(sum.clone()), move |future| runtime.block_on(future));
        cluster.config(1).snapshot_count(1_000).open(Start::Found, machine)
    };
    let member = start().await.unwrap();
    let request = member.open_session().await.unwrap();
    assert_eq!(member.propose(&5).session(request).await, Ok(5));
    member.stop_async().await.unwrap();
    let member = start().await.unwrap();
    assert_eq!(member.propose(&5).session(request).await, Ok(5));
    // It blocks the runtime's only thread, and must return.
    member.stop().unwrap();
    assert_eq!(sum.0.lock().syncs, 1);
}
