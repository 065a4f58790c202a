//! How a member is told what it needs to know.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use quorate_host::{HostConfig, Identity, MemberConfig, nanoseconds};
use quorate_node::{GroupConfig, NodeConfig};
use quorate_raft::{Core, Mono, NodeId, Recovered, SnapshotMeta};
use quorate_storage::{WalConfig, snapshot::CHUNK_BYTES};

use crate::{FatalError, Member, StateMachine, threads};

/// The version of what the library itself puts into the log.
const COMMAND_VERSION: u8 = 1;

/// The settings of one member of a cluster.
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) data_dir: PathBuf,
    cluster_name: String,
    me: u64,
    members: BTreeMap<u64, String>,
    pub(crate) heartbeat_interval: Duration,
    election_timeout: Duration,
    request_timeout: Option<Duration>,
    pub(crate) snapshot_count: u64,
    wal_segment_bytes: u64,
}

impl Config {
    /// The member `me` of a cluster of `members`: numbers, and the addresses (`host:port`) at which they listen for one another. The
    /// same on every member, but for `me`. A member's number and its directory belong together for good, and so do the numbers of a
    /// cluster; an address may change from one start to the next.
    ///
    /// `data_dir` is where everything durable lives; it is made if it is missing.
    pub fn new<A: Into<String>>(
        data_dir: impl Into<PathBuf>,
        me: u64,
        members: impl IntoIterator<Item = (u64, A)>,
    ) -> Self {
        let members = members.into_iter().map(|(id, address)| (id, address.into()));
        Self {
            data_dir: data_dir.into(),
            cluster_name: String::new(),
            me,
            members: members.collect(),
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            request_timeout: None,
            snapshot_count: 10_000,
            wal_segment_bytes: 16 << 20,
        }
    }

    /// The cluster's name, the same on every member and at every start; none, if nothing is said. Members of clusters with other
    /// names refuse one another: give names where a wrong address could lead to another cluster.
    #[must_use]
    pub fn cluster_name(self, cluster_name: impl Into<String>) -> Self {
        Self { cluster_name: cluster_name.into(), ..self }
    }

    /// How long a follower waits for a leader before it asks for an election, at most; some ten heartbeats, which follow from it. One
    /// second, if nothing is said: far more than a round trip between members, and less than users mind. It waits for less while leaders are seldom
    /// silent, and not at all for one whose process has ended.
    #[must_use]
    pub fn election_timeout(self, election_timeout: Duration) -> Self {
        Self { election_timeout, heartbeat_interval: election_timeout / 10, ..self }
    }

    /// How long a command or a read waits for its answer; five seconds and two election timeouts, if nothing is said. With
    /// [`Duration::MAX`] it waits for as long as it takes.
    #[must_use]
    pub fn request_timeout(self, request_timeout: Duration) -> Self {
        Self { request_timeout: Some(request_timeout), ..self }
    }

    /// After how many commands the log is cut behind a new snapshot, at least; 10,000, if nothing is said. Half of them stay, for
    /// members that lag a little. Where commands are large it is cut earlier, and less of it stays: at most twice as much as the
    /// state, or 64 MiB.
    #[must_use]
    pub fn snapshot_count(self, snapshot_count: u64) -> Self {
        Self { snapshot_count: snapshot_count.max(2), ..self }
    }

    /// How much of the disk the log takes at a time, in bytes; 16 MiB, if nothing is said.
    #[must_use]
    pub fn wal_segment_bytes(self, wal_segment_bytes: u64) -> Self {
        Self { wal_segment_bytes, ..self }
    }

    /// Starts the member: recovers what its directory holds, listens for the others, and goes on by itself. `machine` is the state
    /// machine as it is before any command.
    ///
    /// # Errors
    /// The directory is damaged, in use or another member's, the address can't be listened on, or a setting makes no sense. A first
    /// start that fails leaves the directory to whoever is next.
    pub fn start<M: StateMachine>(self, machine: M) -> Result<Member<M>, FatalError> {
        threads::start(&self, machine).map_err(FatalError::new)
    }

