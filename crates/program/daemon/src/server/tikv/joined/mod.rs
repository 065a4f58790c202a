//! A process whose store is not an etcd member: `--tikv-join`.
//!
//! It has no replica of group 0. It asks the members for the store table, and opens its store only
//! after one has confirmed it since this start.
//!
//! | File | Job |
//! |---|---|
//! | `home` | its directory |
//! | `follower` | its polling of the members |
//! | `front` | probes, metrics, and the refusal of etcd's API |

mod follower;
mod front;
mod home;

use std::sync::{Arc, mpsc};

use anyhow::{Context, bail};
use prost::Message;
use quorate_cli_common::datadir::JOINED_STORE_DIR;
use quorate_etcd_api::metrics::Metrics;
use quorate_etcd_kv::{COMMAND_VERSION, FEATURE_LEVEL_RECOVERY};
use quorate_etcd_server::ServerConfig;
use quorate_host::dial_address;
use quorate_net::{PeerEvent, PeerListener, Transport, store_node};
use quorate_node::{Admission, DirectoryId, PeerInfo};
use quorate_raft::NodeId;
use quorate_rpc::{
    CallReporting, ClientTransport,
    server::{self, ListenAddress, ListenConfig, Running},
};
use quorate_tikv_lifecycle::{FoundStore, JoinedStart, USE_ANYWAY_FILE, joined_start};
use signal_hook::consts::SIGUSR1;

use self::{
    follower::{Follower, Retired},
    front::StoreFront,
    home::Home,
};
use super::{
    directory::{Claim, StoreDirectory},
    driver::{Driver, Wakeups},
    gate::Gate,
    links::Links,
    need,
    questions::{ClusterView, StoreAnswer, StoreAnswerFrame, StoreQuestion},
};
use crate::{
    demo,
    server::{
        ProcessEvent, STOP_STEP_MAX, descriptors,
        directories::Directories,
        disk,
        peers::{
            peer_hints::PeerHints,
            sockets::{self, PeerSockets, StoreInbox},
        },
        shutdown, spawn,
    },
};

