//! Loads on a cluster that serves TiKV's API: raw or transactional, in API V1 or V2.
//!
//! Regions split, merge and change their leaders, and transactions collide. The clients retry then,
//! as TiKV's own do, and the time counts towards the operation's latency. Any other refusal, or a
//! broken connection, ends the run. Locks are waited out and not resolved: all locks under the
//! prefix belong to the clients of this run, which live as long as it does.

use std::{fmt, ops::Range, path::Path, sync::Arc, time::Duration};

use anyhow::{Result, anyhow, bail, ensure};
use bytes::Bytes;
use quorate_dial::Target;
use quorate_tikv_client::{
    ApiVersion, Dialer, Error, Keyspace, Mode, Operation, Pd, Policy, RegionCache, Router,
};
use quorate_tikv_proto::kvrpcpb::KvPair;

use crate::{
    client::{Dial, patiently},
    load::{Kind, Workload},
    processes::{Launch, Processes},
    report::{Figure, Figures},
    run::{self, Asks},
    writers::Writers,
};

/// The kinds of load that TiKV's API has requests for.
pub(crate) const KINDS: [Kind; 4] = [Kind::Put, Kind::Get, Kind::Mixed, Kind::Swap];

/// The protocol of a load's reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Raw,
    /// Optimistic transactions.
    TwoPhase,
    /// Optimistic transactions whose puts are committed by their prewrite.
    OnePhase,
}

/// A cluster that is already running, or one that is started for the run.
#[derive(Debug)]
pub(crate) struct Cluster {
    endpoints: Vec<String>,
    dialer: Arc<dyn Dialer>,
    keyspace: Keyspace,
    protocol: Protocol,
    is_filled: bool,
    processes: Option<Processes>,
}

impl Cluster {
    /// Starts members with `--tikv`, and waits until their stores serve.
    pub(crate) async fn start(
        program: &Path,
        launch: &Launch,
        protocol: Protocol,
        dial: &Arc<dyn Dial>,
        load: &Workload,
    ) -> Result<Self> {
        let mut processes = Processes::start(program, launch, load.members, false, &["--tikv"])?;
        processes.ready().await?;
        let addresses = processes.targets().filter_map(Target::tcp_address);
        let endpoints: Vec<_> = addresses.map(|at| format!("http://{at}")).collect();
        let cluster = retried(|| Self::join(&endpoints, protocol, dial, load)).await?;
        Ok(Self { processes: Some(processes), ..cluster })
    }

    /// Detects the cluster's API version, and refuses a cluster that the load would harm.
    pub(crate) async fn join(
        endpoints: &[String],
        protocol: Protocol,
        dial: &Arc<dyn Dial>,
        load: &Workload,
    ) -> Result<Self> {
        let mode = if protocol == Protocol::Raw { Mode::Raw } else { Mode::Txn };
        let dialer: Arc<dyn Dialer> = Arc::<dyn Dial>::clone(dial);
        let pd = Pd::connect(Arc::clone(&dialer), endpoints, Policy::FAIL_FAST).await?;
        let router = |keyspace| Router::new(Arc::new(RegionCache::new(&pd, keyspace)));
        let [v1, v2] = [ApiVersion::V1, ApiVersion::V2].map(|version| Keyspace { mode, version });
        let keyspace = if let Err(not_v2) = patiently(probe(&router(v2), load)).await {
            let probed = patiently(probe(&router(v1), load)).await;
            // Where raw keys bound the regions, this explains why the probe has failed.
            check_mode(&pd, v1).await.and(probed).map(|()| v1).map_err(|error| {
                if error.is::<OtherMode>() {
                    return error;
                }
                anyhow!("by version 1 of the API: {error:#}; by version 2: {not_v2:#}")
            })?
        } else {
            v2
        };
        ensure!(
            !patiently(has_keys(&router(keyspace), load.whole_prefix())).await?,
            "{} has keys: give another --prefix, or delete them with a client of TiKV if an earlier run has left them",
            load.prefix
        );
        let endpoints = endpoints.to_vec();
        Ok(Self { endpoints, dialer, keyspace, protocol, is_filled: false, processes: None })
    }

