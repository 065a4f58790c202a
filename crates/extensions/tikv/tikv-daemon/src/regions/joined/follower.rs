//! The `store-table` task of a joined store, which polls the members for group 0's state.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use anyhow::{bail, ensure};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use quorate_cli_common::logging::names;
use quorate_etcd_kv::{FEATURE_LEVEL_TENANTS, StoreStart, StoreTable, auth::Pace};
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::dial_address;
use quorate_net::store_node;
use quorate_raft::NodeId;
use quorate_rpc::admission::Division;
use quorate_sorted::SharedSort;
use quorate_tasks::Moment;
use quorate_tikv_region::StoreId;
use quorate_tls::Tls;
use tokio::sync::Notify;

use crate::regions::{
    cluster::{AUTH_STATE_AGE_MAX, AuthState, StoreCluster},
    gate::Gate,
    questions::{AccessVersion, ClusterView, StoreAnswer, StoreAnswerFrame, StoreQuestion},
    users::{Policy, UserList},
};
use quorate_assembly::{
    Ports, StorePeers,
    peer_hints::{self, PeerHints},
};

/// The polling interval. Members with a store cut it short when something changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An additional pause that is never cut short.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// The pause after no member has answered.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for each step of a member's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between log lines while no member answers.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The store has left the cluster for good.
#[derive(Debug)]
pub struct Retired;

impl fmt::Display for Retired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "this store is retired. To join as a new one, start with an empty data directory",
        )
    }
}

impl std::error::Error for Retired {}

/// A joined store's knowledge of its cluster.
#[derive(Debug)]
pub(super) struct Follower {
    /// The URLs of `--tikv-join`.
    seeds: Vec<String>,
    tls: Option<Arc<Tls>>,
    question: Mutex<StoreQuestion>,
    /// The last view, and the time at which it was requested.
    view: RwLock<Option<(Arc<ClusterView>, Moment)>>,
    /// The last users. They are never older than the view, unless that has authentication off.
    policy: RwLock<Arc<Policy>>,
    /// Follows the last view.
    pub(super) division: Division,
    hurried: Notify,
    ports: Ports,
    /// Called when the store begins to serve.
    on_open: fn(),
}

impl Follower {
    pub(super) fn new(
        ports: Ports,
        seeds: Vec<String>,
        tls: Option<Arc<Tls>>,
        question: StoreQuestion,
        on_open: fn(),
    ) -> Self {
        let question = Mutex::new(question);
        Self {
            seeds,
            tls,
            question,
            view: RwLock::default(),
            policy: RwLock::new(Arc::new(Policy::before_tenants())),
            division: Division::default(),
            hurried: Notify::new(),
            ports,
            on_open,
        }
    }

    /// The last view, however old.
    pub(super) fn view(&self) -> Option<Arc<ClusterView>> {
        self.view.read().as_ref().map(|(view, _)| Arc::clone(view))
    }

    /// The age of that view.
    pub(super) fn age(&self) -> Option<Duration> {
        self.view.read().as_ref().map(|(_, asked_at)| self.ports.runtime.elapsed(*asked_at))
    }

    /// Asks the members to record that the store's files are complete, and the number of this
    /// start.
    pub(super) fn report_created(&self, start: u64) {
        let mut question = self.question.lock();
        (question.is_created, question.start) = (true, start);
        drop(question);
        self.hurry();
    }

    /// Whether clients are checked against `awaited` or a later state. If not, the store polls.
    pub(super) fn confirm(&self, awaited: AccessVersion) -> bool {
        let has_it = self.view().is_some_and(|view| {
            let is_enabled = !view.is_auth_off;
            // A member that sends no users has nothing more to tell.
            (is_enabled && view.auth_revision == 0)
                || AccessVersion { revision: view.auth_revision, is_enabled } >= awaited
        });
        if !has_it {
            self.hurry();
        }
        has_it
    }

    /// Triggers the next poll early.
    pub(super) fn hurry(&self) {
        self.hurried.notify_one();
    }

