//! A replicated journal in `SQLite`: typed commands in batches, exactly-once sessions, TLS between
//! members, and members that are added, removed and replaced.
//!
//! ```sh
//! alias service='cargo run -q -p quorate --features serde,tls --example service -- /tmp/journal'
//! service init 127.0.0.1 7300   # certificates; the members use the ports 7301-7305 and 7311-7315
//! service found 1               # and 2 and 3, each in a terminal of its own; later `serve 1`
//! seq 1000 | service append     # kill -9 any member meanwhile
//! rm -r /tmp/journal/2          # member 2 is killed, and loses its disk
//! service replace 2             # then `service serve 2`, and `service await-voters`
//! service add 4                 # then `service serve 4 sqlite-log`: its log is in SQLite too
//! service remove 1
//! service list
//! service compare               # a hash of each member's state
//! ```
//!
//! Clients speak lines of JSON, unencrypted and unauthenticated, so keep their ports private.

#![allow(clippy::print_stdout, reason = "it is here to show something")]
#![allow(clippy::unsafe_derive_deserialize, reason = "it sees the inside of `tokio::select!`")]

mod journal;
mod sqlite_log;

use std::{env, fs, io, ops::RangeInclusive, path::PathBuf, time::Duration};

use quorate::{BoxError, Config, Error, MemberRole, Replica, RequestId, Start, TlsFiles};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

use crate::{
    journal::{Command, Journal},
    sqlite_log::SqliteLog,
};

const FOUNDERS: RangeInclusive<u64> = 1..=3;
/// The members that have a certificate and ports.
const MEMBERS: RangeInclusive<u64> = 1..=5;
/// The longest request, in bytes.
const REQUEST_BYTES: u64 = 1 << 20;

/// A client's request to a member.
#[derive(Serialize, Deserialize)]
enum Request {
    OpenSession,
    Propose(RequestId, Command),
    List,
    Add(u64),
    Remove(u64),
    Replace(u64),
    Compare,
    AwaitVoters,
}

#[derive(Serialize, Deserialize)]
enum Reply {
    Done(Value),
    /// Every request is safe to send again, to any member.
    Retry,
    Refused(String),
}

/// The cluster's directory and addresses.
#[derive(Clone, Serialize, Deserialize)]
struct Cluster {
    directory: PathBuf,
    host: String,
    port: u64,
}

impl Cluster {
    fn peer_address(&self, id: u64) -> String {
        format!("{}:{}", self.host, self.port + id)
    }

    fn client_address(&self, id: u64) -> String {
        self.peer_address(10 + id)
    }

    /// Creates a certificate authority for this cluster alone, and a certificate for each member.
    fn init(&self) -> Result<(), BoxError> {
        if self.directory.join("cluster.json").try_exists()? {
            return Err("the cluster exists already: `replace` a member that lost its disk".into());
        }
        fs::create_dir_all(&self.directory)?;
        let write = |name: String, text: String| fs::write(self.directory.join(name), text);
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.distinguished_name.push(DnType::CommonName, "journal");
        let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
        write("ca.pem".into(), authority.pem())?;
        for id in MEMBERS {
            let key = KeyPair::generate()?;
            let member = CertificateParams::new([self.host.clone()])?;
            write(format!("{id}.pem"), member.signed_by(&key, &authority)?.pem())?;
            write(format!("{id}.key"), key.serialize_pem())?;
        }
        Ok(write("cluster.json".into(), serde_json::to_string(self)?)?)
    }

    /// The configuration is the same at every start, also after a replacement.
    fn config(&self, id: u64) -> Config {
        let data = self.directory.join(id.to_string()).join("raft");
        if FOUNDERS.contains(&id) {
            Config::founder(data, id, FOUNDERS.map(|id| (id, self.peer_address(id))))
        } else {
            Config::join(data, id, self.peer_address(id), MEMBERS.map(|id| self.peer_address(id)))
        }
    }

    async fn serve(&self, id: u64, start: Start, has_sqlite_log: bool) -> Result<(), BoxError> {
        let file = |name: String| self.directory.join(name);
        let tls = TlsFiles::new(
            file(format!("{id}.pem")),
            file(format!("{id}.key")),
            file("ca.pem".into()),
        );
        let home = file(id.to_string());
        fs::create_dir_all(&home)?;
        let mut config = self.config(id).tls(tls).snapshot_count(200);
        if has_sqlite_log {
            let path = home.join("log.db");
            config = config.log_storage(move || SqliteLog::open(&path));
        }
        let journal = Journal::open(home.join("journal.db"))?;
        let member = config.open(start, journal).await?;
        let clients = TcpListener::bind(self.client_address(id)).await?;
        println!("member {id} serves {}", clients.local_addr()?);
        loop {
            let (client, _) = tokio::select! {
                client = clients.accept() => client?,
                () = member.ended() => break,
            };
            tokio::spawn(self.clone().reply(member.clone(), client));
        }
        Ok(member.stop_async().await.map_err(|why| why.to_string())?)
    }

