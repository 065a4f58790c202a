//! How a member is told what it needs to know.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_host::{HostConfig, Identity, MemberConfig, nanoseconds};
use quorate_node::{GroupConfig, NodeConfig};
use quorate_raft::{Core, Mono, NodeId, Recovered, SnapshotMeta};
use quorate_storage::{WalConfig, snapshot::CHUNK_BYTES};

use crate::{FatalError, Member, PeerTransport, StateMachine, command, startup, threads};

/// The longest address, in bytes.
const ADDRESS_BYTES_MAX: usize = 300;

/// The settings of one member of a cluster.
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) data_dir: PathBuf,
    cluster_name: String,
    pub(crate) me: u64,
    /// The founders; of a member that joins, only itself.
    pub(crate) members: BTreeMap<u64, String>,
    /// The addresses through which this member joins; `None` for a founder.
    pub(crate) seeds: Option<Vec<String>>,
    listen_on: Option<String>,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) session_timeout: Duration,
    pub(crate) replaces_damaged: bool,
    forces_new_cluster: bool,
    pub(crate) transport: Option<Arc<dyn PeerTransport>>,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<crate::TlsFiles>,
    request_timeout: Option<Duration>,
    pub(crate) snapshot_count: u64,
    wal_segment_bytes: u64,
}

