//! The reasons why a member's store stays closed, and their remedies.

use quorate_duties::{HealthFinding, Severity};
use quorate_etcd_kv::FEATURE_LEVEL_RECOVERY;

use crate::{USE_ANYWAY_FILE, codes::STORE_MISSING};

const RECOVER: &str = "If the files are lost for good, the member creates a new store on its own \
                       once the regions can do without this one: start the other stores, or run \
                       `quorate ctl store recover`.";

/// The reason why a member serves only etcd's API, and leaves its store's files as they are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreObstacle {
    /// The directory lacks the member's store, which can't be retired.
    #[error("store {store} is missing, and is not given up: {why}")]
    Missing {
        /// Its id.
        store: u32,
        /// The reason against its retirement.
        why: String,
    },
    /// The directory lacks the cluster's only store.
    #[error("store {0} is missing, and no other store has its regions")]
    OnlyStoreMissing(u32),
    /// The directory is an old copy of a store that can't be retired.
    #[error("the files of store {store} are an old copy, and the store is not given up: {why}")]
    OldCopy {
        /// Its id.
        store: u32,
        /// The reason against its retirement.
        why: String,
    },
    /// The directory has a retired store, which recovery may have written off.
    #[error("store {store} is retired, and it is not known whether it may return: {why}")]
    ReturnUnconfirmed {
        /// Its id.
        store: u32,
        /// The missing information.
        why: String,
    },
    /// The directory has a retired store that regions may need, and the level allows no return.
    #[error("store {0} is retired, and regions may need it")]
    ReturnNeedsLevel(u32),
    /// Files have appeared in the empty directory, and may still be arriving.
    #[error("the store's files were put in place while the member ran")]
    PutBack,
    /// The files can't be read or renamed, for this reason.
    #[error("the store can't be opened: {0}")]
    Unopened(String),
}

impl StoreObstacle {
    /// The operator's remedy. `path` is the store's directory.
    pub fn remedy(&self, path: &str) -> String {
        let anyway = format!("create the file {path}/{USE_ANYWAY_FILE}");
        match self {
            Self::Missing { .. } => {
                format!("Mount or put back {path}, and restart the member. {RECOVER}")
            }
            Self::OnlyStoreMissing(_) => format!(
                "Mount or put back {path}, and restart the member. If the files are lost for \
                 good, begin with empty regions by `quorate ctl store recover`, restore a backup \
                 with `quorate backup restore`, or start without --tikv."
            ),
            Self::OldCopy { .. } => format!(
                "Put the newest files in {path}, and restart the member. {RECOVER} If no newer \
                 copy is left on any store, {anyway}; later writes are lost."
            ),
            Self::ReturnUnconfirmed { .. } => format!(
                "Start the other stores. If none can run, and `quorate ctl store recover` has not \
                 written this one off, {anyway}. To begin an empty store, move {path} away."
            ),
            Self::ReturnNeedsLevel(_) => format!(
                "Run `quorate ctl upgrade finalize {FEATURE_LEVEL_RECOVERY}`, from which on a \
                 retired store can return. To begin an empty store, move {path} away."
            ),
            Self::PutBack => "Restart the member when the files are complete.".to_owned(),
            Self::Unopened(_) => format!(
                "Remove the cause, and restart the member. If the files are damaged, move {path} \
                 to a safe place first. {RECOVER}"
            ),
        }
    }

    /// The finding for the store in `path`.
    pub fn finding(&self, path: &str) -> HealthFinding {
        let what = format!("This member serves no regions: {self}.");
        STORE_MISSING.finding(Severity::Critical, what).with_remedy(self.remedy(path))
    }
}