    /// Runs until a member refuses the store.
    pub(super) async fn run(&self, mut hints: PeerHints, gate: &Gate) -> anyhow::Result<()> {
        let mut last = None;
        let mut warned_at = None::<Moment>;
        loop {
            let known = peer_hints::addresses(hints.urls(), self.seeds.iter());
            let mut addresses = Vec::from_iter(known);
            addresses.shared_sort_by_key(|it| (Some(it) != last.as_ref(), !self.is_seed(it)));
            let pause = match self.ask(addresses).await? {
                Ok((address, view)) => {
                    if warned_at.take().is_some() {
                        tracing::info!(address, "a member answers");
                    }
                    last = Some(address);
                    names::learn(&view.members);
                    meet_members(&*self.ports.stores, &view);
                    hints.update(NodeId(0), &view.members);
                    POLL_INTERVAL
                }
                Err(reason) => {
                    if warned_at.is_none_or(|at| self.ports.runtime.elapsed(at) >= LOG_INTERVAL) {
                        warned_at = Some(self.ports.runtime.now());
                        tracing::warn!(reason, "no member confirms this store; asking again");
                    }
                    if self.view().is_none() {
                        gate.obstruct("no member has confirmed this store".to_owned());
                    }
                    RETRY_INTERVAL
                }
            };
            self.ports.runtime.sleep(POLL_INTERVAL_MIN).await;
            let _ = self.ports.runtime.timeout(pause, self.hurried.notified()).await;
        }
    }

    fn is_seed(&self, address: &str) -> bool {
        self.seeds.iter().any(|url| dial_address(url) == address)
    }

    /// The first view that one of `addresses` returns, or the reasons why none did.
    async fn ask(
        &self,
        addresses: Vec<String>,
    ) -> anyhow::Result<Result<(String, Arc<ClusterView>), String>> {
        let question = self.question.lock().clone();
        let mut reasons = Vec::new();
        for address in addresses {
            let asked_at = self.ports.runtime.now();
            let reason = match self.ask_one(&address, &question).await {
                Ok(StoreAnswer::View(view)) => {
                    match self.follow_users(&address, &question, &view).await {
                        Ok(()) => return Ok(Ok((address, self.adopt(view, asked_at)?))),
                        Err(error) => format!("its users can't be read: {error:#}"),
                    }
                }
                Ok(StoreAnswer::Refused(reason)) => {
                    bail!("the cluster refuses this store: {}", reason.escape_debug())
                }
                Ok(StoreAnswer::Retired(_)) => return Err(Retired.into()),
                // After the start, this may be another cluster that reuses a former member's
                // address.
                Ok(StoreAnswer::Foreign(cluster))
                    if question.is_starting && self.is_seed(&address) =>
                {
                    bail!(
                        "the data directory holds a store of another cluster than {cluster:x} at \
                         {address}, or of that one before a restore. Correct --tikv-join, or empty \
                         the directory to join as a new store"
                    )
                }
                Ok(StoreAnswer::Foreign(cluster)) => format!("it belongs to cluster {cluster:x}"),
                Ok(StoreAnswer::Later(reason)) => reason,
                Ok(
                    StoreAnswer::Need(_)
                    | StoreAnswer::Certificate(_)
                    | StoreAnswer::Users(_)
                    | StoreAnswer::Confirmed(_)
                    | StoreAnswer::Leases(_),
                ) => "it sent an unexpected reply".to_owned(),
                Err(error) => error.root_cause().to_string(),
            };
            reasons.push(format!("{address}: {reason}"));
        }
        Ok(Err(reasons.join("; ")))
    }

    async fn ask_one(
        &self,
        address: &str,
        question: &StoreQuestion,
    ) -> anyhow::Result<StoreAnswer> {
        let answer = crate::dialer::of(&self.ports, self.tls.clone())
            .ask_store(address, question.encode_to_vec(), REPLY_TIMEOUT)
            .await?;
        let answer = StoreAnswerFrame::decode(answer.as_slice())?.answer;
        answer.ok_or_else(|| anyhow::anyhow!("its answer is of a later version"))
    }

    /// Fetches the users of the member that has sent `view`, if they have changed.
    async fn follow_users(
        &self,
        address: &str,
        question: &StoreQuestion,
        view: &ClusterView,
    ) -> anyhow::Result<()> {
        if view.is_auth_off || [0, self.policy.read().revision].contains(&view.auth_revision) {
            return Ok(());
        }
        let mut list = Vec::new();
        let mut revision = None;
        loop {
            let question =
                StoreQuestion { users_from: Some(list.len() as u64), ..question.clone() };
            let StoreAnswer::Users(page) = self.ask_one(address, &question).await? else {
                bail!("it has sent none")
            };
            ensure!(*revision.get_or_insert(page.revision) == page.revision, "they are changing");
            list.extend_from_slice(&page.bytes);
            if page.is_last {
                break;
            }
        }
        let list = UserList::decode(Bytes::from(list))?;
        let policy = Policy::new(list, |rate| Some(Arc::new(Pace::new(rate))));
        *self.policy.write() = Arc::new(policy);
        Ok(())
    }

