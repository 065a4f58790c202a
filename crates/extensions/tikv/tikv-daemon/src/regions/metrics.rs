//! The store's part of `/metrics`. `docs/book/metrics.md` lists the families.

use quorate_rpc::metrics::MetricsPage;
use quorate_tikv_store::StoreHandle;

/// Writes the families of `store`, which is `None` until it runs.
pub(super) fn write(page: &mut MetricsPage, store: Option<&StoreHandle>) {
    let id = store.map_or(0, |store| store.store().0);
    page.gauge("quorate_store_id", "The id of this member's store; 0 until it runs.", id);
    let Some(stats) = store.map(StoreHandle::stats) else { return };
    let gauges = [
        ("replicas", "Replicas of regions on this store.", stats.replicas),
        ("leaders", "Replicas that lead their region.", stats.leaders),
        ("damaged_replicas", "Replicas whose data is damaged.", stats.damaged_replicas),
        ("engine_bytes", "The size of the engine's files.", stats.engine_bytes),
        ("log_bytes", "The size of the entries in the regions' log.", stats.log_bytes),
        ("write_pressure", "How far compaction lags, from 0 to 1000.", stats.write_pressure.into()),
    ];
    for (name, help, value) in gauges {
        page.gauge(&format!("quorate_store_{name}"), help, value);
    }
    let counters = [
        ("commands_applied", "Commands applied to regions.", stats.commands_applied),
        ("splits", "Regions made by splits.", stats.splits),
        ("merges", "Merges that were committed.", stats.merges),
        ("merges_aborted", "Merges that were aborted.", stats.merges_aborted),
        ("snapshots_sent", "Snapshots that another store took.", stats.snapshots_sent),
        ("snapshots_installed", "Snapshots installed here.", stats.snapshots_installed),
        ("replicas_removed", "Replicas removed, other than by a merge.", stats.replicas_removed),
        (
            "checksums_compared",
            "Checksums compared with another replica.",
            stats.checksums_compared,
        ),
        ("checksums_differed", "Checksums that differed.", stats.checksums_differed),
        ("packets_refused", "Malformed packets of other stores.", stats.packets_refused),
    ];
    for (name, help, value) in counters {
        page.counter(&format!("quorate_store_{name}_total"), help, value);
    }
}