    pub(crate) async fn run(
        &mut self,
        writers: &Writers,
        load: &Workload,
        lasts: Duration,
    ) -> Result<Figures> {
        let regions = self.regions().await?;
        let router = || Arc::new(Router::new(Arc::clone(&regions)));
        if !std::mem::replace(&mut self.is_filled, true) {
            // Checked again, because another subject may be the same cluster and have filled it
            // meanwhile.
            let router = router();
            check_mode(router.pd(), self.keyspace).await?;
            for _ in 0..load.versions() {
                let write = |positions| put_all(Arc::clone(&router), load.clone(), positions);
                load.fill(writers, load.keys, write).await?;
            }
        }
        let routers: Vec<_> = (0..load.connections()).map(|_| router()).collect();
        for router in &routers {
            patiently(connect_to_leaders(router, load)).await?;
        }
        let askers = (0..load.clients).zip(routers.iter().cycle()).map(|(number, router)| Asker {
            router: Arc::clone(router),
            load: load.clone(),
            protocol: self.protocol,
            own: load.keys + number,
            asked: 0,
            swapped: None,
        });
        let retries = || routers.iter().map(|router| router.retries()).sum::<u64>();
        let before = retries();
        let work = run::ask(askers, writers, load, lasts);
        let mut figures = run::measure(self.processes.as_ref(), load, lasts, work).await?;
        figures.insert(Figure::Retries, (retries() - before) as f64);
        Ok(figures)
    }

    /// Deletes the load's keys. The loss of a store or of PD's leader may have ended the run, so
    /// this waits for their successors.
    pub(crate) async fn clean_up(self, load: &Workload) -> Result<()> {
        if self.processes.is_some() {
            return Ok(());
        }
        retried(|| self.clear(load)).await
    }

    async fn clear(&self, load: &Workload) -> Result<()> {
        let router = Router::new(self.regions().await?);
        let keys = load.key(0)..load.key(u32::MAX);
        Operation::begin(&router).await?.delete_range(within(&router, keys.clone())).await?;
        ensure!(!has_keys(&router, keys).await?, "keys were written after the clean-up");
        Ok(())
    }

    /// An empty region cache on a new connection to PD, whose leader may have changed.
    async fn regions(&self) -> Result<Arc<RegionCache>> {
        let pd = Pd::connect(Arc::clone(&self.dialer), &self.endpoints, Policy::FAIL_FAST).await?;
        Ok(Arc::new(RegionCache::new(&pd, self.keyspace)))
    }
}

/// Repeats `attempt` after any error, for as long as a request is repeated.
async fn retried<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    let mut backoff = Policy::FAIL_FAST.backoff();
    patiently(async {
        loop {
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(error) if !backoff.pause().await => return Err(error),
                Err(_) => {}
            }
        }
    })
    .await
}

/// Sends a get, which a store refuses if it has another API version.
async fn probe(router: &Router, load: &Workload) -> Result<()> {
    let key = router.keyspace().key(load.key(0));
    match Operation::begin(router).await?.get(&key).await {
        Ok(_) | Err(Error::Conflict) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Infers the mode of the first non-empty region from its column families, which only API V1 lets a
/// client read.
async fn mode_of_data(raw: &Router) -> Result<Option<Mode>> {
    let operation = Operation::begin(raw).await?;
    let mut rest = Bytes::new()..Bytes::new();
    loop {
        let mut next = Bytes::new();
        for (family, mode) in [("write", Mode::Txn), ("lock", Mode::Txn), ("", Mode::Raw)] {
            let (pairs, end) = operation.scan_region(&rest, 1, family).await?;
            if !pairs.is_empty() {
                return Ok(Some(mode));
            }
            next = end;
        }
        if next.is_empty() {
            return Ok(None);
        }
        rest.start = next;
    }
}

/// Refuses a cluster with data of the other mode. Under API V1 both modes share their regions, and
/// transactions, including TiDB's, cannot read a region that has split at a raw key.
async fn check_mode(pd: &Pd, wanted: Keyspace) -> Result<()> {
    if wanted.version == ApiVersion::V2 {
        return Ok(());
    }
    let regions = RegionCache::new(pd, Keyspace { mode: Mode::Raw, ..wanted });
    match patiently(mode_of_data(&Router::new(Arc::new(regions)))).await? {
        Some(found) if found != wanted.mode => bail!(OtherMode(found)),
        _ => Ok(()),
    }
}

/// The mode of a cluster's data, which differs from the load's.
#[derive(Debug)]
struct OtherMode(Mode);

impl fmt::Display for OtherMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (data, scheme) = match self.0 {
            Mode::Raw => ("raw keys", "tikv://"),
            Mode::Txn => ("keys of transactions", "tikv+txn://"),
        };
        write!(
            f,
            "this cluster holds {data}, and mixing raw and transactional keys under API V1 damages it: use {scheme}"
        )
    }
}

