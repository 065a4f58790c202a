//! Runs the simulator with honest members for a number of seeds, and fails if one is blamed.

use std::{error::Error, io::Write};

use quorate_accountable::sim::honest_run;

fn main() -> Result<(), Box<dyn Error>> {
    let runs: u64 = std::env::args().nth(1).ok_or("usage: blame RUNS")?.parse()?;
    let mut totals = [0; 5];
    for seed in 0..runs {
        let run = honest_run(seed);
        if !run.blamed.is_empty() || !run.recovered {
            return Err(format!("seed {seed}: {run:?}").into());
        }
        let counts = [run.crashes, run.truncations, run.snapshots, run.restores, run.statements];
        for (total, count) in totals.iter_mut().zip(counts) {
            *total += count;
        }
    }
    let [crashes, truncations, snapshots, restores, statements] = totals;
    writeln!(
        std::io::stdout(),
        "{runs} runs, no member blamed: {crashes} crashes, {truncations} truncations, \
         {snapshots} snapshots, {restores} restores, {statements} statements"
    )?;
    Ok(())
}
