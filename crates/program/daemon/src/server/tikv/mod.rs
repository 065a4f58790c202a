//! A store of regions, and TiKV's and PD's APIs in front of it: `--tikv` and `--tikv-join`.
//!
//! | File | Job |
//! |---|---|
//! | `directory` | the store's directory, and which store it holds |
//! | `member` | on a member, the steps towards an open store that `quorate-tikv-lifecycle` decides |
//! | `need` | asks the running stores whether the regions need a store, and answers that |
//! | `forced` | the mark of a member that was forced into a new cluster without its store |
//! | `joined` | the process of a store that is not a member |
//! | `questions`, `admission` | the requests of such a store, and a member's replies |
//! | `cluster` | the state of etcd's group that both kinds of store need |
//! | `driver` | the thread that opens the files, and then runs the timers |
//! | `placement` | the store's labels and disk, for the scheduler |
//! | `links` | packets between stores, over the peer connections |
//! | `gate` | access control, and the errors while the store is not open |
//! | `duties` | the store as a subsystem: findings, safe removals, space, settings |
//! | `metrics` | the store's part of `/metrics` |

mod admission;
mod checked_file;
mod cluster;
mod directory;
mod driver;
mod duties;
mod forced;
mod gate;
pub(super) mod joined;
mod links;
mod member;
mod metrics;
mod need;
mod placement;
mod questions;

use std::sync::Arc;

use anyhow::ensure;
use quorate_etcd_api::TikvSide;
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_rpc::Service;

pub(super) use self::admission::StoreAdmission;
use self::{
    directory::StoreDirectory,
    driver::{Driver, Wakeups},
    gate::Gate,
    links::Links,
    member::{AppliedState, MemberStore},
};
use super::peers::sockets::{PeerSockets, StoreInbox};

/// Rejects settings that would abandon the regions in the member's directory.
///
/// # Errors
/// The directory has a store, and `--tikv` is off.
pub(super) fn check_directory(config: &ServerConfig) -> anyhow::Result<()> {
    let directory = StoreDirectory::of(&config.data_dir);
    if !directory.is_used()? {
        return forced::note_start_without_store(config);
    }
    let path = directory.path().display();
    ensure!(
        config.tikv.is_enabled,
        "{path} holds a store of regions, which would lack their replicas here: start this member \
         with --tikv"
    );
    Ok(())
}

/// The store's side of a member.
#[derive(Clone, Debug)]
pub(super) struct Tikv(Arc<Driver>, Handle);

impl Tikv {
    /// `None` for a member that has no store.
    pub(super) fn new(
        config: &ServerConfig,
        handle: &Handle,
        sockets: &Arc<PeerSockets>,
    ) -> Option<Self> {
        if !config.tikv.is_enabled {
            return None;
        }
        if handle.membership().me.is_witness() {
            tracing::warn!("--tikv has no effect: a witness keeps no data");
            return None;
        }
        let cluster = Arc::new(AppliedState::new(handle.clone(), Arc::clone(sockets)));
        let driver = Driver {
            config: config.clone(),
            vfs: Arc::clone(&handle.host().vfs),
            cluster: Arc::clone(&cluster) as _,
            directory: StoreDirectory::of(&config.data_dir),
            links: Arc::new(Links::new(Arc::clone(sockets))),
            gate: Arc::new(Gate::new(cluster, config)),
            wakeups: Wakeups::new(),
        };
        Some(Self(Arc::new(driver), handle.clone()))
    }

    /// Registers the store as a subsystem.
    pub(super) fn register(&self, registry: &quorate_duties::SubsystemRegistry) {
        duties::register(registry, &self.0);
    }

    /// The receiver of the peer transport's store events.
    pub(super) fn inbox(&self) -> Arc<dyn StoreInbox> {
        Arc::clone(&self.0.links) as _
    }

    /// The store's interface to etcd's API.
    pub(super) fn side(&self) -> Arc<dyn TikvSide> {
        Arc::clone(&self.0.gate) as _
    }

    /// Lets the console show the store.
    pub(super) fn show_in(&self, console: &quorate_console::Console) {
        console.attach_store(Arc::clone(&self.0.gate) as _);
    }

    /// Lets the adviser count the store's requests as load.
    pub(super) fn report_to(&self, adviser: &quorate_advice_runner::MemberAdviser) {
        let gate = Arc::downgrade(&self.0.gate);
        let total = move || Some(gate.upgrade()?.agent()?.requests_served());
        adviser.count_region_requests(move || total().unwrap_or(0));
    }

    /// PD's and TiKV's services, behind the gate.
    pub(super) fn services(&self) -> Vec<Arc<dyn Service>> {
        self.0.gate.services()
    }

    /// Opens the store when the cluster allows it, and runs its timers until [`Tikv::stop`].
    ///
    /// # Errors
    /// The directory is another cluster's or member's, or the open store has failed.
    pub(super) fn drive(&self, directories: &super::Directories) -> anyhow::Result<()> {
        let store = MemberStore { driver: &self.0, handle: &self.1, directories };
        // Flattened to text, so that damage in the store is not mistaken for damage in the member's
        // files.
        store.run().map_err(|error| anyhow::anyhow!("the store of regions: {error:#}"))
    }

    /// Makes [`Tikv::drive`] close the store and return.
    pub(super) fn stop(&self) {
        self.0.wakeups.stop();
    }
}
