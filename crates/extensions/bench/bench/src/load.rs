//! Loads, and their syntax on the command line.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::ValueEnum;

use crate::{
    kubernetes::{POD_BYTES_MEAN, RENEWAL_SECONDS},
    tikv,
};

pub(crate) const HELP: &str = "\
Kinds of load:
  put           puts of random keys
  get           linearizable ranges of `span` keys
  serializable  the same, serializable
  keys          linearizable ranges of `span` keys, without their values
  mixed         nine linearizable gets to one put
  count         nine ranges over all keys with a limit of 1 to one put
  swap          transactions that compare a client's key and put it
  keep-alive    renewals of leases, a stream for each client
  watch         one writer, and `clients` watchers of its key; latency is from the put to the event
  slow-watch    the same beside a watcher that does not read
  delete        puts while one request deletes all `keys`
TiKV takes put, get, mixed and swap.
Only on clusters that are started:
  idle-watch    memory of `clients` watchers, each of a key of its own
  disk          size of the state after a compaction, and after a defragmentation
  compact       puts while a compaction removes an old version of all `keys`
  restart       time from kill -9 of every member to a linearizable read at each
  queue         ranges of 10 `keys` among 50000 `deleted` ones
  queue-txn     transactions that put a key, and read the first of such a range
  lock          the requests of Go's mutex from one client, after 10000 `deleted` keys of earlier sessions
  catch-up      watches that read the whole history of `span` keys
  roles         counts of 1000 `keys`, by a user who has a role for each
  snapshot      whole snapshots, from one client
  hash          HashKV, from one client
  kubernetes    API servers: updates of pods and node leases, events, gets, lists, watches, compactions

Settings:
  members=3   of a cluster that is started
  tls=0       1: that cluster requires certificates of clients and peers (mutual TLS)
  clients=100  connections=(a tenth of the clients, 1 to 100)
  keys=10000  written before the run; a key has 64 bytes
  value=256   bytes
  span=1      keys in a range
  aged=1      keys are written in random order, and a started cluster is restarted before the run. 0: a fresh store.
              delete, disk, compact and restart have 0
  versions=3  of each key; 1 on a running cluster, and with aged=0
  deleted=(a tenth of the keys)  further keys that are written and deleted; 0 there too, and for TiKV
  past=0      1: get, serializable and keys read the revision at which half of the versions were written
  rate=0      requests a second of all clients. 0: each sends its next one on a response. Otherwise latency counts
              from when a request was due, so that a stall is not hidden by the clients that wait for it.
Settings of kubernetes, which takes none from keys to past, and has tls=1 and a connection for each resource and member:
  size=100      MB of pods
  interval=5    seconds between compactions
  reconnect=30  seconds until the next API server reconnects and resumes its watches; 0: never
  nodes=N       up to 1000000, each renewing its lease every 10 s. Then `rate` and `clients` are those of the lease
                updates, and follow from N; rate=0 sends as many as the cluster takes
  churn=100     % of those nodes that also have a Node object, and cause updates of it and of pods, events and gets
A setting may have several values, as in put,clients=1/100/1000: each is a load.";

/// The most nodes of the load `kubernetes`.
const NODES_MAX: u32 = 1_000_000;

/// The default loads for clusters that are already running.
const FEW: [&str; 4] = ["put,clients=1/100", "get,clients=1/100", "swap", "watch,rate=100"];
const FEW_FOR_TIKV: [&str; 3] = ["put,clients=1/100", "get,clients=1/100", "swap"];

