//! The verbs of `region`, and `list`, `show`, `split`, `merge`, `move` and `transfer-leader`
//! themselves.

use std::ffi::OsString;

use anyhow::Context;
use clap::Subcommand;
use quorate_cli_common::{CliError, go};
use quorate_ctl::{
    args::{bad_arguments, bytes},
    client::{pd_http::PdHttp, session::Session},
    print::{Done, PdListing},
};
use quorate_sorted::SharedSort;
use quorate_tikv_proto::hex;
use quorate_tikv_txn::memcomparable;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    listing::key_text,
    load,
    plan::{self, PlanArgs, SchedulerArgs},
    safe_point::{self, SafePointArgs},
    store::ids_of,
};

const HEAD: &[&str] = &["ID", "START", "END", "STORES", "LEADER", "SIZE"];

/// `region`. A change returns when it is done. A move or merge continues after `--command-timeout`.
#[derive(Debug, Subcommand)]
pub(crate) enum RegionVerb {
    /// List the regions in key order
    List,
    /// Show one region; region 1 holds the placement data
    Show { id: u64 },
    /// Split regions at these keys
    Split {
        #[arg(required = true)]
        keys: Vec<OsString>,
        /// The keys are raw keys of API V1
        #[arg(long)]
        raw: bool,
    },
    /// Merge a region into its neighbour, moving it to the neighbour's stores first
    Merge {
        source: u64,
        target: u64,
        /// Merge even if the region's keys then have fewer replicas, or fewer zones
        #[arg(long)]
        force: bool,
    },
    /// Move a region's replicas to exactly these stores, each by its id, name or client address
    Move {
        id: u64,
        #[arg(required = true)]
        stores: Vec<String>,
        /// Move even if the region then has fewer replicas, or fewer zones
        #[arg(long)]
        force: bool,
    },
    /// Transfer a region's leadership to a store, by its id, name or client address
    TransferLeader { id: u64, store: String },
    /// List the busiest regions with their load per second
    Load {
        /// Number of regions; 0 lists all that are not idle
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// List the open plans with their reasons and expected effects; approve or cancel them
    Plan(PlanArgs),
    /// Show or set the scheduler's mode and rate limits
    Scheduler(SchedulerArgs),
    /// Show the garbage collection safe point and the services that hold it, or release one
    SafePoint(SafePointArgs),
}

/// Runs a verb of `region`.
pub(crate) async fn run(session: &Session, verb: RegionVerb) -> Result<(), CliError> {
    let pd = PdHttp::connect(session).await?;
    let is_forced = matches!(
        verb,
        RegionVerb::Merge { force: true, .. } | RegionVerb::Move { force: true, .. }
    );
    let operator = match verb {
        RegionVerb::List => {
            let json: Value = pd.get("regions").await?;
            let Regions { regions } = Regions::deserialize(&json).context("read PD's regions")?;
            let rows = regions.iter().map(Region::row).collect();
            return session.show(&PdListing { head: HEAD, rows, json });
        }
        RegionVerb::Show { id } => {
            let json: Value = pd.get(&format!("region/id/{id}")).await?;
            let rows = vec![Region::deserialize(&json).context("read PD's region")?.row()];
            return session.show(&PdListing { head: HEAD, rows, json });
        }
        RegionVerb::Load { limit } => return load::regions(session, &pd, limit).await,
        RegionVerb::Plan(args) => return plan::plan(session, &pd, args).await,
        RegionVerb::Scheduler(args) => return plan::scheduler(session, &pd, args).await,
        RegionVerb::SafePoint(args) => return safe_point::run(session, &pd, args).await,
        RegionVerb::Split { keys, raw } => {
            if keys.iter().any(|key| key.is_empty()) {
                return Err(bad_arguments("a region cannot be split at the empty key"));
            }
            let form = if raw { plain_boundary } else { boundary };
            let keys: Vec<_> = keys.into_iter().map(|key| form(&bytes(key))).collect();
            json!({ "name": "split-region", "keys": keys })
        }
        RegionVerb::Merge { source, target, .. } => {
            json!({ "name": "merge-region", "source_region_id": source, "target_region_id": target })
        }
        RegionVerb::Move { id, stores, .. } => {
            let stores = ids_of(&pd, &stores).await?;
            json!({ "name": "transfer-region", "region_id": id, "to_store_ids": stores })
        }
        RegionVerb::TransferLeader { id, store } => {
            let store = ids_of(&pd, &[store]).await?.pop();
            json!({ "name": "transfer-leader", "region_id": id, "to_store_id": store })
        }
    };
    if is_forced {
        pd.post_forced("operators", &operator).await?;
    } else {
        pd.post("operators", &operator).await?;
    }
    session.show(&Done { text: "OK".to_owned(), header: None })
}

/// PD's list of regions.
#[derive(Debug, Deserialize)]
pub struct Regions {
    /// The regions.
    pub regions: Vec<Region>,
}

/// A region, as PD reports it.
#[derive(Debug, Deserialize)]
pub struct Region {
    /// Its id.
    pub id: u64,
    start_key: String,
    end_key: String,
    /// Its replicas.
    pub peers: Vec<Peer>,
    /// The replica that leads it.
    pub leader: Peer,
    /// PD's estimate of its size.
    pub approximate_bytes: u64,
}

/// A region's replica. The `leader` of a region that has none is an empty peer.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Peer {
    /// The store that holds it.
    pub store_id: Option<u64>,
    /// Whether it has no vote.
    pub is_learner: bool,
}

impl Peer {
    fn text(&self) -> String {
        let role = if self.is_learner { "(learner)" } else { "" };
        self.store_id.map_or_else(|| "none".to_owned(), |store| format!("{store}{role}"))
    }
}

impl Region {
    fn row(&self) -> Vec<String> {
        let mut peers: Vec<_> = self.peers.iter().collect();
        peers.shared_sort_by_key(|peer| peer.store_id);
        vec![
            self.id.to_string(),
            key_text(&self.start_key),
            key_text(&self.end_key),
            peers.into_iter().map(Peer::text).collect::<Vec<_>>().join(" "),
            self.leader.text(),
            go::size(self.approximate_bytes),
        ]
    }
}

/// A key as a boundary in PD's form: memcomparable, in hexadecimal.
pub fn boundary(key: &[u8]) -> String {
    hex::encode(&memcomparable::encode(key))
}

/// The same for a raw key of API V1, which is not encoded.
pub fn plain_boundary(key: &[u8]) -> String {
    hex::encode(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boundary_is_shown_as_its_key() {
        assert_eq!(boundary(b"m"), "6D00000000000000F8");
        assert_eq!(key_text(&boundary(b"longer than eight")), "\"longer than eight\"");
        assert_eq!(key_text("6D"), "raw \"m\"");
    }
}
