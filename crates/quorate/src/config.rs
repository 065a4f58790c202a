//! The configuration of a member.

use std::{
    collections::BTreeMap, panic::AssertUnwindSafe, path::PathBuf, sync::Arc, time::Duration,
};

use quorate_host::{HostConfig, Identity, MemberConfig, nanoseconds};
use quorate_node::{ElectionLimit, GroupConfig, NodeConfig};
use quorate_raft::{Core, LEASE_MS_MAX, Mono, NodeId, Recovered, SnapshotMeta};
use quorate_storage::{WalConfig, snapshot::CHUNK_BYTES};

use crate::{PeerTransport, command};

/// The longest address, in bytes.
const ADDRESS_BYTES_MAX: usize = 300;

/// The most elections of idle groups that a member runs at a time.
const ELECTIONS_MAX: usize = 256;

/// The builder of one member of a cluster: begin with [`founder`](Self::founder) or
/// [`join`](Self::join), change any settings, and end with [`open`](Self::open). The same
/// configuration works at every start of the member.
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) data_dir: PathBuf,
    cluster_name: String,
    pub(crate) me: u64,
    /// The initial members; for a joining member, only itself.
    pub(crate) members: BTreeMap<u64, String>,
    /// A number that the list of initial members has twice.
    repeated_id: Option<u64>,
    /// Whether an empty directory bootstraps the cluster.
    pub(crate) founds_implicitly: bool,
    read_leases: bool,
    /// The addresses through which this member joins; `None` for an initial member.
    pub(crate) seeds: Option<Vec<String>>,
    listen_on: Option<String>,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) session_timeout: Duration,
    pub(crate) replaces_damaged: bool,
    /// Whether the build has the feature `redb`. Tests switch it off.
    pub(crate) has_redb: bool,
    pub(crate) forces_new_cluster: bool,
    /// A configuration only hands the transport on, so a panic cannot leave it half changed.
    pub(crate) transport: Option<Arc<AssertUnwindSafe<Arc<dyn PeerTransport>>>>,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<crate::TlsFiles>,
    request_timeout: Option<Duration>,
    pub(crate) snapshot_count: u64,
    wal_segment_bytes: u64,
    pub(crate) groups: crate::process::GroupSettings,
    pub(crate) log_storage: Option<crate::log::Opener>,
}

impl Config {
    /// Configures `me` as one of the cluster's initial members. `initial_members` lists them: their
    /// numbers, and the addresses (`host:port`) at which they listen for peers. The list must be
    /// the same on every initial member and at every start, except that addresses may change:
    /// restart the members with the new list, also those that were replaced. Later members are
    /// [added](crate::Member::add_voter), and then [join](Self::join).
    ///
    /// `data_dir` holds all durable state. An empty one bootstraps the cluster only with
    /// [`Start::Found`](crate::Start::Found). Otherwise the start fails, unless the other initial
    /// members say that this member was [replaced](crate::Member::replace_member).
    pub fn founder<A: Into<String>>(
        data_dir: impl Into<PathBuf>,
        me: u64,
        initial_members: impl IntoIterator<Item = (u64, A)>,
    ) -> Self {
        let mut members = BTreeMap::new();
        let mut repeated_id = None;
        for (id, address) in initial_members {
            if members.insert(id, address.into()).is_some() {
                repeated_id = Some(id);
            }
        }
        Self {
            data_dir: data_dir.into(),
            cluster_name: String::new(),
            me,
            members,
            repeated_id,
            founds_implicitly: false,
            read_leases: false,
            seeds: None,
            listen_on: None,
            session_timeout: Duration::from_mins(10),
            replaces_damaged: true,
            has_redb: cfg!(feature = "redb"),
            forces_new_cluster: false,
            transport: None,
            #[cfg(feature = "tls")]
            tls: None,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            request_timeout: None,
            snapshot_count: 10_000,
            wal_segment_bytes: 16 << 20,
            groups: crate::process::GroupSettings::default(),
            log_storage: None,
        }
    }

