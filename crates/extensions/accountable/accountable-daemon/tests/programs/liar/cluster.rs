//! Two honest servers in accountable mode, and a third member that is only a transport.

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
    process::Child,
    sync::mpsc::{Receiver, channel},
    time::Duration,
};

use prost::Message as _;
use quorate_etcd_proto::inspect::RaftResponse;
use quorate_etcd_server::{SYSTEM_GROUP, ServerConfig, identity};
use quorate_net::{Config, Limits, PeerEvent, Transport};
use quorate_node::{Admission, DirectoryId, Entry, PeerInfo, PeerMessage};
use quorate_raft::{EntryId, Index, Message, NodeId, Term};
use quorate_test_support::Wait;
use tempfile::TempDir;

use crate::process::{ctl, free_ports, quorate, signing_flags, url_flags, wait_closed};

const NAMES: [&str; 3] = ["a", "b", "c"];
pub(super) const QUOTA_BYTES: usize = 1 << 20;

pub(super) struct Cluster {
    home: TempDir,
    port: u16,
    id: u64,
    pub(super) ids: [NodeId; 3],
    servers: Vec<Child>,
    liar: Option<(Transport, Receiver<(u64, RaftResponse)>)>,
    calls: u64,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill();
    }
}

fn url(port: u16, member: usize, more: u16) -> String {
    format!("http://127.0.0.1:{}", port + 100 * u16::try_from(member).unwrap() + more)
}