const USUAL: [&str; 28] = [
    "put,clients=1/100/1000",
    "put,rate=2000",
    "put,clients=10,keys=100,value=16/65536",
    "get,clients=1/100/1000",
    "serializable",
    "get,span=100/1000",
    "serializable,span=100/1000",
    "keys,members=1,clients=2,keys=5000,span=5000,versions=30,past=0/1",
    "queue,members=1,clients=2",
    "queue-txn,members=1,clients=2",
    "lock,members=1",
    "catch-up,members=1,versions=50,span=100",
    "roles,members=1,clients=2",
    "snapshot,members=1,keys=50000",
    "hash,members=1,keys=50000",
    "mixed",
    "swap",
    "keep-alive",
    "watch,clients=2000/10000",
    "slow-watch,rate=200,value=16384,keys=1",
    "idle-watch,members=1,clients=100000",
    "count,members=1,keys=300000",
    "get,members=1,clients=5,keys=300000,span=300000",
    "delete,members=1,clients=8,keys=100000",
    "compact,members=1,clients=8,keys=100000",
    "disk,members=1,keys=300000",
    "restart,members=1,keys=1000000",
    "kubernetes,interval=2",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    Put,
    Get,
    Serializable,
    Keys,
    Mixed,
    Count,
    Swap,
    KeepAlive,
    Watch,
    SlowWatch,
    IdleWatch,
    Delete,
    Compact,
    Restart,
    Disk,
    Queue,
    QueueTxn,
    Lock,
    CatchUp,
    Roles,
    Snapshot,
    Hash,
    Kubernetes,
}

impl Kind {
    /// Whether its requests may go to a cluster that was not started for them.
    fn suits_running_cluster(self) -> bool {
        match self {
            Self::Put
            | Self::Get
            | Self::Serializable
            | Self::Keys
            | Self::Mixed
            | Self::Count
            | Self::Swap
            | Self::KeepAlive
            | Self::Watch
            | Self::SlowWatch
            | Self::Delete => true,
            Self::IdleWatch
            | Self::Compact
            | Self::Restart
            | Self::Disk
            | Self::Queue
            | Self::QueueTxn
            | Self::Lock
            | Self::CatchUp
            | Self::Roles
            | Self::Snapshot
            | Self::Hash
            | Self::Kubernetes => false,
        }
    }

    /// Whether it measures work on a history that it makes itself.
    fn has_own_history(self) -> bool {
        matches!(self, Self::Delete | Self::Disk | Self::Compact | Self::Restart | Self::Kubernetes)
    }

    /// The default numbers of clients, of keys, and of deleted keys if the kind has its own.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have the general defaults")]
    fn sizes(self) -> (u32, u32, Option<u32>) {
        match self {
            Self::Queue | Self::QueueTxn => (100, 10, Some(50_000)),
            Self::Lock => (1, 1, Some(10_000)),
            Self::Roles => (100, 1_000, None),
            Self::Snapshot | Self::Hash => (1, 10_000, None),
            _ => (100, 10_000, None),
        }
    }
}

/// The properties of the compared clusters that restrict the loads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    /// Whether any cluster is measured through TiKV's API.
    pub(crate) has_tikv: bool,
    /// Whether all clusters are started for the run.
    pub(crate) is_started: bool,
}

impl Scope {
    /// Allows every load.
    pub(crate) const STARTED: Self = Self { has_tikv: false, is_started: true };
}

/// The kind of requests, the number of clients, and their rate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workload {
    /// The load as on the command line, with one value for each setting.
    pub name: String,
    /// The whole `--load` argument, which the loads of a setting with several values share.
    pub(crate) series: String,
    pub(crate) prefix: String,
    pub(crate) kind: Kind,
    pub(crate) members: u32,
    tls: u32,
    pub(crate) clients: u32,
    /// `None` unless it was given.
    pub(crate) connections: Option<u32>,
    pub(crate) keys: u32,
    pub(crate) value_bytes: u32,
    pub(crate) span_keys: u32,
    scope: Scope,
    aged: u32,
    /// These two are `None` unless they were given, or the kind has its own default.
    versions: Option<u32>,
    deleted: Option<u32>,
    past: u32,
    /// The revision that is read; 0 for the newest.
    pub(crate) revision: i64,
    pub(crate) rate: u32,
    size_mb: u32,
    interval_seconds: u32,
    reconnect_seconds: u32,
    pub(crate) nodes: Option<u32>,
    churn_percent: u32,
}

