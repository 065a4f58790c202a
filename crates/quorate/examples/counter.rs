//! A counter replicated by three members in one process.
//!
//! ```sh
//! cargo run -p quorate --example counter
//! ```

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use quorate::{Batch, BoxError, Config, Machine, MessagePack, Start};
use serde::{Deserialize, Serialize};

/// The replicated state. It knows nothing of disks or networks.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(i64);

impl Machine for Counter {
    type Command = i64;
    type Answer = i64;
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<i64>) -> Result<Vec<i64>, BoxError> {
        Ok(batch.map(|_index, added| {
            self.0 = self.0.saturating_add(added);
            self.0
        }))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let members = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", 7100 + id)));
    let open = |id: u64, start: Start| {
        let data_dir = directory.path().join(id.to_string());
        Config::founder(data_dir, id, members.clone()).open(start, Counter::default())
    };
    let first = open(1, Start::Found).await?;
    let second = open(2, Start::Found).await?;
    let third = open(3, Start::Found).await?;

    // Any member accepts commands. The answer is the counter's value after that command.
    println!("member 1 adds 5: {}", first.propose(&5).await?);
    println!("member 2 adds 37: {}", second.propose(&37).await?);

    // Two of three members are a majority, so the cluster goes on and loses nothing.
    first.stop_async().await?;
    println!("member 1 is gone, and member 3 reads {}", third.read(|counter| counter.0).await?);
    println!("member 2 adds -2: {}", second.propose(&-2).await?);

    // The member restarts from its own disk, and catches up.
    let first = open(1, Start::Resume).await?;
    println!("member 1 is back, and reads {}", first.read(|counter| counter.0).await?);
    Ok(())
}
