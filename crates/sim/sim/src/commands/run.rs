//! `quorate-sim run`: runs seeds on several threads, and charts and shrinks those that fail.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;

use quorate_sim::Rng;
use quorate_sim::chart::Window;
use quorate_sim::core::world::{Judge, Violation};
use quorate_sim::core::{Options, Outcome, tell};
use quorate_sim_kit::{Arguments, Hashes, Seeds};

use super::output::{out_file, write_chart, write_out};
use super::shrink::write_story;
use super::worlds::{WORLD_OPTIONS, World, options, world};

/// The command's options, besides those of the seeds and of the world.
const RUN_OPTIONS: [&str; 7] = ["seed", "hashes", "script", "chart", "from-ms", "to-ms", "out"];
/// The share of seeds that run twice to check determinism, in parts per million.
const TWICE_PPM: u32 = 50_000;
/// The most failing seeds that get a chart.
const CHARTS_MAX: usize = 8;
/// The most failing seeds that are shrunk.
const SCRIPTS_MAX: usize = 2;
/// A year, in seconds.
const YEAR_S: f64 = 365.25 * 24.0 * 3600.0;

/// The totals of all seeds.
#[derive(Default)]
struct Sum {
    seeds: u64,
    events: u64,
    simulated_ns: u128,
    hash: u128,
    commits: u64,
    elections: u64,
    grants: u64,
    installs: u64,
    crashes: u64,
    tally: BTreeMap<&'static str, u64>,
    failures: Vec<(u64, Violation)>,
    hashes: Hashes<u128>,
}

impl Sum {
    fn add(&mut self, outcome: Outcome) {
        self.seeds += 1;
        self.hashes.0.insert(outcome.seed, outcome.hash);
        self.events += outcome.events;
        self.simulated_ns += u128::from(outcome.simulated_ns);
        // Seeds finish in any order, so their hashes are summed. Each hash includes its seed.
        self.hash = self.hash.wrapping_add(outcome.hash);
        self.commits += outcome.counts.commits;
        self.elections += outcome.counts.elections;
        self.grants += outcome.counts.grants;
        self.installs += outcome.counts.installs;
        self.crashes += outcome.counts.crashes;
        for (name, count) in outcome.tally {
            *self.tally.entry(name).or_default() += count;
        }
        self.failures.extend(outcome.failure.map(|failure| (outcome.seed, failure)));
    }
}

/// The parsed command line.
struct Order {
    world: World,
    options: Options,
    seeds: Seeds,
}

fn order(arguments: &Arguments) -> Result<Order, String> {
    let mut seeds = Seeds::parse(arguments, 100, |file| std::fs::read_to_string(file))?;
    if let Some(seed) = arguments.number("seed")? {
        (seeds.first, seeds.count) = (seed, 1);
    }
    Ok(Order { world: world(arguments)?, options: options(arguments)?, seeds })
}

/// Runs the subcommand.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let known = [&Seeds::OPTIONS[..], &RUN_OPTIONS, &WORLD_OPTIONS].concat();
    let arguments = Arguments::parse(arguments, &known)?;
    if let Some(file) = arguments.text("script") {
        return run_script(file, &arguments);
    }
    let order = order(&arguments)?;
    let before = cpu_seconds();
    let sum = run_all(&order);
    let cpu_s = cpu_seconds() - before;
    if let Some(file) = arguments.text("hashes") {
        write_out(Path::new(file), sum.hashes.to_string())?;
    }
    draw(&arguments, &order, &sum)?;
    shrink(&arguments, &order, &sum)?;
    match order.world.name {
        "core" => println!("{}", quorate_sim_marks::report(&["quorate-raft"])),
        "full" | "lasting" => {
            println!("{}", quorate_sim_marks::report(&["disk", "runtime", "etcd"]));
        }
        _ => println!(
            "{}",
            quorate_sim_marks::report(&["disk", "etcd", "extensions/tikv", "extensions/sites"])
        ),
    }
    Ok(report(&sum, cpu_s))
}

/// Charts the failing seeds, and the first seed if `--chart` is given.
fn draw(arguments: &Arguments, order: &Order, sum: &Sum) -> Result<(), String> {
    let Order { world, options, .. } = order;
    let failing = sum.failures.iter().take(CHARTS_MAX);
    let mut wanted: Vec<(u64, PathBuf)> = failing
        .map(|(seed, _)| (*seed, out_file(arguments, world.name, options, *seed, "html")))
        .collect();
    if let (Some(file), Some(first)) = (arguments.text("chart"), order.seeds.all().next()) {
        wanted.push((first, PathBuf::from(file)));
    }
    let window = window(arguments)?;
    for (seed, file) in wanted {
        let (_, trace) = (world.chart_seed)(seed, options, window);
        write_chart(&file, &trace, window)?;
        println!("seed {seed} is drawn in {}", file.display());
        for (member, recording) in (world.recordings)(seed, options).iter().enumerate() {
            let file = file.with_extension(format!("m{member}.flight"));
            write_out(&file, recording)?;
        }
    }
    Ok(())
}

