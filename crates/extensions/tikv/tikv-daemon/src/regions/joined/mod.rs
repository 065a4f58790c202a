//! A process whose store is not an etcd member: `--tikv-join`.
//!
//! It has no replica of group 0. It asks the members for the store table, and opens its store only
//! after one has confirmed it since this start.
//!
//! | File | Job |
//! |---|---|
//! | `joined_dir` | its directory |
//! | `follower` | its polling of the members |
//! | `front` | probes, metrics, and the refusal of etcd's API |

mod follower;
mod front;
mod joined_dir;

use std::sync::Arc;

use anyhow::{Context, bail};
use prost::Message;
use quorate_etcd_kv::{COMMAND_VERSION, FEATURE_LEVEL_RECOVERY};
use quorate_etcd_server::ServerConfig;
use quorate_host::dial_address;
use quorate_net::{PeerEvent, is_store_node, store_node};
use quorate_node::{Admission, DirectoryId, PeerInfo};
use quorate_raft::NodeId;
use quorate_rpc::{Service, admission::Division};
use quorate_tasks::Task;
use quorate_tikv_lifecycle::{FoundStore, JoinedStart, USE_ANYWAY_FILE, joined_start};

pub use self::follower::Retired;
use self::{follower::Follower, front::StoreFront, joined_dir::JoinedDir};
use super::{
    Regions,
    directory::{Claim, StoreDirectory},
    driver::Driver,
    need,
    questions::{ClusterView, StoreAnswer, StoreAnswerFrame, StoreQuestion},
};
use quorate_assembly::{Directories, Process, StoreInbox, peer_hints::PeerHints, space};

/// All that the process of a joined store runs. It fails with [`Retired`] once it has left its
/// cluster.
#[derive(Debug)]
pub struct JoinedStore {
    process: Process,
    joined_dir: JoinedDir,
    regions: Regions,
    follower: Arc<Follower>,
    store: Option<Task>,
}

impl JoinedStore {
    /// Locks its directory. `seeds` are the URLs of `--tikv-join`, and `on_open` is called when the
    /// store begins to serve.
    ///
    /// # Errors
    /// [`Retired`], or the directory is unusable.
    pub fn open(process: Process, seeds: Vec<String>, on_open: fn()) -> anyhow::Result<Self> {
        let Process { config, metrics, ports, .. } = &process;
        let joined_dir = JoinedDir::open(&ports.volumes, &config.data_dir)?;
        if joined_dir.is_retired() {
            return Err(Retired.into());
        }
        let found = StoreDirectory::of(&ports.volumes, &joined_dir.path).contents()?;
        let question = first_question(config, joined_dir.id, found)?;
        let tls = config.peer_tls.clone();
        let follower = Arc::new(Follower::new(ports.clone(), seeds, tls, question, on_open));
        let regions = Regions::register(&process, Arc::clone(&follower) as _, &joined_dir.path);
        space::register(config, metrics);
        Directories::register(&ports.volumes, &joined_dir.path, &metrics.subsystems);
        Ok(Self { process, joined_dir, regions, follower, store: None })
    }

    /// Joins the cluster. Once the store has its id, `connect` opens its peer connections.
    pub fn start(
        &mut self,
        connect: impl FnOnce(JoinedPeer) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let ports = &self.process.ports;
        let hints = PeerHints::open(Arc::clone(&ports.data_vfs), &self.joined_dir.path);
        let store = Joined {
            driver: Arc::clone(&self.regions.0),
            follower: Arc::clone(&self.follower),
            directory: self.joined_dir.id,
        };
        let asking = store.clone();
        let ask = async move { asking.follower.run(hints, &asking.driver.gate).await };
        self.process
            .tasks
            .push(ports.spawn_vital("store-table", Box::pin(ask)).context("start a thread")?);
        let drive = store.drive(Box::new(connect));
        self.store = Some(ports.spawn_vital("tikv", Box::pin(drive)).context("start a thread")?);
        Ok(())
    }

    /// The process that it runs in.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// Its store of regions.
    pub fn regions(&self) -> &Regions {
        &self.regions
    }

    /// Whether its cluster has a quota or a rate, by the members' last answer.
    pub fn division(&self) -> Division {
        self.follower.division.clone()
    }

    /// The services on its client port.
    pub fn services(&self) -> Vec<Arc<dyn Service>> {
        let mut services = self.regions.services();
        services.push(Arc::new(StoreFront {
            gate: Arc::clone(&self.regions.0.gate),
            follower: Arc::clone(&self.follower),
            metrics: Arc::clone(&self.process.metrics),
            access: self.process.config.http.web.clone(),
        }));
        services
    }

    /// Records a failure with [`Retired`], so that the next start need not ask.
    pub fn mark_retired(&self) -> anyhow::Result<()> {
        self.joined_dir.mark_retired()
    }

    /// Closes the store. Returns `false` if its task has panicked.
    pub async fn stop(mut self) -> bool {
        self.process.observers.clear();
        match self.store {
            Some(task) => self.regions.stop(task).await,
            None => true,
        }
    }
}

fn first_question(
    config: &ServerConfig,
    directory: DirectoryId,
    found: Option<FoundStore>,
) -> anyhow::Result<StoreQuestion> {
    let advertised = config.initial_cluster.get(&config.name).and_then(|urls| urls.first());
    let peer_url = advertised.context("--initial-advertise-peer-urls is empty")?.clone();
    let (nonce, store) = found.map_or((0, 0), |found| (found.claim.nonce, found.claim.store));
    let directory = directory.0;
    Ok(StoreQuestion {
        directory,
        nonce,
        store,
        peer_url,
        is_starting: true,
        feature_level_max: COMMAND_VERSION.into(),
        ..StoreQuestion::default()
    })
}

