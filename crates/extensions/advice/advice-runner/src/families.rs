//! The families that a member runs.

use quorate_advice::tune::{ForecastFamily, TimingFamily, TuningFamily};
use quorate_advice::{
    Family, placement::PlacementFamily, prediction::FailurePrediction, recovery::RecoveryManager,
};
use quorate_etcd_server::ServerConfig;

use crate::{AdviceFlags, AdviserSettings};

/// In the order of their ticks: an earlier family's action goes first.
pub(crate) fn all(
    config: &ServerConfig,
    settings: &AdviserSettings,
    seed: u64,
) -> Vec<Box<dyn Family>> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let cores = f64::from(u32::try_from(cores).unwrap_or(u32::MAX));
    vec![
        Box::new(TimingFamily::new(cores)),
        Box::new(TuningFamily::default()),
        Box::new(ForecastFamily::new(cores)),
        Box::new(FailurePrediction::new(seed)),
        Box::new(RecoveryManager::new(settings.automatic.clone())),
        Box::new(PlacementFamily::new(
            settings.preference,
            config.extensions.of::<AdviceFlags>().leader_hold_time,
            config.read_leases,
        )),
    ]
}
