//! What other extensions show in the console. Each adds its view to a member's layers; the console
//! keeps the permissions, the queues and the audit of their calls.

use std::{fmt::Debug, pin::Pin, sync::Arc};

use quorate_duties::HealthFinding;
use serde_json::Value;
use tonic::Status;

/// A view's answer to a call.
pub type ViewAnswer = Pin<Box<dyn Future<Output = Result<Value, Status>> + Send>>;

/// The Advice page, and the samples that are older than the console's hour.
pub trait AdviceView: Debug + Send + Sync {
    /// The adviser's reports, with the member's `findings`.
    fn status(&self, findings: Vec<HealthFinding>) -> Result<Value, String>;

    /// Prepends the older samples of the last `seconds` to the recent ones.
    fn prepend_history(&self, samples: &mut Value, seconds: u64);
}

/// The Sites page.
pub trait SitesView: Debug + Send + Sync {
    /// The sites and grants in the member's applied state.
    fn sites(&self) -> Result<Value, Status>;
}

/// Provides the member's store, which opens later than the console.
pub trait StoreSource: Debug + Send + Sync {
    /// The store, or why it does not run.
    fn store(&self) -> Result<Arc<dyn StoreView>, String>;
}

/// The pages about stores and regions. It checks no permission.
pub trait StoreView: Debug + Send + Sync {
    /// The stores and the counts of regions, without keys. It walks all regions, and blocks.
    fn census(&self) -> Value;

    /// The transactions that wait for a lock in the regions that this store leads.
    fn lock_waits(&self) -> Value;

    /// Answers a call.
    fn answer(&self, call: StoreCall) -> ViewAnswer;
}

/// A call of a [`StoreView`].
#[derive(Debug)]
pub enum StoreCall {
    /// The load of the stores, without keys.
    Stores,
    /// Placement's plans.
    Plans,
    /// The page of regions that this filter selects.
    Regions(Value),
    /// The locks in the regions from this region key on.
    Locks(String),
    /// A call of one of placement's routes.
    Placement {
        /// The path below `/pd/api/v1/`.
        route: String,
        /// With a body, the call is a change.
        body: Option<Value>,
    },
}

/// The views of one member.
#[derive(Debug)]
pub(crate) struct Views {
    /// `None` with `--advice off`.
    pub(crate) advice: Option<Arc<dyn AdviceView>>,
    pub(crate) sites: Option<Arc<dyn SitesView>>,
    /// `None` without `--tikv`.
    pub(crate) store: Option<Arc<dyn StoreSource>>,
}

impl Views {
    pub(crate) fn among(layers: &http::Extensions) -> Self {
        Self {
            advice: layers.get().cloned(),
            sites: layers.get().cloned(),
            store: layers.get().cloned(),
        }
    }
}