impl Cluster {
    /// Returns when the mode is fixed.
    pub(super) fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let port = free_ports();
        let init = ["pki", "init", "pki", "--members", "a,b,c"];
        let made = quorate().current_dir(&home).args(init).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        let initial = (0..3).map(|member| (NAMES[member].to_owned(), vec![url(port, member, 1)]));
        let config = ServerConfig { initial_cluster: initial.collect(), ..Default::default() };
        let of = |name: &str| identity(&ServerConfig { name: name.into(), ..config.clone() });
        let ids = NAMES.map(|it| of(it).unwrap().me);
        let id = of("a").unwrap().cluster_id;
        let servers = Vec::new();
        let mut cluster = Self { home, port, id, ids, servers, liar: None, calls: 0 };
        cluster.restart();
        cluster.connect(quorate_etcd_kv::COMMAND_VERSION, Admission::Admitted, false);
        for member in 0..2 {
            cluster.until("the mode is fixed", |it| {
                it.metric(member, &["quorate_attested_index"]) > 0
            });
        }
        cluster
    }

    fn kill(&mut self) {
        for mut server in self.servers.drain(..) {
            // The kill fails harmlessly if the server has already exited.
            let _ = server.kill();
            let _ = server.wait();
        }
    }

    /// Kills the honest members and starts them again.
    pub(super) fn restart(&mut self) {
        self.kill();
        let [a, b, c] = [0, 1, 2].map(|member| url(self.port, member, 1));
        for (member, name) in NAMES[..2].iter().enumerate() {
            let urls = url_flags(&url(self.port, member, 0), &url(self.port, member, 1));
            let line = format!(
                "server --name {name} --data-dir {name} {urls} --initial-cluster a={a},b={b},c={c} \
                 --quota-backend-bytes {QUOTA_BYTES} --consensus accountable {}",
                signing_flags(name)
            );
            let log = File::create(self.home.path().join(format!("{name}.log"))).unwrap();
            let mut command = quorate();
            command.current_dir(&self.home).args(line.split(' ')).stderr(log);
            self.servers.push(command.spawn().unwrap());
        }
    }

    /// Restarts the liar. It claims this `command_version`, answers handshakes with `verdict`, and
    /// may report to the others that they were removed.
    pub(super) fn connect(&mut self, command_version: u8, verdict: Admission, removes: bool) {
        self.fall_silent();
        // A process that another test is starting may hold a copy of the old listener.
        wait_closed(self.port + 201);
        let address = |member| url(self.port, member, 1).replace("http://", "");
        let peers = (0..2).filter(|_| !removes).map(|it| (self.ids[it], address(it)));
        let config = Config {
            me: self.ids[2],
            cluster_id: self.id,
            peer_info: PeerInfo { directory: DirectoryId(3), command_version },
            address: address(2),
            listen: vec![address(2)],
            peers: peers.collect(),
            tls: None,
            limits: Limits::default(),
        };
        let (sender, reports) = channel();
        let inbox = move |_, event| {
            if let PeerEvent::Message(PeerMessage::ServiceReply { id, body }) = event
                && let Some(Ok(report)) = body.strip_prefix(&[8]).map(RaftResponse::decode)
            {
                // The test may have ended.
                let _ = sender.send((id, report));
            }
        };
        let transport = Transport::start(config, move |_, _| verdict, inbox).unwrap();
        if removes {
            transport.part_from(&self.ids[..2].iter().copied().collect());
        }
        self.liar = Some((transport, reports));
    }

    pub(super) fn fall_silent(&mut self) {
        self.liar = None;
    }

    /// The message may be lost.
    pub(super) fn send(&self, member: usize, message: PeerMessage) {
        let _ = self.liar.as_ref().unwrap().0.send(self.ids[member], message);
    }

    pub(super) fn send_raft(&self, member: usize, message: Message<Vec<Entry>>) {
        self.send(member, PeerMessage::Raft { group: SYSTEM_GROUP, message });
    }

    /// A member's Raft state after the liar's earlier small messages; `None` without an answer.
    pub(super) fn inspect(&mut self, member: usize) -> Option<RaftResponse> {
        // A member holds the messages of a late peer until its statement, which may be empty.
        let statement = [&[32_u8][..], &[0; 17]].concat();
        self.send(member, PeerMessage::ServiceRequest { id: 0, body: statement.into() });
        self.calls += 1;
        self.send(member, PeerMessage::ServiceRequest { id: self.calls, body: vec![5].into() });
        let reports = &self.liar.as_ref().unwrap().1;
        let mut reports = std::iter::from_fn(|| reports.recv_timeout(Duration::from_secs(1)).ok());
        reports.find(|(id, _)| *id == self.calls).map(|(_, report)| report)
    }

    /// Claims a new term. Returns it and the log's end, if both honest members follow with the
    /// same log: appends behind that end cannot make them commit different entries.
    pub(super) fn usurp(&mut self) -> Option<(Term, EntryId)> {
        let term = Term(self.inspect(0)?.term.max(self.inspect(1)?.term) + 1);
        let beat = Message::Heartbeat { term, commit: Index(0), round: 0, turn: 9, quiesce: false };
        (0..2).for_each(|member| self.send_raft(member, beat.clone()));
        let one = self.inspect(0)?;
        let other = self.inspect(1)?;
        let follows = |it: &RaftResponse| (it.term, it.leader) == (term.0, self.ids[2].0);
        if one.last != other.last {
            // An honest leader makes the logs equal for the next attempt.
            self.ctl(0, &["del", "none"]).ok()?;
        }
        let last =
            one.last.filter(|_| follows(&one) && follows(&other) && one.last == other.last)?;
        Some((term, EntryId { term: Term(last.term), index: Index(last.index) }))
    }

    pub(super) fn ctl(&self, member: usize, arguments: &[&str]) -> Result<String, String> {
        ctl(&url(self.port, member, 0), arguments)
    }

    /// The value of the first line of a member's metrics that has all these `parts`, or 0.
    pub(super) fn metric(&self, member: usize, parts: &[&str]) -> u64 {
        let read = || {
            let mut stream = TcpStream::connect(&url(self.port, member, 0)[7..]).ok()?;
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").ok()?;
            let mut text = String::new();
            stream.read_to_string(&mut text).ok()?;
            let is_it = |line: &&str| parts.iter().all(|part| line.contains(part));
            text.lines()
                .filter(|line| !line.starts_with('#'))
                .find(is_it)?
                .rsplit(' ')
                .next()?
                .parse()
                .ok()
        };
        read().unwrap_or(0)
    }

    /// The number of anomalies of this `kind` that a member has counted for `peer`.
    pub(super) fn counted(&self, member: usize, peer: usize, kind: &str) -> u64 {
        let peer = format!("peer=\"{:x}\"", self.ids[peer].0);
        let kind = format!("kind=\"{kind}\"");
        self.metric(member, &["quorate_peer_anomalies_total", &peer, &kind])
    }

    /// The highest peak memory of an honest member.
    pub(super) fn peak_bytes(&self) -> u64 {
        let peak = |server: &Child| {
            let status = fs::read_to_string(format!("/proc/{}/status", server.id())).unwrap();
            let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
            words.nth(1).unwrap().parse::<u64>().unwrap() << 10
        };
        self.servers.iter().map(peak).max().unwrap()
    }

    /// Repeats `attempt` until it succeeds. No honest member may end meanwhile.
    #[track_caller]
    pub(super) fn until(&mut self, what: &str, mut attempt: impl FnMut(&mut Self) -> bool) {
        let wait = Wait::begin();
        loop {
            let is_done = attempt(self);
            let ended = self.servers.iter_mut().find_map(|server| server.try_wait().unwrap());
            let logs = || {
                let log = |name| fs::read_to_string(self.home.path().join(name)).unwrap();
                let tail = |log: String| log.lines().rev().take(15).collect::<Vec<_>>().join("\n");
                format!("{}\n\n{}", tail(log("a.log")), tail(log("b.log")))
            };
            assert!(ended.is_none(), "{what}: a member has ended with {ended:?}\n{}", logs());
            if is_done {
                return;
            }
            wait.pause(format_args!("{what}: not in time\n{}", logs()));
        }
    }

    /// The liar falls silent. The others commit, and do so again after a crash of both.
    pub(super) fn assert_recovers(&mut self) {
        self.fall_silent();
        for restarts in [false, true] {
            if restarts {
                self.restart();
            }
            for member in 0..2 {
                self.until("a commit", |it| it.ctl(member, &["del", "none"]).is_ok());
            }
            let peak = self.peak_bytes();
            assert!(peak < 512 << 20, "a member has had {peak} bytes of memory");
        }
    }
}
