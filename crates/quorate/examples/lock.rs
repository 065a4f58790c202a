//! A lock service with fencing: every grant carries a token greater than all earlier ones.
//!
//! ```sh
//! cargo run -p quorate --example lock
//! ```

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use std::collections::BTreeMap;

use quorate::{Batch, BoxError, Config, Machine, MessagePack, Start};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Command {
    Acquire { lock: String, owner: String },
    Release { lock: String, token: u64 },
}

/// The owner and the fencing token of each held lock.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Locks(BTreeMap<String, (String, u64)>);

impl Machine for Locks {
    type Command = Command;
    /// The token, if the lock was granted or released.
    type Answer = Option<u64>;
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<Command>) -> Result<Vec<Option<u64>>, BoxError> {
        Ok(batch.map(|index, command| match command {
            // The command's index is the token: it is unique, and later grants have greater ones.
            Command::Acquire { lock, owner } => {
                let (holder, token) = self.0.entry(lock).or_insert((owner.clone(), index));
                (*holder == owner).then_some(*token)
            }
            Command::Release { lock, token } => {
                self.0.get(&lock).filter(|(_, held)| *held == token)?;
                self.0.remove(&lock).map(|_| token)
            }
        }))
    }
}

/// The resource that the lock protects. It remembers the greatest token that it has seen and
/// refuses older ones, so a holder that was paused while its lock passed to another owner can do no
/// harm. Without this check a lock does not guarantee mutual exclusion.
#[derive(Default)]
struct Printer(u64);

impl Printer {
    fn print(&mut self, token: u64, page: &str) -> String {
        if token < self.0 {
            return format!("{page}: refused, token {token} is older than {}", self.0);
        }
        self.0 = token;
        format!("{page}: printed with token {token}")
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let config = Config::founder(directory.path(), 1, [(1, "127.0.0.1:7121")]);
    let locks = config.open(Start::Found, Locks::default()).await?;
    let acquire = |owner: &str| {
        locks.propose(&Command::Acquire { lock: "printer".into(), owner: owner.into() })
    };
    let mut printer = Printer::default();

    let ann = acquire("ann").await?.ok_or("the lock was not granted")?;
    println!("ben gets {:?} while ann has it", acquire("ben").await?);
    println!("{}", printer.print(ann, "ann's page"));

    // Ann stalls. An operator releases her lock, and Ben acquires it.
    locks.propose(&Command::Release { lock: "printer".into(), token: ann }).await?;
    let ben = acquire("ben").await?.ok_or("the lock was not granted")?;
    println!("{}", printer.print(ben, "ben's page"));
    println!("{}", printer.print(ann, "ann's late page"));
    Ok(())
}
