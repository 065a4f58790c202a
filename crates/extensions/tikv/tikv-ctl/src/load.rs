//! `store load` and `region load`.

use std::time::Duration;

use anyhow::Context;
use quorate_cli_common::{CliError, go};
use quorate_ctl::{
    client::{pd_http::PdHttp, session::Session},
    print::PdListing,
};
use serde::Deserialize;
use serde_json::Value;

use super::listing::key_text;

const STORE_HEAD: &[&str] =
    &["ID", "LOAD", "READS", "WRITES", "READ", "WRITTEN", "CPU", "USED", "FREE", "DISK"];
const REGION_HEAD: &[&str] =
    &["ID", "LOAD", "READS", "WRITES", "READ", "WRITTEN", "CPU", "LEADER", "START", "END"];

#[derive(Deserialize)]
struct Loads {
    stores: Vec<StoreRow>,
    regions: Vec<RegionRow>,
}

#[derive(Deserialize)]
struct Rates {
    id: u64,
    load: u64,
    reads: u64,
    writes: u64,
    read_bytes: u64,
    written_bytes: u64,
    cpu_micros: u64,
}

#[derive(Deserialize)]
struct StoreRow {
    #[serde(flatten)]
    rates: Rates,
    used_bytes: u64,
    free_bytes: Option<u64>,
    disk: String,
    down_seconds: Option<u64>,
}

#[derive(Deserialize)]
struct RegionRow {
    #[serde(flatten)]
    rates: Rates,
    leader: Option<u32>,
    start_key: String,
    end_key: String,
}

impl Rates {
    fn row(&self, rest: [String; 3]) -> Vec<String> {
        let counts = [self.id, self.load, self.reads, self.writes].map(|count| count.to_string());
        let sizes = [self.read_bytes, self.written_bytes].map(go::size);
        let cpu = go::duration(Duration::from_micros(self.cpu_micros));
        counts.into_iter().chain(sizes).chain([cpu]).chain(rest).collect()
    }
}

async fn fetch(pd: &PdHttp, limit: u32) -> anyhow::Result<(Loads, Value)> {
    let json: Value = pd.get(&format!("quorate/load?limit={limit}")).await?;
    Ok((Loads::deserialize(&json).context("read PD's load")?, json))
}

/// Shows each store's load and disk space.
pub(crate) async fn stores(session: &Session, pd: &PdHttp) -> Result<(), CliError> {
    let (loads, json) = fetch(pd, 1).await?;
    let row = |store: StoreRow| {
        let free = store.free_bytes.map_or_else(|| "unknown".to_owned(), go::size);
        // The figures of a store that is down are the last known ones.
        let age = store.down_seconds.map(|seconds| format!(" (down for {seconds}s)"));
        store.rates.row([go::size(store.used_bytes), free, store.disk + &age.unwrap_or_default()])
    };
    let rows = loads.stores.into_iter().map(row).collect();
    session.show(&PdListing { head: STORE_HEAD, rows, json })
}

/// Shows the busiest regions.
pub(crate) async fn regions(session: &Session, pd: &PdHttp, limit: u32) -> Result<(), CliError> {
    let (loads, json) = fetch(pd, limit).await?;
    let row = |region: &RegionRow| {
        let leader = region.leader.map_or_else(|| "none".to_owned(), |store| store.to_string());
        region.rates.row([leader, key_text(&region.start_key), key_text(&region.end_key)])
    };
    let rows = loads.regions.iter().map(row).collect();
    session.show(&PdListing { head: REGION_HEAD, rows, json })
}
