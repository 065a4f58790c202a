//! A key-value store over TCP, in three processes. Run each in its own terminal, then a client:
//!
//! ```sh
//! cargo run -p quorate --example kv -- 1 /tmp/kv found  # 2 and 3 too; later without `found`
//! cargo run -p quorate --example kv -- ask 127.0.0.1:7201 set greeting hello
//! cargo run -p quorate --example kv -- ask 127.0.0.1:7203 get greeting
//! ```
//!
//! Commands: `get K`, `scan FROM`, `set K V`, `delete K`, `set-if-not-exists K V`,
//! `delete-if-equals K V`. Kill any one of the three.

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use std::{collections::BTreeMap, env, error::Error, io};

use quorate::{Batch, BoxError, Config, Machine, MessagePack, Replica, Start};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

#[derive(Serialize, Deserialize)]
enum Command {
    Set(String, String),
    Delete(String),
    SetIfNotExists(String, String),
    DeleteIfEquals(String, String),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Store(BTreeMap<String, String>);

impl Machine for Store {
    type Command = Command;
    /// Whether the command took effect.
    type Answer = bool;
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<Command>) -> Result<Vec<bool>, BoxError> {
        Ok(batch.map(|_index, command| match command {
            Command::SetIfNotExists(key, _) if self.0.contains_key(&key) => false,
            Command::DeleteIfEquals(key, value) if self.0.get(&key) != Some(&value) => false,
            Command::Set(key, value) | Command::SetIfNotExists(key, value) => {
                self.0.insert(key, value);
                true
            }
            Command::Delete(key) | Command::DeleteIfEquals(key, _) => self.0.remove(&key).is_some(),
        }))
    }
}

/// Serves one client, line by line. Reads see every acknowledged write, and the session applies
/// each write once, also if the leader fails meanwhile.
async fn serve(store: Replica<Store>, client: TcpStream) -> io::Result<()> {
    let (from, mut to) = client.into_split();
    let mut lines = BufReader::new(from).lines();
    let mut session = store.session();
    while let Some(line) = lines.next_line().await? {
        let mut words = line.splitn(3, ' ').map(str::to_owned);
        let [verb, key, value] = [(); 3].map(|()| words.next().unwrap_or_default());
        let mut write = async |command| {
            session.propose(&command).await.map(|done| if done { "ok" } else { "no" }.to_owned())
        };
        let answer = match verb.as_str() {
            "get" => store.read(|store| format!("{:?}", store.0.get(&key))).await,
            "scan" => store.read(|store| format!("{:?}", store.0.range(key..))).await,
            "set" => write(Command::Set(key, value)).await,
            "delete" => write(Command::Delete(key)).await,
            "set-if-not-exists" => write(Command::SetIfNotExists(key, value)).await,
            "delete-if-equals" => write(Command::DeleteIfEquals(key, value)).await,
            _ => Ok(format!("there is no command {verb:?}")),
        };
        let answer = answer.unwrap_or_else(|error| format!("error: {error}"));
        to.write_all((answer + "\n").as_bytes()).await?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [ask, address, command @ ..] = &arguments[..]
        && ask == "ask"
    {
        let mut server = TcpStream::connect(address).await?;
        server.write_all(format!("{}\n", command.join(" ")).as_bytes()).await?;
        println!("{}", BufReader::new(server).lines().next_line().await?.unwrap_or_default());
        return Ok(());
    }
    let (id, directory, start) = match &arguments[..] {
        [id, directory] => (id.parse()?, directory, Start::Resume),
        [id, directory, word] if word == "found" => (id.parse()?, directory, Start::Found),
        _ => return Err("kv ID DIRECTORY [found] | ask ADDRESS COMMAND".into()),
    };
    let members = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", 7110 + id)));
    let config = Config::founder(format!("{directory}/{id}"), id, members);
    let store = config.open(start, Store::default()).await?;
    let clients = TcpListener::bind(format!("127.0.0.1:{}", 7200 + id)).await?;
    println!("member {id} serves {}", clients.local_addr()?);
    loop {
        let (client, _) = tokio::select! {
            client = clients.accept() => client?,
            () = store.ended() => return Ok(store.stop_async().await?),
        };
        tokio::spawn(serve(store.clone(), client));
    }
}
