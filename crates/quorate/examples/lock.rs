//! A lock service with expiry and fencing: each grant has a token greater than all earlier ones.
//!
//! ```sh
//! cargo run -p quorate --example lock
//! ```

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use std::{collections::BTreeMap, time::Duration};

use quorate::{Batch, BoxError, Config, Error, Machine, MessagePack, Replica, Start};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Command {
    Acquire(String),
    /// Releases the locks whose tokens are at most this one.
    Expire(u64),
}

/// The fencing token of each held lock.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Locks(BTreeMap<String, u64>);

impl Machine for Locks {
    type Command = Command;
    /// The token, if the lock was granted.
    type Answer = Option<u64>;
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<Command>) -> Result<Vec<Option<u64>>, BoxError> {
        Ok(batch.map(|index, command| match command {
            // The command's index is the token: it is unique, and later grants have greater ones.
            Command::Acquire(it) => (*self.0.entry(it).or_insert(index) == index).then_some(index),
            Command::Expire(newest) => {
                self.0.retain(|_, token| *token > newest);
                None
            }
        }))
    }
}

/// Expires each lock after one to two seconds. A new leader begins the count anew.
async fn expire(locks: &Replica<Locks>) -> Result<(), Error> {
    let mut session = locks.session();
    loop {
        let newest = locks.wait_until(|locks| locks.0.values().max().copied()).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        session.propose(&Command::Expire(newest)).await?;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let directory = tempfile::tempdir()?;
    let config = Config::founder(directory.path(), 1, [(1, "127.0.0.1:7121")]);
    let locks = config.open(Start::Found, Locks::default()).await?;
    let acquire = async || locks.session().propose(&Command::Acquire("printer".into())).await;
    // The printer refuses tokens below the greatest that it has seen, so a holder whose lock has
    // expired can do no harm. Without this check a lock does not guarantee mutual exclusion.
    let mut greatest = 0;
    let mut print = |token: u64, page: &str| {
        greatest = token.max(greatest);
        println!("{page}: {}", if token == greatest { "printed" } else { "refused" });
    };
    let ann = acquire().await?.ok_or("the lock is held")?;
    println!("ben gets {:?} while ann has it", acquire().await?);
    print(ann, "ann's page");

    // Ann stalls, and Ben waits. A service runs `while_leading` on each member, all the time.
    let expiry = locks.while_leading(|| expire(&locks));
    tokio::select! {
        failed = expiry => failed??,
        free = locks.wait_until(|locks| locks.0.is_empty().then_some(())) => free?,
    }
    print(acquire().await?.ok_or("the lock is held")?, "ben's page");
    print(ann, "ann's late page");
    Ok(())
}