    /// Who this member is. A cluster is told by its name and the numbers of its members.
    pub(crate) fn identity(&self) -> anyhow::Result<Identity> {
        anyhow::ensure!(
            self.members.contains_key(&self.me),
            "member {} is not among the members {:?}",
            self.me,
            self.members.keys()
        );
        anyhow::ensure!(!self.members.contains_key(&0), "0 is no member's number");
        if let Some((id, address)) = self.members.iter().find(|(_, address)| !is_address(address)) {
            anyhow::bail!("the address of member {id}, {address:?}, is not host:port");
        }
        let member = |(&id, address): (&u64, &String)| {
            let (id, name, peer_urls) = (NodeId(id), id.to_string(), vec![address.clone()]);
            (id, MemberConfig { id, name, peer_urls })
        };
        let members: BTreeMap<_, _> = self.members.iter().map(member).collect();
        let numbers = self.members.keys().flat_map(|id| id.to_le_bytes());
        let cluster_id = fnv1a(numbers.chain(self.cluster_name.bytes()));
        Ok(Identity { cluster_id, me: NodeId(self.me), members })
    }

    /// Refuses settings that the Raft core can't do with. It does so itself, when the directory is this member's for good.
    pub(crate) fn check(&self, identity: &Identity) -> anyhow::Result<()> {
        let snapshot =
            SnapshotMeta { membership: identity.membership(), ..SnapshotMeta::default() };
        let fresh = Recovered { snapshot, ..Recovered::default() };
        Core::recover(self.raft(), fresh, Mono(0), 0)?;
        Ok(())
    }

    /// Where this member listens for the others.
    pub(crate) fn listen(&self) -> Vec<String> {
        self.members.get(&self.me).cloned().into_iter().collect()
    }

    pub(crate) fn host(&self) -> HostConfig {
        let elections = self.election_timeout.saturating_mul(2);
        let usual = Duration::from_secs(5).saturating_add(elections);
        HostConfig {
            engine: quorate_storage::EngineConfig::default(),
            data_dir: self.data_dir.clone(),
            election_timeout: self.election_timeout,
            request_timeout: self.request_timeout.unwrap_or(usual),
            snapshot_chunk_bytes: CHUNK_BYTES,
            snapshot_bytes_per_second: quorate_host::SNAPSHOT_BYTES_PER_SECOND,
            command_versions: (COMMAND_VERSION, COMMAND_VERSION),
            forces_new_cluster: false,
            #[cfg(feature = "mutants")]
            breaks: quorate_host::Breaks::default(),
        }
    }

    pub(crate) fn wal(&self) -> WalConfig {
        WalConfig { segment_bytes: self.wal_segment_bytes, ..WalConfig::default() }
    }

    fn raft(&self) -> quorate_raft::Config {
        quorate_raft::Config {
            id: NodeId(self.me),
            heartbeat_interval_ns: nanoseconds(self.heartbeat_interval),
            election_timeout_ns: nanoseconds(self.election_timeout),
            adaptive_timeout: true,
            ..quorate_raft::Config::default()
        }
    }

    pub(crate) fn node(&self, incarnation: u64) -> NodeConfig {
        let request_timeout_ns = nanoseconds(self.host().request_timeout);
        NodeConfig { request_timeout_ns, ..NodeConfig::new(self.raft(), incarnation) }
    }

    pub(crate) fn group(&self) -> GroupConfig {
        GroupConfig {
            snapshot_count: self.snapshot_count,
            snapshot_catchup_entries: self.snapshot_count / 2,
            ..GroupConfig::default()
        }
    }
}

/// Whether an address is `host:port`. Others can't be dialled, and some of them not even be kept in the directory.
fn is_address(address: &str) -> bool {
    let is_foreign =
        |letter: char| letter.is_whitespace() || letter.is_control() || ",/".contains(letter);
    let parts = address.rsplit_once(':');
    let is_whole =
        parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    is_whole && !address.contains(is_foreign)
}

/// A hash that stays the same with every version. Source: Fowler, Noll and Vo, variant 1a, 64 bits.
fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