/// Runs the store until a signal stops it. `seeds` are the URLs of `--tikv-join`.
///
/// # Errors
/// The store cannot start, or fails.
pub(in crate::server) fn run(
    config: &ServerConfig,
    seeds: &[String],
    exit: &mpsc::Sender<ProcessEvent>,
    events: &mpsc::Receiver<ProcessEvent>,
) -> anyhow::Result<()> {
    let listeners = config.listen_peer.iter().map(|address| PeerListener::bind(address));
    let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
    let home = Home::open(&config.data_dir)?;
    if home.is_retired() {
        tracing::warn!(reason = %Retired, "not starting");
        return Ok(());
    }
    let (directory, sockets) = (StoreDirectory::of(&home.path), Arc::new(PeerSockets::default()));
    let question = first_question(config, home.id, directory.contents()?)?;
    let follower = Arc::new(Follower::new(seeds.to_vec(), config.peer_tls.clone(), question));
    let driver = Arc::new(Driver {
        config: config.clone(),
        vfs: disk(config),
        cluster: Arc::clone(&follower) as _,
        directory,
        links: Arc::new(Links::new(Arc::clone(&sockets))),
        gate: Arc::new(Gate::new(Arc::clone(&follower) as _, config)),
        wakeups: Wakeups::new(),
    });
    let front = open_front(config, &driver, &follower).context("listen for clients")?;
    let hints = PeerHints::open(Arc::clone(&driver.vfs), &home.path);
    let store =
        Arc::new(Joined { driver: Arc::clone(&driver), follower, sockets, directory: home.id });
    let asking = Arc::clone(&store);
    spawn(exit, "store-table", move || {
        asking.follower.run(hints, &asking.sockets, &asking.driver.gate)
    })?;
    let thread = spawn(exit, "tikv", move || store.drive(listeners))?;
    let outcome = loop {
        match events.recv().context("every thread has ended")? {
            ProcessEvent::Signal(SIGUSR1) => {}
            ProcessEvent::Signal(signal) => {
                tracing::info!(signal, "stopping");
                break Ok(());
            }
            ProcessEvent::Failed(error) if error.is::<Retired>() => {
                tracing::warn!(reason = %error, "stopping");
                break home.mark_retired();
            }
            ProcessEvent::Failed(error) => break Err(error),
        }
    };
    let stopped = shutdown::within(STOP_STEP_MAX, move |step| {
        step("answer the clients' open calls");
        front.stop();
        step("close the store of regions");
        driver.wakeups.stop();
        let clean = thread.join().is_ok();
        tracing::info!(clean, "stopped");
    });
    outcome.and(stopped)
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

fn open_front(
    config: &ServerConfig,
    driver: &Arc<Driver>,
    follower: &Arc<Follower>,
) -> anyhow::Result<Running> {
    let (metrics, gate) = (Arc::new(Metrics::default()), &driver.gate);
    super::duties::register(&metrics.subsystems, driver);
    let findings = crate::health::watch(&metrics, config)?;
    crate::server::space::register(config, &metrics);
    let scrub = crate::server::engines::watch(config, &metrics)?;
    Directories::register(&config.data_dir.join(JOINED_STORE_DIR), &metrics.subsystems);
    let mut limits = config.limits.transport();
    limits.connections_max = descriptors::connections_max(config);
    let reporting =
        CallReporting { slow_call: config.reporting.slow_request, ..CallReporting::default() };
    let transport = Arc::new(ClientTransport::new(limits, reporting, metrics.transport.clone()));
    let mut listeners = config.listen_client.iter().chain(&config.listen_client_http);
    let mut services = gate.services();
    services.push(Arc::new(StoreFront {
        gate: Arc::clone(gate),
        follower: Arc::clone(follower),
        metrics,
        _findings: findings,
        _scrub: scrub,
        access: config.http.clone(),
        is_secure: listeners
            .all(|it| matches!(it, ListenAddress::Tls(_) | ListenAddress::UnixTls(_))),
    }));
    let listen = ListenConfig {
        listen: config.listen_client.clone(),
        listen_http: config.listen_client_http.clone(),
        listen_metrics: config.listen_metrics.clone(),
        threads: config.client_threads,
        tls: config.client_tls.clone(),
        ..ListenConfig::default()
    };
    let running = server::serve(&transport, services, &listen)?;
    demo::notify_parent();
    Ok(running)
}

/// The state that the process's threads share.
struct Joined {
    driver: Arc<Driver>,
    follower: Arc<Follower>,
    sockets: Arc<PeerSockets>,
    directory: DirectoryId,
}

impl Joined {
    /// Opens the store, and runs it until it is stopped. As on a member, it votes only after the
    /// table says that its files exist.
    fn drive(&self, listeners: Vec<PeerListener>) -> anyhow::Result<()> {
        let driver = &self.driver;
        let Some(view) = self.await_view(|_| true)? else { return Ok(()) };
        let own =
            view.table.of_directory(self.directory.0).context("the table lacks this store")?;
        let claim = Claim { nonce: view.table.nonce, store: own.id };
        let (store, place) = (claim.store, driver.directory.path().display().to_string());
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
        let Some(view) = self.await_view(is_recorded)? else { return Ok(()) };
        self.connect(listeners, &view, store_node(claim.store), &own.peer_url)?;
        driver.serve(opened, view.table.clone())
    }

    /// Waits for a view that `is_wanted` accepts. Returns `None` if the process stops.
    fn await_view(
        &self,
        is_wanted: impl Fn(&ClusterView) -> bool,
    ) -> anyhow::Result<Option<Arc<ClusterView>>> {
        while self.driver.wakeups.pause()? {
            if let Some(view) = self.follower.view().filter(|view| is_wanted(view)) {
                return Ok(Some(view));
            }
        }
        Ok(None)
    }

    fn connect(
        &self,
        listeners: Vec<PeerListener>,
        view: &ClusterView,
        me: NodeId,
        peer_url: &str,
    ) -> anyhow::Result<()> {
        let config = quorate_net::Config {
            me,
            cluster_id: view.cluster_id,
            peer_info: PeerInfo { directory: self.directory, command_version: COMMAND_VERSION },
            address: dial_address(peer_url).to_owned(),
            listen: Vec::new(),
            peers: std::collections::BTreeMap::new(),
            tls: self.driver.config.peer_tls.clone(),
            limits: sockets::limits(&self.driver.config),
        };
        let (admitter, links) = (Arc::clone(&self.driver.links), Arc::clone(&self.driver.links));
        // Members send no directory id to a joined store.
        let admits = move |peer, info| {
            if quorate_net::is_store_node(peer) {
                admitter.admits(peer, info)
            } else {
                Admission::Admitted
            }
        };
        let follower = Arc::clone(&self.follower);
        let take = move |from, event| {
            let is_change = matches!(&event, PeerEvent::Store(packet) if packet.to == 0)
                || matches!(event, PeerEvent::FoundAt(_) | PeerEvent::KnowsOtherDirectory);
            if is_change { follower.hurry() } else { sockets::pass_to_store(&*links, from, event) }
        };
        let transport = Transport::start_on(listeners, config, admits, take)?;
        let links = Arc::clone(&self.driver.links);
        transport.deliver_within(move |deliver| links.deliver_within(deliver));
        let (gate, nonce) = (Arc::clone(&self.driver.gate), view.table.nonce);
        transport.answer_stores(move |question: &[u8]| {
            let question = StoreQuestion::decode(question).ok().filter(|it| it.about != 0);
            let answer = match question {
                Some(question) => need::answer(Some(&gate), nonce, &question),
                None => StoreAnswer::Later("it is a joined store, not a member".to_owned()),
            };
            StoreAnswerFrame { answer: Some(answer) }.encode_to_vec()
        });
        self.sockets.set(transport);
        follower::meet_members(&self.sockets, view);
        Ok(())
    }
}
