//! A key-value store over TCP, in three processes. Run each in its own terminal, then a client:
//!
//! ```sh
//! cargo run -p quorate --example kv -- init /tmp/kv  # once
//! cargo run -p quorate --example kv -- 1 /tmp/kv     # and the same with 2 and 3
//! cargo run -p quorate --example kv -- ask 127.0.0.1:7201 set greeting hello
//! cargo run -p quorate --example kv -- ask 127.0.0.1:7203 get greeting
//! ```
//!
//! Commands: `get K`, `scan FROM`, `set K V`, `delete K`, `set-if-not-exists K V`,
//! `delete-if-equals K V`. Kill any one of the three.

#![allow(clippy::print_stdout, reason = "it is here to show something")]

use std::{collections::BTreeMap, env, error::Error, io};

use quorate::{BoxError, Config, Member, TryStateMachine};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

#[derive(Default)]
struct Store(BTreeMap<String, String>);

impl TryStateMachine for Store {
    type Answer = String;

    fn apply(&mut self, _index: u64, command: &[u8]) -> String {
        let line = String::from_utf8_lossy(command);
        let (verb, rest) = line.split_once(' ').unwrap_or((&line, ""));
        let (key, value) = rest.split_once(' ').unwrap_or((rest, ""));
        let old = self.0.get(key).cloned();
        let done = match verb {
            "set" => true,
            "delete" => old.is_some(),
            "set-if-not-exists" => old.is_none(),
            "delete-if-equals" => old.as_deref() == Some(value),
            _ => return format!("there is no command {verb:?}"),
        };
        if done && verb.starts_with("set") {
            self.0.insert(key.to_owned(), value.to_owned());
        } else if done {
            self.0.remove(key);
        }
        if done { "ok".to_owned() } else { "no".to_owned() }
    }

    fn snapshot(&self) -> Result<Vec<u8>, BoxError> {
        Ok(serde_json::to_vec(&self.0)?)
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), BoxError> {
        self.0 = serde_json::from_slice(snapshot)?;
        Ok(())
    }
}

/// Serves one client, line by line. Reads are linearizable: they see every acknowledged write.
async fn serve(member: Member<Store>, client: TcpStream) -> io::Result<()> {
    let (from, mut to) = client.into_split();
    let mut lines = BufReader::new(from).lines();
    while let Some(line) = lines.next_line().await? {
        let answer = match line.split_once(' ') {
            Some(("get", key)) => member.read(|store| format!("{:?}", store.0.get(key))).await,
            Some(("scan", from)) => {
                member.read(|store| format!("{:?}", store.0.range(from.to_owned()..))).await
            }
            _ => member.propose(&line).await,
        };
        let line = answer.unwrap_or_else(|error| format!("error: {error}")) + "\n";
        to.write_all(line.as_bytes()).await?;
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
    let [id, directory] = &arguments[..] else { return Err("kv init|ID DIRECTORY".into()) };
    let members = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", 7110 + id)));
    let config = |id| Config::founder(format!("{directory}/{id}"), id, members.clone());
    if id == "init" {
        return Ok((1..=3).try_for_each(|id| config(id).bootstrap())?);
    }
    let id: u64 = id.parse()?;
    let member = config(id).start(Store::default())?;
    let clients = TcpListener::bind(format!("127.0.0.1:{}", 7200 + id)).await?;
    println!("member {id} serves {}", clients.local_addr()?);
    loop {
        let (client, _) = tokio::select! {
            client = clients.accept() => client?,
            () = member.ended() => return Ok(member.stop()?),
        };
        tokio::spawn(serve(member.clone(), client));
    }
}
