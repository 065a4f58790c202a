//! A feed of changes: a subscriber follows a group, and notices when the group is rolled back.
//!
//! The state machine keeps its newest changes, so any member can serve the feed, and a subscriber
//! can go on at another member. A subscriber holds a cursor, which identifies the whole history
//! that it has seen. If the group's history does not contain that cursor, the subscriber begins
//! anew.
//!
//! ```sh
//! cargo run -p quorate --example feed
//! ```

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use quorate::{Batch, BoxError, Config, Error, Machine, MessagePack, Recovery, Replica, Start};
use serde::{Deserialize, Serialize};

const GROUP: u64 = 7;
/// A subscriber that lags by more changes than this begins anew.
const CHANGES_MAX: usize = 1_000;
/// The longest pause while a recovery replaces the replica.
const PAUSE: Duration = Duration::from_millis(200);

/// The index of a change. It names a whole history, since no rollback, restore or forced cluster
/// gives an index out again.
type Cursor = u64;

#[derive(Clone, Serialize, Deserialize)]
struct Change {
    follows: Cursor,
    key: String,
    value: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Store {
    values: BTreeMap<String, u64>,
    changes: VecDeque<Change>,
    newest: Cursor,
}

impl Machine for Store {
    type Command = (String, u64);
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = Self;

    /// It notifies no subscriber, because a restart applies the same commands again.
    fn apply(&mut self, batch: Batch<(String, u64)>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|index, (key, value)| {
            let follows = std::mem::replace(&mut self.newest, index);
            self.values.insert(key.clone(), value);
            if self.changes.len() == CHANGES_MAX {
                self.changes.pop_front();
            }
            self.changes.push_back(Change { follows, key, value });
        }))
    }
}

enum Update {
    Changes(Vec<Change>),
    /// The group was rolled back, or the subscriber lags too far. These are all values.
    Reset(BTreeMap<String, u64>),
}

impl Store {
    /// The update that takes a subscriber from `cursor` to the newest change, if it is not there.
    fn since(&self, cursor: Cursor) -> Option<(Update, Cursor)> {
        let update = match self.changes.iter().rposition(|change| change.follows == cursor) {
            _ if cursor == self.newest => return None,
            Some(first) => Update::Changes(self.changes.range(first..).cloned().collect()),
            None => Update::Reset(self.values.clone()),
        };
        Some((update, self.newest))
    }
}

/// Waits for the first update after `cursor`.
async fn next_update(member: &Replica<Store>, cursor: Cursor) -> Result<(Update, Cursor), Error> {
    loop {
        // A recovery ends the group's handles, so each attempt takes one.
        let attempt = async {
            let store = member.replica::<Store>(GROUP).await?;
            loop {
                let applied = store.applied();
                // A local read at a member that lags would look like a rollback.
                if let Some(found) = store.read(|store| store.since(cursor)).await? {
                    return Ok(found);
                }
                store.read(|_| ()).after(applied + 1).await?;
            }
        };
        match attempt.await {
            // The group is idle, has no leader, or is being recovered.
            Err(Error::Timeout | Error::NoLeader | Error::Unknown(_)) => {}
            Err(Error::NotHere) if is_placed_here(member) => {
                // The steps of a recovery are entries of group 0.
                _ = member.read(|_| ()).after(member.applied() + 1).timeout(PAUSE).await;
            }
            outcome => return outcome,
        }
    }
}

fn is_placed_here(member: &Replica<Store>) -> bool {
    member.group_status(GROUP).is_some_and(|status| status.members.contains(&member.id()))
}

/// Prints the next update, and advances `cursor` past it.
async fn follow(member: &Replica<Store>, cursor: &mut Cursor) -> Result<(), BoxError> {
    let (update, newest) = next_update(member, *cursor).await?;
    *cursor = newest;
    match update {
        Update::Changes(changes) => {
            for Change { key, value, .. } in changes {
                println!("{key} = {value}");
            }
        }
        Update::Reset(values) => println!("the history has changed: begin anew from {values:?}"),
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup");
    let member = Config::founder(directory.path().join("raft"), 1, [(1, "127.0.0.1:0")])
        .groups(|_group| Ok(Store::default()))
        .open(Start::Found, Store::default())
        .await?;
    member.create_group(GROUP, &[1]).await?;
    let store = async || member.replica::<Store>(GROUP).await;
    let set = async |key: &str, value| -> Result<(), BoxError> {
        Ok(store().await?.propose(&(key.to_owned(), value)).await?)
    };
    let roll_back = async || -> Result<(), BoxError> {
        Ok(member.recover(GROUP, Recovery::RollBack, &backup).await?)
    };

    // Each time, the subscriber is already waiting when the group changes.
    let cursor = &mut Cursor::default();
    tokio::try_join!(follow(&member, cursor), set("apples", 3))?;
    store().await?.backup(&backup).await?;
    tokio::try_join!(follow(&member, cursor), set("pears", 5))?;
    tokio::try_join!(follow(&member, cursor), roll_back())?;
    tokio::try_join!(follow(&member, cursor), set("plums", 8))?;
    Ok(member.stop()?)
}
