//! A counter replicated by three members in one process.
//!
//! ```sh
//! cargo run -p quorate --example counter
//! ```

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use quorate::{BoxError, Config, TryStateMachine};

/// The replicated state. It knows nothing of disks or networks.
#[derive(Default)]
struct Counter(i64);

impl TryStateMachine for Counter {
    type Answer = i64;

    /// A command is a decimal number. An invalid one adds 0, because `apply` must not panic.
    fn apply(&mut self, _index: u64, command: &[u8]) -> i64 {
        let added = str::from_utf8(command).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        self.0 = self.0.wrapping_add(added);
        self.0
    }

    fn snapshot(&self) -> Result<Vec<u8>, BoxError> {
        Ok(self.0.to_le_bytes().to_vec())
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        self.0 = i64::from_le_bytes(snapshot.try_into()?);
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let members = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", 7100 + id)));
    let config =
        |id: u64| Config::founder(directory.path().join(id.to_string()), id, members.clone());
    // Once in the cluster's life. A real program does this on an operator's command.
    for id in 1..=3 {
        config(id).bootstrap()?;
    }
    let start = |id| config(id).start(Counter::default());
    let [first, second, third] = [start(1)?, start(2)?, start(3)?];

    // Any member accepts commands. The answer is the counter's value after that command.
    println!("member 1 adds 5: {}", first.propose("5").await?);
    println!("member 2 adds 37: {}", second.propose("37").await?);

    // Two of three members are a majority, so the cluster goes on and loses nothing.
    first.stop()?;
    println!("member 1 is gone, and member 3 reads {}", third.read(|counter| counter.0).await?);
    println!("member 2 adds -2: {}", second.propose("-2").await?);

    // The member restarts from its own disk, and catches up.
    let first = start(1)?;
    println!("member 1 is back, and reads {}", first.read(|counter| counter.0).await?);
    Ok(())
}