    async fn reply(self, member: Replica<Journal>, client: TcpStream) -> Result<(), BoxError> {
        let mut client = BufReader::new(client);
        let mut line = String::new();
        (&mut client).take(REQUEST_BYTES).read_line(&mut line).await?;
        let reply = match self.answer(&member, serde_json::from_str(&line)?).await {
            Ok(value) => Reply::Done(value),
            Err(error) => match error.downcast_ref() {
                Some(Error::Stopped | Error::Faulted) => Reply::Retry,
                Some(error) if error.is_transient() => Reply::Retry,
                _ => Reply::Refused(error.to_string()),
            },
        };
        Ok(client.write_all(format!("{}\n", json!(reply)).as_bytes()).await?)
    }

    async fn answer(&self, member: &Replica<Journal>, request: Request) -> Result<Value, BoxError> {
        Ok(match request {
            Request::OpenSession => json!(member.open_session().await?),
            Request::Propose(id, command) => {
                match (member.propose(&command).session(id).await, command) {
                    // The database had the command before a restart, so it has the answer too.
                    (Err(Error::AnswerLost), Command::Append { tag, .. }) => {
                        let found = member.read(|journal| journal.find(&tag)).await??;
                        json!(found.ok_or(Error::AnswerLost)?)
                    }
                    (answer, _) => json!(answer?),
                }
            }
            Request::List => json!(member.read(Journal::lines).await??),
            Request::Add(id) | Request::Replace(id) if !MEMBERS.contains(&id) => {
                return Err(format!("only the members {MEMBERS:?} have certificates").into());
            }
            Request::Add(id) => json!(member.add_voter(id, self.peer_address(id)).await?),
            Request::Remove(id) => json!(member.remove_member(id).await?),
            Request::Compare => json!(member.compare_states().await?.hashes),
            Request::Replace(id) => json!(member.replace_member(id, self.peer_address(id)).await?),
            Request::AwaitVoters => {
                let all_vote = || member.members().iter().all(|it| it.role == MemberRole::Voter);
                member.wait_until(|_| all_vote().then_some(Value::Null)).await?
            }
        })
    }

    /// Asks one member after another until one answers.
    async fn ask<T: DeserializeOwned>(&self, request: &Request) -> Result<T, BoxError> {
        for id in MEMBERS.cycle().take(1_000) {
            let attempt = async {
                let mut server = BufReader::new(TcpStream::connect(self.client_address(id)).await?);
                server.write_all(format!("{}\n", json!(request)).as_bytes()).await?;
                let mut line = String::new();
                server.read_line(&mut line).await?;
                Ok::<_, BoxError>(serde_json::from_str(&line)?)
            };
            match timeout(Duration::from_secs(10), attempt).await {
                Ok(Ok(Reply::Done(value))) => return Ok(serde_json::from_value(value)?),
                Ok(Ok(Reply::Refused(why))) => return Err(why.into()),
                Ok(Ok(Reply::Retry) | Err(_)) | Err(_) => sleep(Duration::from_millis(10)).await,
            }
        }
        Err("no member answers".into())
    }

    /// Appends each line of the input once, whatever happens to the members meanwhile.
    async fn append(&self) -> Result<(), BoxError> {
        let mut id: RequestId = self.ask(&Request::OpenSession).await?;
        for line in io::stdin().lines() {
            let line = line?;
            let command = Command::Append { tag: id.to_string(), line: line.clone() };
            let number: i64 = self.ask(&Request::Propose(id, command)).await?;
            println!("{number} {line}");
            id = id.next();
        }
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    const USAGE: &str = "service DIR init HOST PORT | found|serve ID [sqlite-log] | append \
        | delete LINE | list | add ID | remove ID | replace ID | await-voters | compare";
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (directory, command) = arguments.split_first().ok_or(USAGE)?;
    if let ["init", host, port] = command {
        let directory = directory.into();
        let host = (*host).to_owned();
        return Cluster { directory, host, port: port.parse::<u16>()?.into() }.init();
    }
    let cluster: Cluster = serde_json::from_slice(&fs::read(format!("{directory}/cluster.json"))?)?;
    // Only on the operator's word: a member that has lost its disk must not found another cluster.
    let start = if command.first() == Some(&"found") { Start::Found } else { Start::Resume };
    match command {
        ["found" | "serve", id] => cluster.serve(id.parse()?, start, false).await,
        ["found" | "serve", id, "sqlite-log"] => cluster.serve(id.parse()?, start, true).await,
        ["append"] => cluster.append().await,
        ["add", id] => cluster.ask(&Request::Add(id.parse()?)).await,
        ["remove", id] => cluster.ask(&Request::Remove(id.parse()?)).await,
        ["replace", id] => cluster.ask(&Request::Replace(id.parse()?)).await,
        ["await-voters"] => cluster.ask(&Request::AwaitVoters).await,
        ["list"] => {
            for (number, line) in cluster.ask::<Vec<(i64, String)>>(&Request::List).await? {
                println!("{number} {line}");
            }
            Ok(())
        }
        ["delete", line] => {
            let id = cluster.ask(&Request::OpenSession).await?;
            let request = Request::Propose(id, Command::Delete((*line).to_owned()));
            cluster.ask(&request).await.map(|count: i64| println!("{count}"))
        }
        ["compare"] => cluster.ask(&Request::Compare).await.map(|all: Value| println!("{all}")),
        _ => Err(USAGE.into()),
    }
}
