//! A counter that three members keep together, in one process.
//!
//! ```sh
//! cargo run -p quorate --example counter
//! ```

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use quorate::{BoxError, Config, TryStateMachine};

/// What is replicated: a number, and nothing that knows of disks or networks.
#[derive(Default)]
struct Counter(i64);

impl TryStateMachine for Counter {
    type Answer = i64;

    /// A command is a number in text. What is no number adds nothing: commands are answered, never a panic.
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
    let start = |id: u64| {
        let config = Config::new(directory.path().join(id.to_string()), id, members.clone());
        config.start(Counter::default())
    };
    let [first, second, third] = [start(1)?, start(2)?, start(3)?];

    // Any member takes commands, and its answer is the state behind that command.
    println!("member 1 adds 5: {}", first.propose("5").await?);
    println!("member 2 adds 37: {}", second.propose("37").await?);

    // One of three may be gone: the others go on, without what they know being lost.
    first.stop()?;
    println!("member 1 is gone, and member 3 reads {}", third.read(|counter| counter.0).await?);
    println!("member 2 adds -2: {}", second.propose("-2").await?);

    // It comes back from its own disk, and catches up.
    let first = start(1)?;
    println!("member 1 is back, and reads {}", first.read(|counter| counter.0).await?);
    Ok(())
}
