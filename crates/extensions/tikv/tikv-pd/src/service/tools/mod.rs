//! The routes that pd-ctl, tiup and tidb-operator call, in terms of plans and replicated settings.
//! Their source is the authority for the shapes and the statuses.

pub(super) mod config;
pub(super) mod listings;
pub(super) mod schedulers;
pub(super) mod stores;
