//! A member's configuration.
//!
//! `settings` holds what flags and files set. `lower_limits` lets simulations reach limits that
//! have no flag. `bugs` and `breaks` inject bugs, only in builds with the feature `mutants`.

#[cfg(feature = "mutants")]
mod breaks;
mod bugs;
mod cache_budget;
mod disk;
mod engine;
mod extensions;
mod features;
mod lower_limits;
mod memory;
mod settings;

#[cfg(feature = "mutants")]
pub use breaks::Breaks;
pub use bugs::Bug;
pub use cache_budget::CacheBudget;
pub use disk::DiskSettings;
pub use engine::EngineSettings;
pub use extensions::{ExtensionConfig, ExtensionConfigs};
pub use lower_limits::LowerLimits;
pub use settings::{
    CorruptionChecks, FEED_BUFFER_BYTES_DEFAULT, QUOTA_BYTES_DEFAULT, ServerConfig,
};