impl Config {
    /// The member `me` of a cluster that `members` found: their numbers, and the addresses
    /// (`host:port`) at which they listen for one another. The list is the same on every founder
    /// and at every start, except that addresses may change. Later members are
    /// [added](Member::add_voter), and [join](Self::join).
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
            seeds: None,
            listen_on: None,
            session_timeout: Duration::from_mins(10),
            replaces_damaged: true,
            forces_new_cluster: false,
            transport: None,
            #[cfg(feature = "tls")]
            tls: None,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            request_timeout: None,
            snapshot_count: 10_000,
            wal_segment_bytes: 16 << 20,
        }
    }

    /// The member `me` at `address`, which was [added](Member::add_voter) to a running cluster.
    /// `seeds` are addresses of other members; one that answers is enough. They are asked only
    /// while `data_dir` is empty or damaged, so the same configuration serves at every start.
    pub fn join<A: Into<String>>(
        data_dir: impl Into<PathBuf>,
        me: u64,
        address: impl Into<String>,
        seeds: impl IntoIterator<Item = A>,
    ) -> Self {
        let seeds = Some(seeds.into_iter().map(Into::into).collect());
        Self { seeds, ..Self::new(data_dir, me, [(me, address)]) }
    }

    /// Listens on `address`, such as `0.0.0.0:7100`, instead of the one that the others dial.
    #[must_use]
    pub fn listen_on(self, address: impl Into<String>) -> Self {
        Self { listen_on: Some(address.into()), ..self }
    }

    /// Encrypts the traffic between members, and admits only peers with a trusted certificate.
    /// Every member needs it: none falls back to a plain connection.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(self, files: crate::TlsFiles) -> Self {
        Self { tls: Some(files), ..self }
    }

    /// Reaches the other members through `transport` instead of TCP. Addresses are then whatever
    /// it understands, without spaces, commas or control characters.
    #[must_use]
    pub fn transport(self, transport: impl PeerTransport) -> Self {
        Self { transport: Some(Arc::new(transport)), ..self }
    }

    /// How long a session that is opened here lives without a command, at least; ten minutes by
    /// default. It is counted in whole seconds, and only while the cluster has a leader.
    #[must_use]
    pub fn session_timeout(self, session_timeout: Duration) -> Self {
        Self { session_timeout, ..self }
    }

    /// Whether a member that finds its log or snapshot corrupt at the start has the others replace
    /// it, and gets the state from them; yes by default. It does so at most once a day.
    #[must_use]
    pub fn replace_if_damaged(self, replaces_damaged: bool) -> Self {
        Self { replaces_damaged, ..self }
    }

    /// Makes this member the only one of a new cluster, with all that its directory holds. It is
    /// for a majority that is lost for good, and commands that never reached this member are lost
    /// with it. Members of the old cluster are refused from then on; add new ones.
    ///
    /// It has no effect if the previous start had it too. Remove it once the member runs.
    #[must_use]
    pub fn force_new_cluster(self) -> Self {
        Self { forces_new_cluster: true, ..self }
    }

    /// Fills the empty directory from a [backup](Member::backup), for a founder of a new cluster.
    /// Do this on every founder, with the same backup and list of members, and then
    /// [start](Self::start) them.
    ///
    /// # Errors
    /// The backup is damaged, the directory holds a member, or the disk failed. An interrupted
    /// restore can be run again.
    pub fn restore_backup(&self, backup: impl AsRef<Path>) -> Result<(), FatalError> {
        startup::restore(self, backup.as_ref()).map_err(FatalError::new)
    }

    /// The cluster's name, the same on every member and at every start; none, if nothing is said. Members of clusters with other
    /// names refuse one another: give names where a wrong address could lead to another cluster.
    #[must_use]
    pub fn cluster_name(self, cluster_name: impl Into<String>) -> Self {
        Self { cluster_name: cluster_name.into(), ..self }
    }

    /// How long a follower waits for a leader before it asks for an election; some ten heartbeats, which follow from it. One
    /// second, if nothing is said: far more than a round trip between members, and less than users mind. It does not wait for
    /// a leader whose process has ended.
    #[must_use]
    pub fn election_timeout(self, election_timeout: Duration) -> Self {
        Self { election_timeout, heartbeat_interval: election_timeout / 10, ..self }
    }

    /// How long a command or a read waits for its answer; five seconds and two election timeouts, if nothing is said. With
    /// [`Duration::MAX`] it waits for as long as it takes. A start that has to ask other members
    /// waits as long, but a minute at most.
    #[must_use]
    pub fn request_timeout(self, request_timeout: Duration) -> Self {
        Self { request_timeout: Some(request_timeout), ..self }
    }

    /// After how many commands the log is cut behind a new snapshot, at least; 10,000, if nothing is said. Half of them stay, for
    /// members that lag a little. Where commands are large it is cut earlier, and less of it stays: at most twice as much as the
    /// state, or 64 MiB. A large state is written less often: only once the log has grown by a
    /// quarter of it, with 1 KiB added for each command.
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
        if let Some((id, address)) = self.members.iter().find(|(_, it)| !self.is_address(it)) {
            anyhow::bail!("the address of member {id}, {address:?}, is not host:port");
        }
        let member = |(&id, address): (&u64, &String)| {
            let (id, name, peer_urls) = (NodeId(id), id.to_string(), vec![address.clone()]);
            (id, MemberConfig { id, name, peer_urls })
        };
        let members: BTreeMap<_, _> = self.members.iter().map(member).collect();
        let cluster_id = self.cluster_id(self.members.keys().copied());
        Ok(Identity { cluster_id, me: NodeId(self.me), members })
    }

    /// The id of the cluster of this name whose founders have these numbers.
    pub(crate) fn cluster_id(&self, numbers: impl IntoIterator<Item = u64>) -> u64 {
        fnv1a(numbers.into_iter().flat_map(u64::to_le_bytes).chain(self.cluster_name.bytes()))
    }

    /// Stands for the cluster's name in files and messages.
    pub(crate) fn name_hash(&self) -> u64 {
        self.cluster_id([])
    }

    /// Where the others find this member.
    pub(crate) fn address(&self) -> String {
        self.members.get(&self.me).cloned().unwrap_or_default()
    }

    /// Whether the transport can dial `address`, and the directory can keep it.
    pub(crate) fn is_address(&self, address: &str) -> bool {
        let is_foreign = |letter: char| letter.is_whitespace() || letter.is_control();
        let is_word = !address.contains(is_foreign) && !address.contains(',');
        let is_host_and_port = !address.contains('/')
            && address
                .rsplit_once(':')
                .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
        (1..=ADDRESS_BYTES_MAX).contains(&address.len())
            && is_word
            && (is_host_and_port || self.transport.is_some())
    }

    /// Refuses settings that the Raft core can't do with. It does so itself, when the directory is this member's for good.
    pub(crate) fn check(&self, identity: &Identity) -> anyhow::Result<()> {
        let snapshot =
            SnapshotMeta { membership: identity.membership(), ..SnapshotMeta::default() };
        let fresh = Recovered { snapshot, ..Recovered::default() };
        Core::recover(self.raft(identity.me), fresh, Mono(0), 0)?;
        Ok(())
    }

    /// Where this member listens for the others.
    pub(crate) fn listen(&self) -> Option<&String> {
        self.listen_on.as_ref().or(self.members.get(&self.me))
    }

    /// How long a start waits for the other members. It has to end: nothing can cancel it.
    pub(crate) fn start_timeout(&self) -> Duration {
        self.call_timeout().min(Duration::from_mins(1))
    }

    /// How long a call waits for its answer.
    pub(crate) fn call_timeout(&self) -> Duration {
        let elections = self.election_timeout.saturating_mul(2);
        self.request_timeout.unwrap_or(Duration::from_secs(5).saturating_add(elections))
    }

    /// `oldest_version` is that of the oldest member that this one may meet.
    pub(crate) fn host(&self, oldest_version: u8) -> HostConfig {
        HostConfig {
            engine: quorate_storage::EngineConfig::default(),
            data_dir: self.data_dir.clone(),
            election_timeout: self.election_timeout,
            request_timeout: self.call_timeout(),
            snapshot_chunk_bytes: CHUNK_BYTES,
            snapshot_bytes_per_second: quorate_host::SNAPSHOT_BYTES_PER_SECOND,
            command_versions: (oldest_version, command::VERSION),
            forces_new_cluster: self.forces_new_cluster,
            #[cfg(feature = "mutants")]
            breaks: quorate_host::Breaks::default(),
        }
    }

    pub(crate) fn wal(&self) -> WalConfig {
        WalConfig { segment_bytes: self.wal_segment_bytes, ..WalConfig::default() }
    }

    fn raft(&self, id: NodeId) -> quorate_raft::Config {
        quorate_raft::Config {
            id,
            heartbeat_interval_ns: nanoseconds(self.heartbeat_interval),
            election_timeout_ns: nanoseconds(self.election_timeout),
            adaptive_timeout: true,
            ..quorate_raft::Config::default()
        }
    }

    pub(crate) fn node(&self, me: NodeId, incarnation: u64) -> NodeConfig {
        let request_timeout_ns = nanoseconds(self.call_timeout());
        NodeConfig { request_timeout_ns, ..NodeConfig::new(self.raft(me), incarnation) }
    }

    pub(crate) fn group(&self) -> GroupConfig {
        GroupConfig {
            commands: command::port(),
            snapshot_count: self.snapshot_count,
            snapshot_catchup_entries: self.snapshot_count / 2,
            ..GroupConfig::default()
        }
    }
}

/// A hash that stays the same with every version. Source: Fowler, Noll and Vo, variant 1a, 64 bits.
fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_does_not_wait_for_ever() {
        let config = Config::join("", 2, "b:1", ["a:1"]).request_timeout(Duration::MAX);
        assert_eq!(config.start_timeout(), Duration::from_mins(1));
    }
}
