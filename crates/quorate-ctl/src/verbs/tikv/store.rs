//! `store list`.

use anyhow::Context;
use clap::Subcommand;
use quorate_cli_common::CliError;
use serde::Deserialize;
use serde_json::Value;

use super::listing::PdListing;
use crate::client::{pd_http::PdHttp, session::Session};

const HEAD: &[&str] = &["ID", "ADDRESS", "STATE", "REGIONS", "LEADERS"];

/// `store`
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum StoreVerb {
    /// List the stores, as the member that is asked sees them
    List,
}

#[derive(Deserialize)]
struct Stores {
    stores: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    store: Meta,
    status: Counts,
}

#[derive(Deserialize)]
struct Meta {
    id: u64,
    address: String,
    state_name: String,
}

#[derive(Deserialize)]
struct Counts {
    region_count: u64,
    leader_count: u64,
}

/// Runs it.
pub(crate) async fn run(session: &Session, StoreVerb::List: StoreVerb) -> Result<(), CliError> {
    let json: Value = PdHttp::connect(session).await?.get("stores").await?;
    let Stores { stores } = Stores::deserialize(&json).context("read PD's list of stores")?;
    let row = |Entry { store, status }| {
        let (regions, leaders) = (status.region_count.to_string(), status.leader_count.to_string());
        vec![store.id.to_string(), store.address, store.state_name, regions, leaders]
    };
    session.show(&PdListing { head: HEAD, rows: stores.into_iter().map(row).collect(), json })
}