impl Workload {
    pub(crate) fn parse_all(given: &[String], prefix: &str, scope: Scope) -> Result<Vec<Self>> {
        let usual = match scope {
            Scope { has_tikv: true, .. } => &FEW_FOR_TIKV[..],
            Scope { is_started: false, .. } => &FEW,
            Scope::STARTED => &USUAL,
        };
        let texts = given
            .iter()
            .map(String::as_str)
            .chain(usual.iter().copied().filter(|_| given.is_empty()));
        let loads = texts
            .map(|text| Self::parse(text, prefix, scope).with_context(|| format!("--load {text}")));
        let loads = loads.collect::<Result<Vec<_>>>()?.concat();
        for load in &loads {
            ensure!(
                scope.is_started || !load.needs_started_cluster(),
                "--load {} is only for clusters that are started: NAME=PROGRAM",
                load.name
            );
            ensure!(
                !scope.has_tikv || tikv::KINDS.contains(&load.kind),
                "--load {} is not for TiKV: put, get, mixed and swap are",
                load.name
            );
            ensure!(
                !scope.has_tikv || (load.deleted() == 0 && !load.reads_past()),
                "--load {}: deleted and past are only for etcd's API",
                load.name
            );
            ensure!(
                !(scope.has_tikv && load.has_tls()),
                "--load {}: TiKV's API is started without TLS; start the cluster yourself, and give --cacert",
                load.name
            );
        }
        Ok(loads)
    }

    fn needs_started_cluster(&self) -> bool {
        !self.kind.suits_running_cluster() || self.is_given("members") || self.is_given("tls")
    }

    pub(crate) fn is_aged(&self) -> bool {
        self.aged == 1
    }

    /// Old versions and deleted keys count for the quota of a running cluster, so it gets them only
    /// on request.
    fn has_history(&self) -> bool {
        self.is_aged() && self.scope.is_started
    }

    /// The number of times that each key is written before the run.
    pub(crate) fn versions(&self) -> u32 {
        self.versions.unwrap_or(if self.has_history() { 3 } else { 1 })
    }

    /// The number of further keys that are written and deleted before the run.
    pub(crate) fn deleted(&self) -> u32 {
        let has_some = self.has_history() && !self.scope.has_tikv;
        self.deleted.unwrap_or(if has_some { self.keys / 10 } else { 0 })
    }

    pub(crate) fn reads_past(&self) -> bool {
        self.past == 1
    }

    fn is_given(&self, setting: &str) -> bool {
        self.name.contains(&format!(",{setting}="))
    }

    /// Whether a started cluster uses mutual TLS.
    pub(crate) fn has_tls(&self) -> bool {
        self.tls == 1
    }

    pub(crate) fn connections(&self) -> u32 {
        self.connections.unwrap_or((self.clients / 10).clamp(1, 100))
    }

    /// The number of objects that make up the `size`.
    pub(crate) fn pods(&self) -> u32 {
        self.size_mb * 1_000 / (POD_BYTES_MEAN / 1_000)
    }

    /// The number of nodes that have a Node object, and cause more than lease updates.
    pub(crate) fn churning_nodes(&self) -> u32 {
        (self.nodes.unwrap_or(0) * self.churn_percent).div_ceil(100)
    }

    pub(crate) fn reconnect_interval(&self) -> Option<Duration> {
        (self.reconnect_seconds > 0).then(|| Duration::from_secs(self.reconnect_seconds.into()))
    }

    pub(crate) fn interval(&self) -> Duration {
        Duration::from_secs(self.interval_seconds.into())
    }

