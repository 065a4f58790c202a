//! `store list`, `load`, `drain`, `undrain`, `evict`, `unevict` and `recover`.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Subcommand;
use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_ctl::{
    client::{
        pd_http::{PdError, PdHttp},
        session::Session,
    },
    print::PdListing,
};
use serde::Deserialize;
use serde_json::Value;

use super::{evict, load, recover};

const HEAD: &[&str] = &["ID", "ADDRESS", "STATE", "REGIONS", "LEADERS"];
const NAMED_HEAD: &[&str] = &["ID", "ADDRESS", "STATE", "REGIONS", "LEADERS", "NAME"];
const DRAIN_HEAD: &[&str] = &["ID", "STATE", "REPLICAS", "LEADERS"];
/// The interval between polls of a drain.
const DRAIN_POLL: Duration = Duration::from_millis(250);
/// The time for which a drain may be blocked or unreachable before the command gives up.
const DRAIN_PATIENCE: Duration = Duration::from_mins(1);

/// `store`
#[derive(Debug, Subcommand)]
pub(crate) enum StoreVerb {
    /// List the stores, as the endpoint's member sees them
    List {
        /// Add each store's name
        #[arg(long)]
        names: bool,
    },
    /// Show each store's load per second and its disk usage
    Load,
    /// Move a store's replicas to other stores, and wait until it is empty and permanently retired
    Drain {
        /// The store's id, name or client address
        store: String,
        /// Return once the drain has begun
        #[arg(long)]
        no_wait: bool,
    },
    /// Cancel a drain, unless the store is already retired
    Undrain {
        /// The store's id, name or client address
        store: String,
    },
    /// Move a store's leaders to other stores, for example before a restart, and keep leaders off
    /// it
    Evict {
        /// The store's id, name or client address
        store: String,
        /// Return once the eviction has begun
        #[arg(long)]
        no_wait: bool,
    },
    /// Let an evicted store lead again
    Unevict {
        /// The store's id, name or client address
        store: String,
    },
    /// Recover regions that have permanently lost their majority; without --yes, only show the plan
    Recover(recover::RecoverArgs),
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
    name: String,
    address: String,
    state_name: String,
}

#[derive(Deserialize)]
struct Counts {
    region_count: u64,
    leader_count: u64,
    #[serde(default)]
    is_evicted: bool,
}

#[derive(Deserialize)]
struct Drain {
    id: u64,
    state: String,
    replicas: u64,
    leaders: u64,
    obstacle: Option<String>,
}

/// Runs a verb of `store`.
pub(crate) async fn run(session: &Session, verb: StoreVerb) -> Result<(), CliError> {
    let pd = PdHttp::connect(session).await?;
    let (store, verb, waits) = match verb {
        StoreVerb::List { names } => {
            let (stores, json) = list(&pd).await.inspect_err(|error| {
                if let Some(cause) = error.downcast_ref().and_then(cause_of) {
                    session.show_cause(cause);
                }
            })?;
            let row = |Entry { store, status }| {
                let Meta { id, name, address, state_name } = store;
                let [id, regions, leaders] =
                    [id, status.region_count, status.leader_count].map(|it| it.to_string());
                let leaders =
                    if status.is_evicted { format!("{leaders} (evicted)") } else { leaders };
                let cells = [id, address, state_name, regions, leaders];
                cells.into_iter().chain(names.then_some(name)).collect()
            };
            let rows = stores.into_iter().map(row).collect();
            let head = if names { NAMED_HEAD } else { HEAD };
            return session.show(&PdListing { head, rows, json });
        }
        StoreVerb::Load => return load::stores(session, &pd).await,
        StoreVerb::Recover(args) => {
            // A member whose store is missing lists no stores, but takes their ids.
            let has_names = args.stores.iter().any(|store| store.parse::<u64>().is_err());
            let listed = if has_names { list(&pd).await?.0 } else { Vec::new() };
            let stores: Vec<Meta> = listed.into_iter().map(|it| it.store).collect();
            let lost = args.stores.iter().map(|store| resolve(&stores, store));
            let lost = lost.collect::<anyhow::Result<Vec<_>>>()?;
            return recover::run(session, pd, &args, &lost).await;
        }
        StoreVerb::Drain { store, no_wait } => (store, "drain", !no_wait),
        StoreVerb::Undrain { store } => (store, "undrain", false),
        StoreVerb::Evict { store, no_wait } => (store, "evict", !no_wait),
        StoreVerb::Unevict { store } => (store, "unevict", false),
    };
    let stores: Vec<Meta> = list(&pd).await?.0.into_iter().map(|entry| entry.store).collect();
    let id = resolve(&stores, &store)?;
    let mut json = pd.post(&format!("quorate/stores/{id}/{verb}"), &Value::Null).await?;
    if matches!(verb, "evict" | "unevict") {
        return evict::show(session, &pd, json, waits).await;
    }
    if waits {
        let progress = ProgressReporter::begin("drain", ProgressUnit::Items("replicas"), None);
        let others = stores.into_iter().filter(|store| store.id != id).map(|store| store.address);
        let outcome = await_retirement(session, pd, others.collect(), json, &progress).await;
        json = progress.end(outcome)?;
    }
    let Drain { id, state, replicas, leaders, obstacle } = drain_of(&json)?;
    let state = obstacle.map_or_else(|| state.clone(), |why| format!("{state} ({why})"));
    let rows = vec![vec![id.to_string(), state, replicas.to_string(), leaders.to_string()]];
    session.show(&PdListing { head: DRAIN_HEAD, rows, json })
}