type Connect = Box<dyn FnOnce(JoinedPeer) -> anyhow::Result<()> + Send>;

/// The state that the process's tasks share.
#[derive(Clone, Debug)]
struct Joined {
    driver: Arc<Driver>,
    follower: Arc<Follower>,
    directory: DirectoryId,
}

impl Joined {
    /// Opens the store, and runs it until it is stopped. As on a member, it votes only after the
    /// table says that its files exist.
    async fn drive(self, connect: Connect) -> anyhow::Result<()> {
        let driver = &self.driver;
        let Some(view) = self.await_view(|_| true).await? else { return Ok(()) };
        let own =
            view.table.of_directory(self.directory.0).context("the table lacks this store")?;
        let claim = Claim { nonce: view.table.nonce, store: own.id };
        let store = claim.store;
        let place = driver.directory.path().display().to_string();
        let number = match joined_start(&view.table, claim, driver.directory.contents()?) {
            JoinedStart::Create => driver.directory.claim(claim).map(|()| 1)?,
            JoinedStart::Open(number) => number,
            JoinedStart::Missing => bail!(
                "the files of store {store} are missing from {place}: put them back, or start \
                 with an empty data directory to join as a new store"
            ),
            JoinedStart::OldCopy => bail!(
                "the files of store {store} in {place} are an old copy: put the newest ones back, \
                 or start with an empty data directory to join as a new store. If no newer copy is \
                 left on any store, create the file {USE_ANYWAY_FILE} there; later writes are lost"
            ),
        };
        let counts = view.feature_level >= FEATURE_LEVEL_RECOVERY.into();
        let number = if counts { driver.directory.count_start(number) } else { 0 };
        let opened = driver.open_files(&view.table, claim).context(place)?;
        self.follower.report_created(number);
        let is_recorded = |view: &ClusterView| {
            let is_created = view.table.store(store).is_some_and(|row| row.is_created);
            is_created && view.table.last_start(store) >= number
        };
        let Some(view) = self.await_view(is_recorded).await? else { return Ok(()) };
        connect(JoinedPeer {
            node: store_node(store),
            cluster_id: view.cluster_id,
            info: PeerInfo { directory: self.directory, command_version: COMMAND_VERSION },
            address: dial_address(&own.peer_url).to_owned(),
            nonce: view.table.nonce,
            store: self.clone(),
        })?;
        follower::meet_members(&*driver.ports.stores, &view);
        driver.serve(opened, view.table.clone()).await
    }

    /// Waits for a view that `is_wanted` accepts. Returns `None` if the process stops.
    async fn await_view(
        &self,
        is_wanted: impl Fn(&ClusterView) -> bool,
    ) -> anyhow::Result<Option<Arc<ClusterView>>> {
        while self.driver.wakeups.pause().await? {
            if let Some(view) = self.follower.view().filter(|view| is_wanted(view)) {
                return Ok(Some(view));
            }
        }
        Ok(None)
    }
}

/// A joined store, as its peer port presents and reaches it.
#[derive(Clone, Debug)]
pub struct JoinedPeer {
    /// Its id among the peers.
    pub node: NodeId,
    /// Its cluster's id.
    pub cluster_id: u64,
    /// Its part of a handshake.
    pub info: PeerInfo,
    /// The address at which its peers dial it.
    pub address: String,
    /// The nonce of the table that gave it its id.
    nonce: u64,
    store: Joined,
}

impl JoinedPeer {
    /// Whether the peer that presents `info` may connect.
    pub fn admits(&self, peer: NodeId, info: PeerInfo) -> Admission {
        // Members send no directory id to a joined store.
        if is_store_node(peer) {
            self.store.driver.links.admits(peer, info)
        } else {
            Admission::Admitted
        }
    }

    /// Takes an event of the connection to `from`.
    pub fn take(&self, from: NodeId, event: PeerEvent) {
        let is_change = matches!(&event, PeerEvent::Store(packet) if packet.to == 0)
            || matches!(event, PeerEvent::FoundAt(_) | PeerEvent::KnowsOtherDirectory);
        if is_change {
            self.store.follower.hurry();
        } else {
            self.store.driver.links.take(from, event);
        }
    }

    /// As [`StoreInbox::deliver_within`].
    pub fn deliver_within(&self, deliver: &mut dyn FnMut()) {
        self.store.driver.links.deliver_within(deliver);
    }

    /// The encoded answer to an encoded question about stores.
    pub fn answer(&self, question: &[u8]) -> Vec<u8> {
        let question = StoreQuestion::decode(question).unwrap_or_default();
        let is_addressed =
            question.nonce == self.nonce && question.directory == self.store.directory.0;
        let answer = match question.awaited {
            Some(awaited) if is_addressed => {
                StoreAnswer::Confirmed(self.store.follower.confirm(awaited))
            }
            Some(_) => StoreAnswer::Refused("it is another store".to_owned()),
            None if question.about != 0 => {
                need::answer(Some(&self.store.driver.gate), self.nonce, &question)
            }
            None => StoreAnswer::Later("it is a joined store, not a member".to_owned()),
        };
        StoreAnswerFrame { answer: Some(answer) }.encode_to_vec()
    }
}