    fn parse(text: &str, prefix: &str, scope: Scope) -> Result<Vec<Self>> {
        let mut parts = text.split(',');
        let name = parts.next().unwrap_or_default();
        let kind =
            Kind::from_str(name, false).map_err(|_| anyhow!("unknown load {name}; see --help"))?;
        let (clients, keys, deleted) = kind.sizes();
        let mut loads = vec![Self {
            name: name.into(),
            series: text.into(),
            prefix: prefix.into(),
            kind,
            members: 3,
            tls: (kind == Kind::Kubernetes).into(),
            clients,
            connections: None,
            keys,
            value_bytes: if kind == Kind::Kubernetes { POD_BYTES_MEAN } else { 256 },
            span_keys: 1,
            scope,
            aged: (!kind.has_own_history()).into(),
            versions: None,
            deleted,
            past: 0,
            revision: 0,
            rate: 0,
            size_mb: 100,
            interval_seconds: 5,
            reconnect_seconds: 30,
            nodes: None,
            churn_percent: 100,
        }];
        for part in parts {
            let (setting, values) = part.split_once('=').context("expected SETTING=N")?;
            let each = loads
                .iter()
                .flat_map(|load| values.split('/').map(|value| load.clone().with(setting, value)));
            loads = each.collect::<Result<_>>()?;
        }
        ensure!(loads.iter().all(|load| load.span_keys <= load.keys), "span exceeds keys");
        let is_contended = kind == Kind::Lock && loads.iter().any(|load| load.clients > 1);
        ensure!(!is_contended, "lock has one client, which never waits: leave out clients");
        if kind == Kind::Kubernetes {
            loads.iter_mut().try_for_each(Self::complete_kubernetes)?;
        }
        Ok(loads)
    }

    /// Derives the settings that follow from `nodes`, and checks that each client has an object.
    fn complete_kubernetes(&mut self) -> Result<()> {
        let Some(nodes) = self.nodes else {
            ensure!(!self.is_given("churn"), "churn is a share of the nodes: give nodes too");
            ensure!(
                self.clients <= self.pods(),
                "there are more clients than objects: raise the size"
            );
            return Ok(());
        };
        if !self.is_given("rate") {
            self.rate = nodes.div_ceil(RENEWAL_SECONDS);
        }
        if !self.is_given("clients") {
            // With 100 ms between a client's requests, only a slower one delays the next.
            let clients = if self.rate == 0 { 1_000 } else { self.rate.div_ceil(10) };
            self.clients = clients.clamp(10, 10_000).min(nodes);
        }
        ensure!(self.clients <= nodes, "there are more clients than nodes: give fewer clients");
        Ok(())
    }