/// Shrinks the first failing seeds.
fn shrink(arguments: &Arguments, order: &Order, sum: &Sum) -> Result<(), String> {
    for (seed, _) in sum.failures.iter().take(SCRIPTS_MAX) {
        if let Ok((shrunk, file)) = write_story(arguments, order.world, *seed, &order.options, 0)? {
            println!("seed {seed} in {} events: {}", shrunk.events, file.display());
        }
    }
    Ok(())
}

/// Replays a script that `shrink` wrote.
fn run_script(file: &str, arguments: &Arguments) -> Result<ExitCode, String> {
    let text = std::fs::read_to_string(file).map_err(|why| format!("{file}: {why}"))?;
    let told = tell(&text).map_err(|why| format!("{file}: {why}"))?;
    told.lines.iter().for_each(|line| println!("{line}"));
    if let Some(chart) = arguments.text("chart") {
        write_chart(Path::new(chart), &told.trace, window(arguments)?)?;
    }
    let failures = u8::from(told.failure.is_some());
    if let Some(failure) = told.failure {
        println!("=> {failure}");
    }
    println!("events={} failures={failures}", told.lines.len());
    Ok(ExitCode::from(failures))
}

/// The time window of `--from-ms` and `--to-ms`.
fn window(arguments: &Arguments) -> Result<Option<Window>, String> {
    let from = arguments.number("from-ms")?;
    let to = arguments.number("to-ms")?;
    let ns = |ms: u64| ms.saturating_mul(1_000_000);
    let whole = from.is_none() && to.is_none();
    Ok((!whole).then(|| Window { from: ns(from.unwrap_or(0)), to: to.map_or(u64::MAX, ns) }))
}

fn run_all(order: &Order) -> Sum {
    let mut sum = Sum::default();
    order.seeds.run(
        |seed| run_checked(seed, order),
        |_, outcome| sum.add(outcome),
        |workers| thread::scope(|scope| workers.iter().for_each(|it| drop(scope.spawn(it)))),
    );
    sum.failures.sort_by_key(|(seed, _)| *seed);
    sum
}

/// Runs a seed. Some seeds run twice, and both runs must have the same hash.
fn run_checked(seed: u64, order: &Order) -> Outcome {
    let mut outcome = (order.world.run_seed)(seed, &order.options);
    if outcome.failure.is_none() && Rng::fork(seed, 3).chance(TWICE_PPM) {
        let again = (order.world.run_seed)(seed, &order.options);
        if again.hash != outcome.hash {
            let detail = format!("{:032x}, then {:032x}", outcome.hash, again.hash);
            outcome.failure = Some(Violation::new(Judge::Determinism, detail));
        }
    }
    outcome
}

#[allow(clippy::cast_precision_loss, reason = "figures for people")]
fn report(sum: &Sum, cpu_s: f64) -> ExitCode {
    for (seed, failure) in &sum.failures {
        println!("seed {seed}: {failure}");
    }
    let simulated_s = sum.simulated_ns as f64 / 1e9;
    let years = simulated_s / YEAR_S / (cpu_s.max(1e-3) / 3600.0);
    println!(
        "elections={} commits={} reads={} snapshots={} crashes={}",
        sum.elections, sum.commits, sum.grants, sum.installs, sum.crashes
    );
    if !sum.tally.is_empty() {
        let counts = sum.tally.iter().map(|(name, count)| format!("{name}={count}"));
        println!("lasting faults: {}", counts.collect::<Vec<_>>().join(" "));
    }
    println!(
        "seeds={} events={} simulated_s={simulated_s:.0} cpu_s={cpu_s:.1} sim_years_per_cpu_hour={years:.3} hash={:032x} failures={}",
        sum.seeds,
        sum.events,
        sum.hash,
        sum.failures.len()
    );
    ExitCode::from(u8::from(!sum.failures.is_empty()))
}

/// The CPU time of this process in seconds; 0 if `/proc` is not available.
pub(crate) fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Fields 14 and 15, after the name in parentheses, are user and system time in units of 10 ms.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: f64 = fields.skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum();
    ticks / 100.0
}
