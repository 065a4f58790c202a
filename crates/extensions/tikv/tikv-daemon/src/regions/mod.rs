//! A store of regions, and TiKV's and PD's APIs in front of it: `--tikv` and `--tikv-join`.
//!
//! | File | Job |
//! |---|---|
//! | `directory` | the store's directory, and which store it holds |
//! | `member` | on a member, the steps towards an open store that `quorate-tikv-lifecycle` decides |
//! | `need` | asks the running stores whether the regions need a store, and answers that |
//! | `forced` | the mark of a member whose operator has chosen to go on without its store |
//! | `total_loss` | `store recover` at a member whose store is missing |
//! | `joined` | the process of a store that is not a member |
//! | `questions`, `admission` | the requests of such a store, and a member's replies |
//! | `confirmation`, `view_leases` | the wait until such stores follow a change of access |
//! | `cluster` | the state of etcd's group that both kinds of store need |
//! | `driver` | the task that opens the files, and then runs the timers |
//! | `steps` | the count in a running store's directory, by which old copies are known |
//! | `runner` | the store's rounds and jobs, on threads or in a simulator's steps |
//! | `sizes` | the sizes of its files on a small disk |
//! | `placement` | the store's labels and disk, for the scheduler |
//! | `saved_settings` | the copy of the stores' settings that backups carry |
//! | `links` | packets between stores, over the peer connections |
//! | `access`, `users`, `member_certificates` | which clients are served, and their rights |
//! | `gate` | the errors while the store is not open |
//! | `gated` | the services behind the gate: each call's declared permission and audit |
//! | `local` | the same services without the gate, for the loader of a restore |
//! | `duties` | the store as a subsystem: findings, safe removals, space, settings |
//! | `metrics` | the store's part of `/metrics` |

mod access;
mod admission;
mod checked_file;
mod cluster;
mod confirmation;
mod directory;
mod driver;
mod duties;
mod forced;
mod gate;
mod gated;
pub(super) mod joined;
mod links;
mod local;
mod member;
mod member_certificates;
mod metrics;
mod need;
mod placement;
mod questions;
mod runner;
mod saved_settings;
mod sizes;
mod steps;
mod total_loss;
mod users;
mod view_leases;

use std::{path::Path, sync::Arc};

use anyhow::ensure;
use quorate_etcd_api::TikvSide;
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_rpc::Service;
use quorate_tasks::Task;
use quorate_tikv_client::LocalDialer;

pub(crate) use self::{admission::StoreAdmission, confirmation::Confirmations};
use self::{
    cluster::StoreCluster,
    directory::StoreDirectory,
    driver::{Driver, Wakeups},
    gate::Gate,
    member::{AppliedState, MemberStore},
};
pub use self::{gate::Backends, links::Links};
use quorate_assembly::{Directories, Process, Volumes};

/// Rejects settings that would abandon the regions in the member's directory.
///
/// # Errors
/// The directory has a store, and `--tikv` is off.
pub(crate) fn check_directory(
    volumes: &Arc<dyn Volumes>,
    config: &ServerConfig,
) -> anyhow::Result<()> {
    let directory = StoreDirectory::of(volumes, &config.data_dir);
    if !directory.is_used()? {
        return forced::note_start_without_store(&**volumes, config);
    }
    let path = directory.path().display();
    ensure!(
        crate::settings(config).is_enabled,
        "{path} holds a store of regions, which would lack their replicas here: start this member \
         with --tikv"
    );
    Ok(())
}

/// The store of a member or of a joined store, from before it opens.
#[derive(Clone, Debug)]
pub struct Regions(Arc<Driver>);

impl Regions {
    /// `None` for a member that has no store.
    pub(super) fn of_member(process: &Process, handle: &Handle) -> Option<Self> {
        let config = &process.config;
        if !crate::settings(config).is_enabled {
            return None;
        }
        if handle.membership().me.is_witness() {
            tracing::warn!("--tikv has no effect: a witness keeps no data");
            return None;
        }
        let cluster = AppliedState::new(handle.clone(), Arc::clone(&process.ports.stores));
        Some(Self::register(process, Arc::new(cluster), &config.data_dir))
    }

    /// Registers the store below `home` as a subsystem.
    fn register(process: &Process, cluster: Arc<dyn StoreCluster>, home: &Path) -> Self {
        let Process { config, metrics, ports, .. } = process;
        let driver = Arc::new(Driver {
            config: config.clone(),
            ports: ports.clone(),
            cluster: Arc::clone(&cluster),
            directory: StoreDirectory::of(&ports.volumes, home),
            links: Arc::new(Links::new(Arc::clone(&ports.stores))),
            gate: Arc::new(Gate::new(ports, cluster, config)),
            wakeups: Wakeups::new(&ports.runtime),
        });
        duties::register(&metrics.subsystems, &driver);
        Self(driver)
    }

    /// The running store, without access control.
    pub fn backends(&self) -> Option<&Backends> {
        self.0.gate.opened()
    }

    /// The receiver of the peer transport's store events.
    pub fn inbox(&self) -> Arc<Links> {
        Arc::clone(&self.0.links)
    }

    /// The store's interface to etcd's API.
    pub(super) fn side(&self) -> Arc<dyn TikvSide> {
        Arc::clone(&self.0.gate) as _
    }

    /// The same, or why the store does not run.
    pub fn open_store(&self) -> Result<&Backends, String> {
        self.0.gate.store()
    }

    /// Lets the adviser count the store's requests as load.
    pub(super) fn report_to(&self, adviser: &quorate_advice_runner::MemberAdviser) {
        let gate = Arc::downgrade(&self.0.gate);
        let total = move || Some(gate.upgrade()?.agent()?.requests_served());
        adviser.count_region_requests(move || total().unwrap_or(0));
    }

    /// PD's and TiKV's services, behind the gate.
    pub(super) fn services(&self) -> Vec<Arc<dyn Service>> {
        gated::services(&self.0.gate)
    }

    /// The way to the store from within its process.
    pub(super) fn local_dialer(&self) -> LocalDialer {
        LocalDialer(Arc::new(local::OwnStore(Arc::clone(&self.0.gate))))
    }

    /// Opens the store when the cluster allows it, and runs its timers until [`Self::stop`].
    ///
    /// # Errors
    /// The directory is another cluster's or member's, or the open store has failed.
    pub(super) async fn drive(
        self,
        handle: Handle,
        directories: Arc<Directories>,
    ) -> anyhow::Result<()> {
        let store = MemberStore { driver: &self.0, handle: &handle, directories: &directories };
        // Flattened to text, so that damage in the store is not mistaken for damage in the member's
        // files.
        store.run().await.map_err(|error| anyhow::anyhow!("the store of regions: {error:#}"))
    }

    /// Closes the store that `task` runs. Returns `false` if that has panicked.
    pub(super) async fn stop(&self, task: Task) -> bool {
        self.0.wakeups.stop();
        task.join().await
    }
}