    fn with(mut self, setting: &str, value: &str) -> Result<Self> {
        let (field, allowed) = match setting {
            "keys" | "value" | "span" | "aged" | "versions" | "deleted"
                if self.kind == Kind::Kubernetes =>
            {
                bail!("kubernetes takes a size, and no {setting}")
            }
            "size" | "interval" | "reconnect" | "nodes" | "churn"
                if self.kind != Kind::Kubernetes =>
            {
                bail!("only kubernetes takes the setting {setting}")
            }
            "past" if !matches!(self.kind, Kind::Get | Kind::Serializable | Kind::Keys) => {
                bail!("only get, serializable and keys take the setting past")
            }
            "size" => (&mut self.size_mb, 1..=250_000),
            "interval" => (&mut self.interval_seconds, 1..=3_600),
            "reconnect" => (&mut self.reconnect_seconds, 0..=3_600),
            "nodes" => (self.nodes.insert(1), 1..=NODES_MAX),
            "churn" => (&mut self.churn_percent, 0..=100),
            "members" => (&mut self.members, 1..=9),
            "tls" => (&mut self.tls, 0..=1),
            "clients" => (&mut self.clients, 1..=1_000_000),
            "connections" => (self.connections.insert(1), 1..=10_000),
            "keys" => (&mut self.keys, 1..=1_000_000_000),
            "value" => (&mut self.value_bytes, 16..=1 << 20),
            "span" => (&mut self.span_keys, 1..=1_000_000_000),
            "aged" => (&mut self.aged, 0..=1),
            "versions" => (self.versions.insert(1), 1..=1_000_000),
            "deleted" => (self.deleted.insert(0), 0..=1_000_000_000),
            "past" => (&mut self.past, 0..=1),
            "rate" => (&mut self.rate, 0..=10_000_000),
            _ => bail!("unknown setting {setting}; see --help"),
        };
        *field =
            value.parse().ok().filter(|number| allowed.contains(number)).with_context(|| {
                format!(
                    "{setting} is a number from {} to {}, not {value}",
                    allowed.start(),
                    allowed.end()
                )
            })?;
        self.name = format!("{},{setting}={value}", self.name);
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUNNING: Scope = Scope { has_tikv: false, is_started: false };
    const TIKV: Scope = Scope { has_tikv: true, is_started: true };

    #[test]
    fn several_values_are_several_loads() {
        let loads = Workload::parse("put,clients=1/500,value=16/99", "p", RUNNING).unwrap();
        let read: Vec<_> = loads.iter().map(|it| (it.connections(), it.value_bytes)).collect();
        assert_eq!(read, [(1, 16), (1, 99), (50, 16), (50, 99)]);
        assert_eq!(loads[2].name, "put,clients=500,value=16");
    }

    #[test]
    fn running_cluster_is_never_compacted() {
        assert!(Workload::parse_all(&[], "p", RUNNING).is_ok());
        for text in ["compact", "disk", "restart", "idle-watch", "kubernetes", "put,members=1"] {
            assert!(Workload::parse_all(&[text.into()], "p", RUNNING).is_err(), "{text}");
        }
    }

    #[test]
    fn running_cluster_gets_no_users_and_history_only_on_request() {
        assert!(Workload::parse_all(&["roles".into()], "p", RUNNING).is_err());
        let history = |text: &str, scope| {
            let load = Workload::parse_all(&[text.into()], "p", scope).unwrap().remove(0);
            (load.versions(), load.deleted())
        };
        assert_eq!(history("get", Scope::STARTED), (3, 1_000));
        assert_eq!(history("get,aged=0", Scope::STARTED), (1, 0));
        assert_eq!(history("get", TIKV), (3, 0));
        assert_eq!(history("get", RUNNING), (1, 0));
        assert_eq!(history("get,versions=2,deleted=5", RUNNING), (2, 5));
    }

    #[test]
    fn tls_setting_is_refused_for_a_running_cluster() {
        assert!(Workload::parse_all(&["put,tls=0".into()], "p", RUNNING).is_err());
    }

    #[test]
    fn tikv_is_given_only_what_it_has_requests_for() {
        assert!(Workload::parse_all(&[], "p", TIKV).is_ok());
        for text in [
            "watch",
            "keep-alive",
            "serializable",
            "compact",
            "put,tls=1",
            "get,past=1",
            "put,deleted=1",
        ] {
            assert!(Workload::parse_all(&[text.into()], "p", TIKV).is_err(), "{text}");
        }
    }

    #[test]
    fn the_usual_loads_have_every_kind_and_nonsense_is_refused() {
        let usual = Workload::parse_all(&[], "p", Scope::STARTED).unwrap();
        assert!(Kind::value_variants().iter().all(|kind| usual.iter().any(|it| it.kind == *kind)));
        for text in [
            "",
            "putt",
            "put,clients",
            "put,clients=0",
            "put,x=1",
            "put,tls=2",
            "get,span=10001",
            "put,size=1",
            "put,past=1",
            "lock,clients=2",
            "kubernetes,versions=2",
            "put,nodes=1",
            "kubernetes,keys=9",
            "kubernetes,nodes=0",
            "kubernetes,nodes=1000001",
            "kubernetes,nodes=9,clients=10",
            "kubernetes,churn=0",
            "kubernetes,size=1,clients=200",
        ] {
            assert!(Workload::parse(text, "p", Scope::STARTED).is_err(), "{text}");
        }
    }
}
