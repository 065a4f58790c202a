//! A feed of changes: a subscriber follows a group, and notices when the group is rolled back.
//!
//! The state machine keeps its newest changes, so any member can serve the feed, and a subscriber
//! can go on at another member. Its cursor is the index of the last change that it has seen, and no
//! index is used twice. If the group's history lacks that change, the subscriber begins anew.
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

#[derive(Clone, Serialize, Deserialize)]
struct Change {
    follows: u64,
    key: String,
    value: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Store {
    values: BTreeMap<String, u64>,
    changes: VecDeque<Change>,
    newest: u64,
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
    fn since(&self, cursor: u64) -> Option<(Update, u64)> {
        let update = match self.changes.iter().rposition(|change| change.follows == cursor) {
            _ if cursor == self.newest => return None,
            Some(first) => Update::Changes(self.changes.range(first..).cloned().collect()),
            None => Update::Reset(self.values.clone()),
        };
        Some((update, self.newest))
    }
}

/// Waits for the next update, prints it, and advances `cursor` past it.
async fn follow(member: &Replica<Store>, cursor: &mut u64) -> Result<(), BoxError> {
    let is_here = || member.group_status(GROUP).is_some_and(|it| it.members.contains(&member.id()));
    let (update, newest) = loop {
        // A recovery ends the group's handles, so each attempt takes one.
        let attempt = async {
            let store = member.replica::<Store>(GROUP).await?;
            store.wait_until(|store| store.since(*cursor)).await
        };
        match attempt.await {
            Err(error) if error.is_transient() || (error == Error::NotHere && is_here()) => {
                // The steps of a recovery are entries of group 0.
                _ = member.read(|_| ()).after(member.applied() + 1).timeout(PAUSE).await;
            }
            outcome => break outcome?,
        }
    };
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
    let cursor = &mut 0;
    tokio::try_join!(follow(&member, cursor), set("apples", 3))?;
    store().await?.backup(&backup).await?;
    tokio::try_join!(follow(&member, cursor), set("pears", 5))?;
    tokio::try_join!(follow(&member, cursor), roll_back())?;
    tokio::try_join!(follow(&member, cursor), set("plums", 8))?;
    Ok(member.stop()?)
}
