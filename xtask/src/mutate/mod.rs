//! `cargo xtask mutate`: plants small faults in product code, one at a time, and runs the tests of
//! the crate. A fault that no test notices is a survivor: a line that no test checks, or one that
//! does not matter.
//!
//! Everything happens in a copy of the repository (`target/mutate`), which shares only the built
//! dependencies with it. The seed determines the faults. A fault that does not compile does not
//! count; another one is drawn.
//!
//! Source of the idea: "Hints on test data selection: help for the practicing programmer", IEEE
//! Computer, 1978.

mod faults;
mod tree;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use quorate_random::mix;

use self::{
    faults::{Fault, in_source},
    tree::{Tree, Verdict},
};
use crate::source;

/// The default paths for faults: the code that must not lose data.
const PATHS: [&str; 5] = [
    "crates/quorate-raft/",
    "crates/runtime/node/",
    "crates/etcd/etcd-kv/",
    "crates/disk/storage/src/wal",
    "crates/runtime/net/",
];
/// The default number of faults.
const SAMPLE: usize = 20;
/// The most faults that may be drawn, including those that do not compile, for each one that is
/// planted.
const DRAWS_PER_FAULT: usize = 10;

/// The command's options.
#[derive(Debug)]
struct Order {
    sample: usize,
    seed: u64,
    paths: Vec<String>,
    /// With a deadline, only the crate of the first fault is built and tried.
    deadline: Option<Instant>,
}

/// The task: `--sample N --seed S --seconds N --path PREFIX` (more than once). Survivors are
/// reported, and are not an error.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let order = order(arguments)?;
    let mut faults = Vec::new();
    for source in source::all()? {
        if order.paths.iter().any(|path| source.path.starts_with(path)) {
            faults.extend(in_source(&source));
        }
    }
    println!("{} faults in {}", faults.len(), order.paths.join(", "));
    let mut faults = shuffled(faults, order.seed);
    if let Some(first) = faults.first().filter(|_| order.deadline.is_some()).cloned() {
        faults.retain(|fault| fault.package == first.package);
    }
    let verdicts = plant_all(&mut Tree::copy(order.deadline)?, faults, order.sample)?;
    report(&verdicts);
    Ok(())
}

fn order(arguments: &[String]) -> Result<Order> {
    let mut order = Order { sample: SAMPLE, seed: 0, paths: Vec::new(), deadline: None };
    for pair in arguments.chunks(2) {
        let [name, value] = pair else { bail!("{pair:?}: expected a name and a value") };
        match name.as_str() {
            "--sample" => order.sample = value.parse().context("--sample")?,
            "--seed" => order.seed = value.parse().context("--seed")?,
            "--path" => order.paths.push(value.clone()),
            "--seconds" => {
                let seconds = Duration::from_secs(value.parse().context("--seconds")?);
                order.deadline = Instant::now().checked_add(seconds);
            }
            _ => bail!("{name} is unknown: --sample N --seed S --path PREFIX --seconds N"),
        }
    }
    if order.paths.is_empty() {
        order.paths = PATHS.map(str::to_owned).to_vec();
    }
    Ok(order)
}

fn plant_all(tree: &mut Tree, faults: Vec<Fault>, sample: usize) -> Result<Vec<(Fault, Verdict)>> {
    let mut verdicts = Vec::new();
    for fault in faults.into_iter().take(sample.saturating_mul(DRAWS_PER_FAULT)) {
        if verdicts.len() == sample {
            break;
        }
        let verdict = tree.plant(&fault)?;
        println!("{verdict:?}: {fault}");
        if verdict == Verdict::OutOfTime {
            break;
        }
        if verdict != Verdict::NoFault {
            verdicts.push((fault, verdict));
        }
    }
    Ok(verdicts)
}

fn report(verdicts: &[(Fault, Verdict)]) {
    let mut counts: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for (fault, verdict) in verdicts {
        let count = counts.entry(&fault.package).or_default();
        count.0 += 1;
        count.1 += usize::from(*verdict == Verdict::Unnoticed);
    }
    println!("\n| Crate | Planted | Survivors |\n|---|---|---|");
    for (package, (planted, unnoticed)) in counts {
        println!("| {package} | {planted} | {unnoticed} |");
    }
    for (fault, _) in verdicts.iter().filter(|(_, verdict)| *verdict == Verdict::Unnoticed) {
        println!("survivor: {fault}");
    }
}

/// Shuffles the faults in an order that the seed determines.
fn shuffled(mut faults: Vec<Fault>, seed: u64) -> Vec<Fault> {
    faults.sort_by_cached_key(|fault| mix(seed ^ mix(fault.fingerprint())));
    faults
}
