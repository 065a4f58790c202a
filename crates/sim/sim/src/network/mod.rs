//! The extensions that simulated members have, and their outgoing calls in memory.

mod bucket;
mod source;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_advice_daemon::Advice;
use quorate_archive_target::Target;
use quorate_assembly::{BoxFuture, Extension, Member, Runtime, StoreAnswers};
use quorate_backups_daemon::{ArchiveDialer, Backups};
use quorate_etcd_api::Front;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_server::Handle;
use quorate_etcd_standby::SourceDialer;
use quorate_host::dial_address;
use quorate_rpc::{ClientInfo, Code};
use quorate_sites::{LinkReply, LinkRequest};
use quorate_sites_daemon::{ParentDialer, Sites, driver_of};
use quorate_sites_uplink::{CallError, ParentLink, SiteDriver, UplinkConfig};
use quorate_standby_daemon::Standby;
use quorate_tasks::TaskThread;
use quorate_tikv_daemon::{JoinedPeer, Regions, StoreDialer, StorePart, Tikv};

use self::bucket::FaultyBucket;
pub use self::bucket::{BucketFault, BucketFaults};

/// The extensions that need no thread or socket, in the program's order.
pub fn extensions() -> Vec<&'static dyn Extension> {
    vec![&Advice, &Backups, &Tikv, &Sites, &Standby]
}

/// The store of `member`, if it has one.
pub fn regions(member: &Member) -> Option<&Regions> {
    member.part().map(|part: &StorePart| &part.regions)
}

const REFUSED: &str = "the connection was refused or has broken";

/// Carries the calls between simulated processes, and keeps their archives. A call runs as a task of
/// the process that serves it, so it waits while that is paused, and breaks when that crashes.
#[derive(Debug, Default)]
pub struct MemoryNetwork(Arc<Mutex<Routes>>);

#[derive(Default)]
struct Routes {
    /// By the addresses of their client and peer URLs.
    members: BTreeMap<String, Arc<Served>>,
    stores: BTreeMap<String, JoinedPeer>,
    archives: BTreeMap<String, Arc<FaultyBucket>>,
}

/// The ports of a member.
struct Served {
    runtime: Runtime,
    thread: TaskThread,
    handle: Handle,
    front: Arc<Front>,
    sites: Arc<SiteDriver>,
    store_answers: StoreAnswers,
}

impl MemoryNetwork {
    /// The diallers of a process on this network.
    pub fn dialers(&self) -> http::Extensions {
        let dialer = Arc::new(MemoryDialer(Arc::downgrade(&self.0)));
        let mut dialers = http::Extensions::new();
        dialers.insert::<Arc<dyn ArchiveDialer>>(Arc::clone(&dialer) as _);
        dialers.insert::<Arc<dyn ParentDialer>>(Arc::clone(&dialer) as _);
        dialers.insert::<Arc<dyn SourceDialer>>(Arc::clone(&dialer) as _);
        dialers.insert::<Arc<dyn StoreDialer>>(dialer);
        dialers
    }

    /// The archive with this URL, without the faults that members meet.
    pub fn archive(&self, url: &str) -> Arc<dyn Target> {
        Arc::clone(&self.bucket(url).sound) as _
    }

    /// Makes the members' calls of that archive go wrong, or with `None` right again.
    pub fn set_archive_faults(&self, url: &str, faults: Option<BucketFaults>) {
        *self.bucket(url).faults.lock() = faults;
    }

    /// Lets the abandoned calls of all archives take effect.
    pub fn land_late_calls(&self) {
        self.0.lock().archives.values().for_each(|bucket| bucket.land_late_calls());
    }

    fn bucket(&self, url: &str) -> Arc<FaultyBucket> {
        Arc::clone(self.0.lock().archives.entry(url.to_owned()).or_default())
    }