    /// From its first view on, the store names its id, so that no other cluster can admit it.
    fn adopt(&self, view: ClusterView, asked_at: Moment) -> anyhow::Result<Arc<ClusterView>> {
        let mut question = self.question.lock();
        let Some(own) = view.table.of_directory(question.directory) else {
            bail!("a member's store table lacks this store")
        };
        (question.nonce, question.store, question.is_starting) = (view.table.nonce, own.id, false);
        if let Some(tls) = &self.tls {
            tls.retain_members(|id| view.members.iter().any(|member| member.id == id));
            tls.learn_members(view.members.iter().map(|member| (member.id, member.name.as_str())));
        }
        self.division.set(view.has_limits);
        let view = Arc::new(view);
        *self.view.write() = Some((Arc::clone(&view), asked_at));
        Ok(view)
    }
}

/// Connects to the members that have a store.
pub(super) fn meet_members(peers: &dyn StorePeers, view: &ClusterView) {
    let members = view.members.iter().filter(|it| view.table.of_member(it.id).is_some());
    let addresses: BTreeMap<_, _> = members
        .filter_map(|it| Some((NodeId(it.id), dial_address(it.peer_ur_ls.first()?).to_owned())))
        .collect();
    peers.meet_members(&addresses);
}

impl StoreCluster for Follower {
    fn feature_level(&self) -> u8 {
        let told =
            self.view.read().as_ref().and_then(|(view, _)| view.feature_level.try_into().ok());
        told.unwrap_or(0).max(quorate_etcd_kv::FEATURE_LEVEL_STORES)
    }

    fn auth(&self) -> AuthState {
        match &*self.view.read() {
            Some((view, _)) if !view.is_auth_off => AuthState::On,
            Some((_, asked_at)) if self.ports.runtime.elapsed(*asked_at) < AUTH_STATE_AGE_MAX => {
                AuthState::Off
            }
            Some(_) | None => AuthState::Unknown,
        }
    }

    fn policy(&self) -> Option<Arc<Policy>> {
        let is_on = self.view.read().as_ref().is_some_and(|(view, _)| !view.is_auth_off);
        is_on.then(|| Arc::clone(&self.policy.read()))
    }

    fn is_confirmed(&self) -> bool {
        self.age().is_some_and(|age| age < AUTH_STATE_AGE_MAX)
    }

    fn has_tenants(&self) -> bool {
        self.feature_level() >= FEATURE_LEVEL_TENANTS
    }

    fn is_restoring(&self) -> bool {
        self.view.read().as_ref().is_some_and(|(view, _)| view.is_restoring)
    }

    fn members(&self) -> Vec<Member> {
        self.view().map_or_default(|view| view.members.clone())
    }

    fn own(&self, store: StoreId) -> (u64, Vec<String>) {
        (store_node(store.0).0, vec![self.question.lock().peer_url.clone()])
    }

    fn newer_table(&self, known: &StoreTable) -> anyhow::Result<Option<StoreTable>> {
        Ok(self.view().filter(|view| view.table != *known).map(|view| view.table.clone()))
    }

    fn record_start(&self, start: StoreStart) {
        self.report_created(start.number);
    }

    fn opened(&self) {
        (self.on_open)();
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::{Lane, StorePacket};
    use quorate_tasks::SteppedTasks;
    use quorate_vfs::MemoryVfs;

    use super::*;

    #[derive(Debug)]
    struct NoPeers;

    impl StorePeers for NoPeers {
        fn send_packet(&self, _: NodeId, _: Lane, _: StorePacket) -> bool {
            false
        }

        fn meet_stores(&self, _: &BTreeMap<NodeId, String>) {}

        fn meet_members(&self, _: &BTreeMap<NodeId, String>) {}
    }

    #[test]
    fn store_confirms_only_with_a_view_that_has_the_change() {
        let ports = Ports {
            runtime: SteppedTasks::default().runtime(Arc::default(), 0, 1),
            data_vfs: Arc::new(MemoryVfs::new()),
            volumes: Arc::new(MemoryVfs::new()),
            dialers: <_>::default(),
            stores: Arc::new(NoPeers),
            on_failure: Arc::new(drop),
        };
        let follower = Follower::new(ports, Vec::new(), None, StoreQuestion::default(), || ());
        let awaited = AccessVersion { revision: 5, is_enabled: true };
        assert!(!follower.confirm(awaited));
        for (auth_revision, is_auth_off, confirms) in [
            (4, false, false),
            (5, true, false),
            (5, false, true),
            (6, true, true),
            // A member of an earlier release sends no revision.
            (0, true, false),
            (0, false, true),
        ] {
            let view = ClusterView { is_auth_off, auth_revision, ..ClusterView::default() };
            *follower.view.write() = Some((Arc::new(view), Moment::default()));
            assert_eq!(follower.confirm(awaited), confirms, "{auth_revision}, off: {is_auth_off}");
        }
    }
}
