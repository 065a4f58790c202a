//! A replicated journal in three processes: typed commands, exactly-once sessions, TLS between
//! members, and the replacement of a member whose disk is lost.
//!
//! ```sh
//! alias service='cargo run -q -p quorate --features serde,tls --example service -- /tmp/journal'
//! service init 127.0.0.1 7300   # certificates; the members use the ports 7301-7303 and 7311-7313
//! service serve 1               # and 2 and 3, each in a terminal of its own
//! seq 1000 | service append     # kill -9 any member meanwhile
//! rm -r /tmp/journal/2          # member 2 is killed, and loses its disk
//! service replace 2             # then `service serve 2`, and `service await-voters`
//! service list
//! ```
//!
//! Clients speak lines of JSON, unencrypted and unauthenticated, so keep their ports private.

#![allow(clippy::print_stdout, reason = "it is here to show something")]
#![allow(clippy::unsafe_derive_deserialize, reason = "it sees the inside of `tokio::select!`")]

use std::{env, fs, io, path::PathBuf, time::Duration};

use quorate::{
    BoxError, Config, Error, Member, MemberRole, RequestId, TlsFiles, Typed, TypedStateMachine,
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

/// The replicated state.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Journal(Vec<String>);

#[derive(Serialize, Deserialize)]
enum Command {
    Append(String),
}

impl TypedStateMachine for Journal {
    type Command = Command;
    /// The position of the new line.
    type Answer = usize;

    fn apply(&mut self, _index: u64, Command::Append(line): Command) -> usize {
        self.0.push(line);
        self.0.len()
    }
}

/// A client's request to a member.
#[derive(Serialize, Deserialize)]
enum Request {
    OpenSession,
    Propose(RequestId, Command),
    List,
    Replace(u64),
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
        fs::create_dir_all(&self.directory)?;
        let write = |name: String, text: String| fs::write(self.directory.join(name), text);
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.distinguished_name.push(DnType::CommonName, "journal");
        let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
        write("ca.pem".into(), authority.pem())?;
        for id in 1..=3 {
            let (key, member) =
                (KeyPair::generate()?, CertificateParams::new([self.host.clone()])?);
            write(format!("{id}.pem"), member.signed_by(&key, &authority)?.pem())?;
            write(format!("{id}.key"), key.serialize_pem())?;
        }
        Ok(write("cluster.json".into(), serde_json::to_string(self)?)?)
    }

    /// The configuration is the same at every start, also after a replacement.
    async fn serve(&self, id: u64) -> Result<(), BoxError> {
        let file = |name: String| self.directory.join(name);
        let tls = TlsFiles::new(
            file(format!("{id}.pem")),
            file(format!("{id}.key")),
            file("ca.pem".into()),
        );
        let members = (1..=3).map(|id| (id, self.peer_address(id)));
        let config = Config::new(file(id.to_string()), id, members).tls(tls).snapshot_count(200);
        let member = config.start(Typed(Journal::default()))?;
        let clients = TcpListener::bind(self.client_address(id)).await?;
        println!("member {id} serves {}", clients.local_addr()?);
        loop {
            let (client, _) = tokio::select! {
                client = clients.accept() => client?,
                () = member.ended() => return Ok(member.stop()?),
            };
            tokio::spawn(self.clone().reply(member.clone(), client));
        }
    }

    async fn reply(
        self,
        member: Member<Typed<Journal>>,
        client: TcpStream,
    ) -> Result<(), BoxError> {
        let (mut client, mut line) = (BufReader::new(client), String::new());
        client.read_line(&mut line).await?;
        let reply = match self.answer(&member, serde_json::from_str(&line)?).await {
            Ok(value) => Reply::Done(value),
            Err(Error::Timeout | Error::Unknown(_) | Error::Stopped) => Reply::Retry,
            Err(Error::NoLeader | Error::Overloaded | Error::Faulted) => Reply::Retry,
            Err(error) => Reply::Refused(error.to_string()),
        };
        Ok(client.write_all(format!("{}\n", json!(reply)).as_bytes()).await?)
    }

    async fn answer(
        &self,
        member: &Member<Typed<Journal>>,
        request: Request,
    ) -> Result<Value, Error> {
        Ok(match request {
            Request::OpenSession => json!(member.open_session().await?),
            Request::Propose(id, command) => json!(member.propose_typed_once(id, &command).await?),
            Request::List => member.read(|journal| json!(**journal)).await?,
            Request::Replace(id) => json!(member.replace_member(id, self.peer_address(id)).await?),
            Request::AwaitVoters => {
                member.read(|_| ()).await?;
                let mut changes = member.subscribe();
                loop {
                    let view = changes.next().await.ok_or(Error::Stopped)?;
                    if view.members.iter().all(|member| member.role == MemberRole::Voter) {
                        break Value::Null;
                    }
                }
            }
        })
    }

    /// Asks one member after another until one answers.
    async fn ask<T: DeserializeOwned>(&self, request: &Request) -> Result<T, BoxError> {
        for id in (1..=3).cycle().take(600) {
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
            let position: usize =
                self.ask(&Request::Propose(id, Command::Append(line.clone()))).await?;
            println!("{position} {line}");
            id = id.next();
        }
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    const USAGE: &str =
        "service DIR init HOST PORT | serve ID | append | list | replace ID | await-voters";
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (directory, command) = arguments.split_first().ok_or(USAGE)?;
    if let ["init", host, port] = command {
        let (directory, host) = (directory.into(), (*host).to_owned());
        return Cluster { directory, host, port: port.parse::<u16>()?.into() }.init();
    }
    let cluster: Cluster = serde_json::from_slice(&fs::read(format!("{directory}/cluster.json"))?)?;
    match command {
        ["serve", id] => cluster.serve(id.parse()?).await,
        ["append"] => cluster.append().await,
        ["replace", id] => cluster.ask(&Request::Replace(id.parse()?)).await,
        ["await-voters"] => cluster.ask(&Request::AwaitVoters).await,
        ["list"] => {
            let lines: Vec<String> = cluster.ask(&Request::List).await?;
            (1..).zip(lines).for_each(|(position, line)| println!("{position} {line}"));
            Ok(())
        }
        _ => Err(USAGE.into()),
    }
}