    /// Opens the ports of `member` at its advertised URLs. A standby calls as the caller of `front`.
    pub fn attach(&self, member: &Member, front: &Arc<Front>) -> anyhow::Result<()> {
        let runtime = member.process.ports.runtime.clone();
        let served = Arc::new(Served {
            thread: runtime.thread("client")?,
            runtime,
            handle: member.handle.clone(),
            front: Arc::clone(front),
            sites: Arc::clone(driver_of(member).context("the member lacks sites")?),
            store_answers: member.store_answers.clone().context("the member lacks stores")?,
        });
        let urls = member.process.config.advertise_client_urls.iter();
        let addresses =
            urls.map(|url| dial_address(url).to_owned()).chain([member.handle.own_address()]);
        self.0.lock().members.extend(addresses.map(|address| (address, Arc::clone(&served))));
        Ok(())
    }

    /// Closes them. Until then, the network keeps the member in memory.
    pub fn detach(&self, member: &Member) {
        let host = member.handle.host();
        self.0.lock().members.retain(|_, served| !Arc::ptr_eq(served.handle.host(), host));
    }

    /// Opens the peer port of a joined store.
    pub fn attach_store(&self, store: &JoinedPeer) {
        self.0.lock().stores.insert(store.address.clone(), store.clone());
    }

    /// Closes it.
    pub fn detach_store(&self, store: &JoinedPeer) {
        self.0.lock().stores.remove(&store.address);
    }
}

impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.members.keys()).entries(self.stores.keys()).finish()
    }
}

/// Weak, since the network holds the processes that dial.
#[derive(Clone, Debug)]
struct MemoryDialer(Weak<Mutex<Routes>>);

impl MemoryDialer {
    fn member(&self, address: &str) -> Weak<Served> {
        let find = || self.0.upgrade()?.lock().members.get(address).map(Arc::downgrade);
        find().unwrap_or_default()
    }
}

/// Runs `call` in the member's process. `None`: the member is not attached, or has crashed.
fn serve<F>(
    member: &Weak<Served>,
    call: impl FnOnce(Arc<Served>) -> F,
) -> BoxFuture<'static, Option<F::Output>>
where
    F: Future<Output: Send> + Send + 'static,
{
    let job = member.upgrade().map(|member| member.thread.clone().spawn(call(member)));
    Box::pin(async { job?.await })
}

impl StoreDialer for MemoryDialer {
    fn ask_store(
        &self,
        address: &str,
        question: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'static, anyhow::Result<Vec<u8>>> {
        if let Some(store) = self.0.upgrade().and_then(|it| it.lock().stores.get(address).cloned())
        {
            return Box::pin(std::future::ready(Ok(store.answer(&question))));
        }
        let answer =
            serve(
                &self.member(address),
                |member| async move { (member.store_answers)(question).await },
            );
        Box::pin(async { answer.await.context(REFUSED) })
    }
}

impl ArchiveDialer for MemoryDialer {
    fn archive(&self, url: &str) -> anyhow::Result<Arc<dyn Target>> {
        Ok(MemoryNetwork(self.0.upgrade().context(REFUSED)?).bucket(url))
    }
}

impl ParentDialer for MemoryDialer {
    fn parent(&self, config: &UplinkConfig) -> Arc<dyn ParentLink> {
        Arc::new(MemoryLink { dialer: self.clone(), urls: config.urls.clone() })
    }
}

/// The link of a site whose certificate has its name.
#[derive(Debug)]
struct MemoryLink {
    dialer: MemoryDialer,
    urls: Vec<String>,
}

impl ParentLink for MemoryLink {
    fn call(
        &self,
        turn: usize,
        request: LinkRequest,
    ) -> BoxFuture<'static, Result<LinkReply, CallError>> {
        let url = self.urls.get(turn % self.urls.len().max(1));
        let parent = url.map_or_default(|url| self.dialer.member(dial_address(url)));
        let reply = serve(&parent, |parent| async move {
            let common_name = Some(request.site.as_str().into());
            parent.handle.ready().await?;
            parent
                .sites
                .answer_site(&ClientInfo { common_name, ..ClientInfo::default() }, request)
                .await
        });
        Box::pin(async {
            let reply = reply.await.ok_or_else(|| CallError::Unreachable(REFUSED.to_owned()))?;
            reply.map_err(|status| {
                let text = status.message().to_owned();
                if status.code() == Code::PermissionDenied {
                    CallError::Denied(text)
                } else {
                    CallError::Unreachable(text)
                }
            })
        })
    }
}
