//! A key-value store in four processes. Each shard is a Raft group on three of them.
//!
//! ```sh
//! # And the same with 2, 3 and 4. Only a member's first start has `found`.
//! cargo run -p quorate --example sharded -- /tmp/sharded 127.0.0.1 1000 1 found
//! nc 127.0.0.1 7401  # member 1, which takes one command on each line
//! ```
//!
//! Commands: `create`, once; `set K V`; `get K`; `move SHARD 1 2 4`; `moved SHARD`, which waits for
//! the end of a move. Each is safe to repeat. Kill any member, also during a move.
//!
//! `status SHARD` shows a shard, and `rebuild SHARD` replaces this member's replica. If a shard has
//! lost its majority, send a survivor `save SHARD` and `recover SHARD`, and then move it.

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use std::{collections::BTreeMap, env, io};

use quorate::{Batch, BoxError, Config, Error, Machine, MessagePack, Recovery, Replica, Start};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Shard(BTreeMap<String, String>);

impl Machine for Shard {
    type Answer = ();
    type Codec = MessagePack;
    type Command = (String, String);
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<(String, String)>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|_index, (key, value)| drop(self.0.insert(key, value))))
    }
}

#[derive(Clone)]
struct Store {
    /// Group 0, which is on all members and knows where the shards are. It has no keys.
    cluster: Replica<Shard>,
    shards: u64,
    /// Where shards are saved.
    directory: String,
}

impl Store {
    /// Creates the shards that do not exist yet, each without one of the members.
    async fn create(&self) -> Result<(), Error> {
        self.cluster.read(|_| ()).await?;
        let existing = self.cluster.groups();
        let missing: Vec<_> = (1..=self.shards).filter(|it| !existing.contains_key(it)).collect();
        for shards in missing.chunks(100) {
            let mut calls = JoinSet::new();
            for &shard in shards {
                let cluster = self.cluster.clone();
                let members = [0, 1, 2].map(|place| (shard + place) % 4 + 1);
                calls.spawn(async move { cluster.create_group(shard, &members).await });
            }
            calls.join_all().await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// This member's replica of the key's shard, or [`Error::NotHere`].
    async fn shard_of(&self, key: &str) -> Result<Replica<Shard>, Error> {
        let hash = u64::from(crc32c::crc32c(key.as_bytes()));
        self.cluster.replica(hash % self.shards + 1).await
    }

    fn file(&self, shard: u64) -> String {
        format!("{}/saved-{shard}", self.directory)
    }

    async fn answer(&self, line: &str) -> Result<String, BoxError> {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["get", key] => {
                let shard = self.shard_of(key).await?;
                return Ok(shard.read(|shard| format!("{:?}", shard.0.get(key))).await?);
            }
            ["set", key, value] => {
                let shard = self.shard_of(key).await?;
                shard.propose(&(key.into(), value.into())).await?;
                return Ok(format!("ok, in shard {}", shard.group()));
            }
            ["create"] => self.create().await?,
            ["move", shard, ref members @ ..] => {
                let members = members.iter().map(|id| id.parse()).collect::<Result<Vec<_>, _>>()?;
                self.cluster.set_group_members(shard.parse()?, &members).await?;
            }
            ["moved", shard] => {
                self.cluster.read(|_| ()).await?;
                self.cluster.group_moved(shard.parse()?).await?;
            }
            ["status", shard] => {
                return Ok(format!("{:?}", self.cluster.group_status(shard.parse()?)));
            }
            ["rebuild", shard] => self.cluster.rebuild_group(shard.parse()?).await?,
            ["save", shard] => {
                let shard = self.cluster.replica::<Shard>(shard.parse()?).await?;
                shard.backup_stale(self.file(shard.group())).await?;
            }
            ["recover", shard] => {
                let shard = shard.parse()?;
                self.cluster.recover(shard, Recovery::LostMajority, self.file(shard)).await?;
            }
            _ => {
                return Err(
                    "use create, set, get, move, moved, status, rebuild, save or recover".into()
                );
            }
        }
        Ok("ok".into())
    }

    async fn serve(self, client: TcpStream) -> io::Result<()> {
        let (from, mut to) = client.into_split();
        let mut lines = BufReader::new(from).lines();
        while let Some(line) = lines.next_line().await? {
            let answer = self.answer(&line).await.unwrap_or_else(|error| format!("error: {error}"));
            to.write_all((answer + "\n").as_bytes()).await?;
        }
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let (directory, host, shards, id, start) = match &arguments[..] {
        [directory, host, shards, id] => (directory, host, shards, id, Start::Resume),
        [directory, host, shards, id, found] if found == "found" => {
            (directory, host, shards, id, Start::Found)
        }
        _ => return Err("usage: sharded DIRECTORY HOST SHARDS ID [found]".into()),
    };
    let shards = shards.parse::<std::num::NonZeroU64>()?.get();
    let id = id.parse::<u64>()?;
    let members = (1..=4).map(|id| (id, format!("{host}:{}", 7300 + id)));
    // The library calls the factory whenever a shard is to run here: at a start, or after a move.
    let cluster = Config::founder(format!("{directory}/{id}"), id, members)
        .groups(|_shard| Ok(Shard::default()))
        .replace_if_damaged(false)
        .open(start, Shard::default())
        .await?;
    let clients = TcpListener::bind(format!("{host}:{}", 7400 + id)).await?;
    println!("member {id} serves {}", clients.local_addr()?);
    loop {
        let (client, _) = tokio::select! {
            client = clients.accept() => client?,
            () = cluster.ended() => return Ok(cluster.stop()?),
        };
        let store = Store { cluster: cluster.clone(), shards, directory: directory.clone() };
        tokio::spawn(store.serve(client));
    }
}
