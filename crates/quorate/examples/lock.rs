//! A lock service with fencing: every grant carries a token greater than all earlier ones.
//!
//! ```sh
//! cargo run -p quorate --example lock
//! ```

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use std::collections::BTreeMap;

use quorate::{BoxError, Config, TryStateMachine};

/// The owner and the fencing token of each held lock.
#[derive(Default)]
struct Locks(BTreeMap<String, (String, u64)>);

impl TryStateMachine for Locks {
    /// The token, if the lock was granted or released.
    type Answer = Option<u64>;

    /// `acquire LOCK OWNER`, `release LOCK OWNER`.
    fn apply(&mut self, index: u64, command: &[u8]) -> Option<u64> {
        let line = String::from_utf8_lossy(command);
        let mut words = line.split(' ').map(str::to_owned);
        let (verb, lock, owner) = (words.next()?, words.next()?, words.next()?);
        let held = self.0.get(&lock).cloned();
        match (verb.as_str(), held) {
            // The command's index is the token: it is unique, and later grants have greater ones.
            ("acquire", None) => {
                self.0.insert(lock, (owner, index));
                Some(index)
            }
            ("acquire", Some((holder, token))) if holder == owner => Some(token),
            ("release", Some((holder, token))) if holder == owner => {
                self.0.remove(&lock);
                Some(token)
            }
            _ => None,
        }
    }

    fn snapshot(&self) -> Result<Vec<u8>, BoxError> {
        Ok(serde_json::to_vec(&self.0)?)
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        self.0 = serde_json::from_slice(snapshot)?;
        Ok(())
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
    config.bootstrap()?;
    let locks = config.start(Locks::default())?;
    let mut printer = Printer::default();

    let ann = locks.propose("acquire printer ann").await?.ok_or("the lock was not granted")?;
    println!("ben gets {:?} while ann has it", locks.propose("acquire printer ben").await?);
    println!("{}", printer.print(ann, "ann's page"));

    // Ann stalls. An operator releases her lock, and Ben acquires it.
    locks.propose("release printer ann").await?;
    let ben = locks.propose("acquire printer ben").await?.ok_or("the lock was not granted")?;
    println!("{}", printer.print(ben, "ben's page"));
    println!("{}", printer.print(ann, "ann's late page"));
    Ok(())
}