async fn has_keys(router: &Router, keys: Range<Bytes>) -> Result<bool> {
    match Operation::begin(router).await?.scan(within(router, keys), 1).await {
        Err(Error::Conflict) => Ok(true),
        count => Ok(count? > 0),
    }
}

/// Reads a key of each region, so that no measured request waits for a connection.
async fn connect_to_leaders(router: &Router, load: &Workload) -> Result<()> {
    let mut rest = within(router, load.key(0)..load.key(u32::MAX));
    let operation = Operation::begin(router).await?;
    while !rest.is_empty() {
        rest.start = operation.scan_region(&rest, 1, "").await?.1;
    }
    Ok(())
}

async fn put_all(router: Arc<Router>, load: Workload, positions: Range<u32>) -> Result<()> {
    let numbers = positions.map(|position| load.scattered(position, load.keys));
    let pairs: Vec<_> = numbers.map(|number| pair(&router, &load, number)).collect();
    Ok(Operation::begin(&router).await?.put(&pairs).await?)
}

fn pair(router: &Router, load: &Workload, number: u32) -> KvPair {
    let key = router.keyspace().key(load.key(number));
    KvPair { key, value: load.value(), ..KvPair::default() }
}

fn within(router: &Router, keys: Range<Bytes>) -> Range<Bytes> {
    router.keyspace().key(keys.start)..router.keyspace().key(keys.end)
}

/// One client, with one operation in flight at a time.
#[derive(Debug)]
struct Asker {
    router: Arc<Router>,
    load: Workload,
    protocol: Protocol,
    /// The number of a key that only this client writes.
    own: u32,
    asked: u32,
    /// The value that the last swap wrote to that key.
    swapped: Option<Bytes>,
}

impl Asks for Asker {
    async fn ask(&mut self) -> Result<()> {
        self.asked += 1;
        let Self { router, load, .. } = &*self;
        let turn = self.asked + self.own;
        let written = if load.kind == Kind::Swap {
            Some(pair(router, load, self.own))
        } else {
            load.is_put(turn).then(|| pair(router, load, load.random_key(turn)))
        };
        let first = load.random_key(turn);
        let mut backoff = Policy::FAIL_FAST.backoff();
        let mut operation = Operation::begin(router).await?;
        loop {
            let outcome = match &written {
                Some(pair) => self.write(&operation, pair).await,
                None => self.read(&operation, first).await,
            };
            match outcome {
                Err(error) if error.downcast_ref() == Some(&Error::Conflict) => {
                    router.pause(&mut backoff, Error::Conflict).await?;
                }
                outcome => break outcome?,
            }
            // A reader keeps its timestamp, so that later locks are not in its way.
            if written.is_some() {
                operation = Operation::begin(router).await?;
            }
        }
        self.swapped = written.filter(|_| load.kind == Kind::Swap).map(|pair| pair.value);
        Ok(())
    }
}

impl Asker {
    async fn write(&self, operation: &Operation<'_>, pair: &KvPair) -> Result<()> {
        if let Some(previous) = &self.swapped {
            let is_raw = self.protocol == Protocol::Raw;
            let had_it = if is_raw {
                operation.raw_swap(pair, previous).await?
            } else {
                operation.get(&pair.key).await? == previous
            };
            ensure!(had_it, "a key has another value than its only writer gave it");
            if is_raw {
                return Ok(());
            }
        }
        match self.protocol {
            Protocol::OnePhase => operation.put_in_one_phase(pair).await?,
            Protocol::Raw | Protocol::TwoPhase => operation.put(std::slice::from_ref(pair)).await?,
        }
        Ok(())
    }

    async fn read(&self, operation: &Operation<'_>, first: u32) -> Result<()> {
        let Self { router, load, .. } = self;
        if load.span_keys == 1 {
            let bytes = operation.get(&router.keyspace().key(load.key(first))).await?.len();
            ensure!(bytes == load.value_bytes as usize, "a value has {bytes} bytes");
        } else {
            let keys = load.key(first)..load.key(first + load.span_keys);
            let count = operation.scan(within(router, keys), load.span_keys).await?;
            ensure!(count == load.span_keys, "a range of {} keys has {count}", load.span_keys);
        }
        Ok(())
    }
}