    /// Configures the member `me` at `address`, which was [added](crate::Member::add_voter) to a
    /// running cluster. `seeds` are addresses of other members; one that answers is enough. They
    /// are contacted only while `data_dir` is empty or damaged, or a peer is out of reach. So the
    /// same configuration works at every start, and one with new addresses finds a cluster that
    /// moved.
    pub fn join<A: Into<String>>(
        data_dir: impl Into<PathBuf>,
        me: u64,
        address: impl Into<String>,
        seeds: impl IntoIterator<Item = A>,
    ) -> Self {
        let seeds = Some(seeds.into_iter().map(Into::into).collect());
        Self { seeds, ..Self::founder(data_dir, me, [(me, address)]) }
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

    /// Reaches the other members through `transport` instead of TCP. An address is then any string
    /// that the transport understands, without spaces, commas or control characters.
    #[must_use]
    pub fn transport(self, transport: impl PeerTransport) -> Self {
        Self { transport: Some(Arc::new(AssertUnwindSafe(Arc::new(transport)))), ..self }
    }

    /// The minimum idle time before a session opened at this member expires; ten minutes by
    /// default. It is counted in whole seconds, and only while the cluster has a leader.
    #[must_use]
    pub fn session_timeout(self, session_timeout: Duration) -> Self {
        Self { session_timeout, ..self }
    }

    /// Lets a leader confirm [reads](crate::Replica::read) without a round trip to the others while
    /// it holds a lease; off by default. Only the leader's setting counts, so set it on all
    /// members, with the same election timeout.
    ///
    /// It assumes clock drift below 12.5 %: a leader whose machine was suspended can return stale
    /// values. After a leader fails, commands wait for up to an election timeout.
    #[must_use]
    pub fn read_leases(self, read_leases: bool) -> Self {
        Self { read_leases, ..self }
    }

    /// Whether a member that finds its log or snapshot corrupt at startup asks its peers to replace
    /// it, and gets the state from them; true by default. It does so at most once a day.
    #[must_use]
    pub fn replace_if_damaged(self, replaces_damaged: bool) -> Self {
        Self { replaces_damaged, ..self }
    }

    /// The cluster's name, which must be the same on every member and at every start; empty by
    /// default. Members with different cluster names refuse one another, so set a name wherever a
    /// wrong address could lead to another cluster.
    #[must_use]
    pub fn cluster_name(self, cluster_name: impl Into<String>) -> Self {
        Self { cluster_name: cluster_name.into(), ..self }
    }

    /// The time a follower waits for its leader before it starts an election; one second by
    /// default. The heartbeat interval is a tenth of it. It should be far longer than a round trip
    /// between members, and shorter than an outage that users would mind. A follower does not wait
    /// for a leader whose process has exited.
    #[must_use]
    pub fn election_timeout(self, election_timeout: Duration) -> Self {
        Self { election_timeout, heartbeat_interval: election_timeout / 10, ..self }
    }

    /// The time a command or a read waits for its answer; by default five seconds plus two election
    /// timeouts. With [`Duration::MAX`] it waits indefinitely. A start that has to contact other
    /// members waits equally long, but at most a minute.
    #[must_use]
    pub fn request_timeout(self, request_timeout: Duration) -> Self {
        Self { request_timeout: Some(request_timeout), ..self }
    }

    /// The approximate number of entries to which a group's log grows; 10,000 by default. A
    /// snapshot is taken after every half of this number, and the log keeps another half from
    /// before the snapshot for members that lag slightly.
    ///
    /// With large commands each half ends earlier: at twice the state's size, or at the group's
    /// share of 64 MiB if that is more. A large state is written less often: only once the log has
    /// grown by a quarter of the state's size, counting an extra 1 KiB for each command.
    #[must_use]
    pub fn snapshot_count(self, snapshot_count: u64) -> Self {
        Self { snapshot_count: snapshot_count.max(2), ..self }
    }

    /// The size of a WAL segment, the unit in which the log takes disk space; 16 MiB by default.
    #[must_use]
    pub fn wal_segment_bytes(self, wal_segment_bytes: u64) -> Self {
        Self { wal_segment_bytes, ..self }
    }

    /// Lets an empty directory found the cluster.
    pub(crate) fn allowing_bootstrap(self) -> Self {
        Self { founds_implicitly: true, ..self }
    }

    /// Makes this member the only one of a new cluster.
    pub(crate) fn forcing(self) -> Self {
        Self { forces_new_cluster: true, ..self }
    }

    /// This member's identity. The cluster's id derives from its name and its members' numbers.
    pub(crate) fn identity(&self) -> anyhow::Result<Identity> {
        anyhow::ensure!(
            self.members.contains_key(&self.me),
            "member {} is not among the members {:?}",
            self.me,
            self.members.keys()
        );
        anyhow::ensure!(!self.members.contains_key(&0), "0 is not a valid member number");
        if let Some((id, address)) = self.members.iter().find(|(_, it)| !self.is_address(it)) {
            anyhow::bail!("the address of member {id}, {address:?}, is not host:port");
        }
        if let Some(id) = self.repeated_id {
            anyhow::bail!("member {id} is listed twice: give each initial member its own number");
        }
        let mut owners = BTreeMap::new();
        // Port 0 stands for a different port each time.
        for (id, address) in self.members.iter().filter(|(_, it)| !it.ends_with(":0")) {
            if let Some(other) = owners.insert(address, id) {
                anyhow::bail!("members {other} and {id} both have the address {address}");
            }
        }
        let member = |(&id, address): (&u64, &String)| {
            let name = id.to_string();
            let id = NodeId(id);
            let peer_urls = vec![address.clone()];
            (id, MemberConfig { id, name, peer_urls })
        };
        let members: BTreeMap<_, _> = self.members.iter().map(member).collect();
        let cluster_id = self.cluster_id(self.members.keys().copied());
        Ok(Identity { cluster_id, me: NodeId(self.me), members })
    }

    /// The id of the cluster of this name whose initial members have these numbers.
    pub(crate) fn cluster_id(&self, numbers: impl IntoIterator<Item = u64>) -> u64 {
        fnv1a(numbers.into_iter().flat_map(u64::to_le_bytes).chain(self.cluster_name.bytes()))
    }

    /// The hash that represents the cluster's name in files and messages.
    pub(crate) fn name_hash(&self) -> u64 {
        self.cluster_id([])
    }

    /// The address at which peers reach this member.
    pub(crate) fn address(&self) -> String {
        self.members.get(&self.me).cloned().unwrap_or_default()
    }

    /// Whether the transport can dial `address`, and the data directory can store it.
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

    /// Rejects invalid Raft settings early. The core checks them too, but only after the directory
    /// has been claimed for this member.
    pub(crate) fn check(&self, identity: &Identity) -> anyhow::Result<()> {
        let snapshot =
            SnapshotMeta { membership: identity.membership(), ..SnapshotMeta::default() };
        let fresh = Recovered { snapshot, ..Recovered::default() };
        Core::recover(self.raft(identity.me), fresh, Mono(0), 0)?;
        Ok(())
    }

    /// The address on which this member listens for peers.
    pub(crate) fn listen(&self) -> Option<&String> {
        self.listen_on.as_ref().or(self.members.get(&self.me))
    }

    /// The time a start waits for the other members. It is bounded, as a start cannot be cancelled.
    pub(crate) fn start_timeout(&self) -> Duration {
        self.call_timeout().min(Duration::from_mins(1))
    }

    /// The read lease of a group with several voters; 0 for none. It is shorter than an election
    /// timeout, so that it has passed when a silent leader is replaced.
    pub(crate) fn lease_ms(&self) -> u32 {
        let lease_ms = u32::try_from(self.election_timeout.as_millis() * 7 / 8);
        if self.read_leases { lease_ms.unwrap_or(u32::MAX).min(LEASE_MS_MAX) } else { 0 }
    }

    /// The time a call waits for its answer.
    pub(crate) fn call_timeout(&self) -> Duration {
        let elections = self.election_timeout.saturating_mul(2);
        self.request_timeout.unwrap_or(Duration::from_secs(5).saturating_add(elections))
    }

    /// The host's configuration. `oldest_version` is the command version of the oldest member that
    /// this one may meet.
    pub(crate) fn host(&self, oldest_version: u8) -> HostConfig {
        HostConfig {
            engine: quorate_storage::EngineConfig::default(),
            data_dir: self.data_dir.clone(),
            election_timeout: self.election_timeout,
            request_timeout: self.call_timeout(),
            snapshot_chunk_bytes: CHUNK_BYTES,
            snapshot_bytes_per_second: quorate_host::SNAPSHOT_BYTES_PER_SECOND,
            command_versions: (oldest_version, command::NEWEST_VERSION),
            forces_new_cluster: self.forces_new_cluster,
            forces_again: true,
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
            quiesces: self.groups.factory.is_some(),
            ..quorate_raft::Config::default()
        }
    }

    pub(crate) fn node(&self, me: NodeId, incarnation: u64) -> NodeConfig {
        let request_timeout_ns = nanoseconds(self.call_timeout());
        let shared_flight_bytes_max = GroupConfig::default().flight_bytes_max;
        let limit = ElectionLimit { window_max: ELECTIONS_MAX, exempt: quorate_host::SYSTEM_GROUP };
        NodeConfig {
            request_timeout_ns,
            elections: self.groups.factory.is_some().then_some(limit),
            shared_flight_bytes_max,
            ..NodeConfig::new(self.raft(me), incarnation)
        }
    }

    /// Further groups take turns with a few flight recorders.
    pub(crate) fn group(&self, id: quorate_raft::GroupId) -> GroupConfig {
        let usual = GroupConfig::default();
        GroupConfig {
            flight_bytes_max: if id.0 == 0 { usual.flight_bytes_max } else { 0 },
            commands: command::port(),
            snapshot_count: self.snapshot_count,
            snapshot_catchup_entries: self.snapshot_count / 2,
        }
    }
}

/// A hash that is stable across releases. Source: Fowler, Noll and Vo, variant 1a, 64 bits.
fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_number_or_address_is_refused() {
        for (second, why) in [((1, "b:1"), "listed twice"), ((2, "a:1"), "both have the address")] {
            let config = Config::founder("", 1, [(1, "a:1"), second]);
            // This compiles only while a configuration is unwind safe.
            let refused = std::panic::catch_unwind(|| config.identity()).unwrap().unwrap_err();
            assert!(refused.to_string().contains(why), "{refused}");
        }
    }

    #[test]
    fn start_does_not_wait_for_ever() {
        let config = Config::join("", 2, "b:1", ["a:1"]).request_timeout(Duration::MAX);
        assert_eq!(config.start_timeout(), Duration::from_mins(1));
    }
}