async fn list(pd: &PdHttp) -> anyhow::Result<(Vec<Entry>, Value)> {
    let json: Value = pd.get("stores").await?;
    Ok((Stores::deserialize(&json).context("read PD's list of stores")?.stores, json))
}

/// The name of a refusal that waiting does not end.
fn cause_of(error: &PdError) -> Option<&'static str> {
    match error {
        PdError::NotServed => Some("no-store"),
        // Only the gate in front of a store responds with this.
        PdError::Rejected { status: 403, .. } => Some("store-denies-client"),
        PdError::Rejected { status: 421, .. } => Some("host-not-listed"),
        PdError::Rejected { .. } => None,
    }
}

/// The ids of the stores with these names or addresses. A number is always an id.
pub(crate) async fn ids_of(pd: &PdHttp, names: &[String]) -> anyhow::Result<Vec<u64>> {
    let stores: Vec<Meta> = list(pd).await?.0.into_iter().map(|entry| entry.store).collect();
    names.iter().map(|name| name.parse().or_else(|_| resolve(&stores, name))).collect()
}

fn drain_of(json: &Value) -> anyhow::Result<Drain> {
    Drain::deserialize(json).context("read the state of the drain")
}

/// Resolves `text` to one store. A retired store's name and address refer to its successor, if any.
fn resolve(stores: &[Meta], text: &str) -> anyhow::Result<u64> {
    let address = text.split_once("://").map_or(text, |(_, rest)| rest).trim_end_matches('/');
    let number = text.parse::<u64>().ok();
    let is_meant = |it: &&Meta| Some(it.id) == number || it.name == text || it.address == address;
    let mut found: Vec<&Meta> = stores.iter().filter(is_meant).collect();
    if number.is_none() && found.iter().any(|store| store.state_name != "Tombstone") {
        found.retain(|store| store.state_name != "Tombstone");
    }
    match (found.as_slice(), number) {
        ([store], _) => Ok(store.id),
        // A retired store is no longer listed once it has left.
        ([], Some(id)) => Ok(id),
        ([], None) => {
            bail!("no store has the name or address {text:?}: see `quorate ctl store list`")
        }
        (several, _) => {
            let each = several.iter().map(|store| format!("{} at {}", store.id, store.address));
            bail!("{text:?} could mean store {}", each.collect::<Vec<_>>().join(", or "))
        }
    }
}

/// Waits for a drain to finish. The polled store may be the one that retires, so after a failure
/// the `others` are tried in turn too.
async fn await_retirement(
    session: &Session,
    mut pd: PdHttp,
    others: Vec<String>,
    mut json: Value,
    progress: &ProgressReporter,
) -> anyhow::Result<Value> {
    let mut total = 0;
    let mut unhindered_at = Instant::now();
    let mut others = others.iter().cycle();
    let mut silence = None;
    loop {
        let Drain { id, state, replicas, obstacle, .. } = drain_of(&json)?;
        total = total.max(replicas);
        progress.set(total - replicas, total);
        match (state.as_str(), silence.take().or(obstacle)) {
            ("retired", _) => return Ok(json),
            ("draining", None) => unhindered_at = Instant::now(),
            ("draining", Some(_)) if unhindered_at.elapsed() < DRAIN_PATIENCE => {}
            ("draining", Some(why)) => bail!(
                "store {id} still has {replicas} replicas: {why}. The drain continues when it can; \
                 run this command again to wait for it"
            ),
            _ => bail!("the drain of store {id} was cancelled"),
        }
        tokio::time::sleep(DRAIN_POLL).await;
        match pd.get(&format!("quorate/stores/{id}/drain")).await {
            Ok(newer) => json = newer,
            Err(error) => {
                silence = Some(format!("{error:#}"));
                pd = PdHttp::connect_via(session, others.next()).await.unwrap_or(pd);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_refusals_have_a_cause() {
        let cause = |status| cause_of(&PdError::Rejected { status, text: String::new() });
        assert_eq!(cause_of(&PdError::NotServed), Some("no-store"));
        assert_eq!([403, 421].map(cause), ["store-denies-client", "host-not-listed"].map(Some));
        assert_eq!([404, 503].map(cause), [None; 2]);
    }

    #[test]
    fn store_is_found_by_id_name_or_address_unless_that_is_ambiguous() {
        let store = |(id, name, state_name): (u64, &str, &str)| Meta {
            id,
            name: name.into(),
            address: format!("host{id}:2379"),
            state_name: state_name.into(),
        };
        let stores = [(1, "a", "Tombstone"), (2, "a", "Up"), (3, "2", "Up")].map(store);
        for (text, id) in
            [("1", 1), ("a", 2), ("http://host3:2379/", 3), ("host1:2379", 1), ("9", 9)]
        {
            assert_eq!(resolve(&stores, text).unwrap(), id);
        }
        let error = |text| resolve(&stores, text).unwrap_err().to_string();
        assert_eq!(error("2"), "\"2\" could mean store 2 at host2:2379, or 3 at host3:2379");
        assert!(error("b").starts_with("no store has"));
    }
}
