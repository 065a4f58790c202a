//! A member's configuration.
//!
//! `settings` holds what flags and files set. `lower_limits` lets simulations reach limits that
//! have no flag. `bugs` and `breaks` inject bugs, only in builds with the feature `mutants`.

mod archive;
#[cfg(feature = "mutants")]
mod breaks;
mod bugs;
mod disk;
mod engine;
mod features;
mod lower_limits;
mod settings;

pub use archive::{ArchiveSettings, FEED_BUFFER_BYTES_DEFAULT};
#[cfg(feature = "mutants")]
pub use breaks::Breaks;
pub use bugs::Bug;
pub use disk::DiskSettings;
pub use engine::EngineSettings;
pub use lower_limits::LowerLimits;
pub use settings::{
    BackupSchedule, CorruptionChecks, QUOTA_BYTES_DEFAULT, ServerConfig, TikvSettings,
};
