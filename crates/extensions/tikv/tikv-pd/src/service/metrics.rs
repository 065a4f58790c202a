//! Placement's part of `/metrics`. `docs/book/metrics.md` lists the families.

use quorate_rpc::metrics::MetricsPage;
use quorate_tikv_placement::{LoadRates, PlanState};

use super::balance::balance;
use crate::PdAgent;

impl PdAgent {
    /// Writes this store's load and disk, and its view of the cluster's balance.
    pub fn write_metrics(&self, page: &mut MetricsPage) {
        let core = &self.core;
        let me = core.config.store.id;
        let stores = core.stores();
        let loads = core.store_loads();
        let load = loads.get(&me).map_or(0, LoadRates::load);
        page.gauge("quorate_store_load", "Requests, plus bytes / 4096, in a second.", load);
        if let Some(own) = stores.iter().find(|store| store.info.id == me) {
            if let Some(bytes) = own.free_bytes {
                page.gauge(
                    "quorate_store_free_bytes",
                    "The room that is left for the store.",
                    bytes,
                );
            }
            page.gauge("quorate_store_disk_state", "0: ok, 1: low, 2: full.", own.disk as u8);
            let help = "0: serving, 1: draining, 2: retired.";
            page.gauge("quorate_store_draining", help, own.stage as u8);
        }
        let served = core.served();
        let counters = [
            ("reads", "Requests served that change nothing.", served.reads),
            ("writes", "Other requests served.", served.writes),
            ("read_bytes", "The size of the responses to reads.", served.read_bytes),
            ("written_bytes", "The size of the keys and values written.", served.written_bytes),
        ];
        for (name, help, value) in counters {
            page.counter(&format!("quorate_store_{name}_total"), help, value);
        }
        let help = "Requests with a field that this release does not know.";
        page.counter(
            "quorate_store_unknown_field_requests_total",
            help,
            core.unknown_fields.requests(),
        );
        let leads = u8::from(core.leader() == Some(me));
        page.gauge("quorate_placement_is_leader", "1 if this store leads placement.", leads);
        let help = "The busiest store's load as a multiple of the mean.";
        page.gauge("quorate_placement_load_imbalance", help, balance(&stores, &loads).1);
        let is_missed = |it: &&crate::agent::StoreView| it.down_for.is_some() && !it.is_tombstone();
        let down = stores.iter().filter(is_missed).count();
        page.gauge("quorate_placement_stores_down", "Stores that this one can't reach.", down);
        let mode = core.known_settings().mode as u8;
        page.gauge("quorate_placement_scheduler_mode", "0: auto, 1: ask, 2: paused.", mode);
        let counts = core.plan_counts();
        let mut by_state = |name, help, kind, states: &[PlanState]| {
            page.family(name, help, kind);
            for state in states {
                let count = counts.get(state).copied().unwrap_or(0);
                page.sample(name, &format!("state=\"{}\"", state.name()), count);
            }
        };
        let open = [PlanState::Proposed, PlanState::Running, PlanState::RollingBack];
        by_state("quorate_placement_plans", "Open plans, on placement's leader.", "gauge", &open);
        let ended =
            [PlanState::Done, PlanState::RolledBack, PlanState::Cancelled, PlanState::Failed];
        let help = "Plans that ended while this store led placement.";
        by_state("quorate_placement_plans_ended_total", help, "counter", &ended);
    }
}
