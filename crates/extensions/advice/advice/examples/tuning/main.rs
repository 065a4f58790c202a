//! Tunes p99 for 30 minutes on three loads and three disks of a synthetic model, beside the default
//! and the best setting of a grid: `tuning [FIRST_SEED [RUNS]]`.
//!
//! A block is unsafe if its setting's exact p99 is more than 10 % above the default's, even if it
//! was cut short. A gap below 5 % counts as none.

#![allow(clippy::print_stdout, reason = "it prints its results")]
#![allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a model of small counts"
)]

mod model;

use quorate_advice::tune::{KnobSetting, TuningExperiment, TuningPlan, knobs};

use self::model::{Disk, Load, Model};

const DISKS: [Disk; 3] = [
    Disk { name: "NVMe", sync_seconds: 2e-4, bytes_per_second: 1e9, syncs_per_second: 1e6 },
    Disk {
        name: "500 IOPS",
        sync_seconds: 8e-4,
        bytes_per_second: 1.25e8,
        syncs_per_second: 500.0,
    },
    Disk { name: "hard disk", sync_seconds: 8e-3, bytes_per_second: 1e8, syncs_per_second: 1e6 },
];
const LOADS: [Load; 3] = [
    Load { name: "300/s, 256 B", writes_per_second: 300.0, bytes: 256.0 },
    Load { name: "3,000/s, 256 B", writes_per_second: 3_000.0, bytes: 256.0 },
    Load { name: "700/s, 16 KiB", writes_per_second: 700.0, bytes: 16_384.0 },
];
/// The duration of each setting's exact measurement: one cycle of the drift.
const EXACT_SECONDS: u32 = 60;

/// The exact p99 of settings, on a seed of its own.
struct Oracle(Disk, Load, Vec<(KnobSetting, f64)>);

impl Oracle {
    fn p99(&mut self, setting: KnobSetting) -> f64 {
        if let Some((_, p99)) = self.2.iter().find(|(known, _)| *known == setting) {
            return *p99;
        }
        let mut model = Model::new(self.0, self.1, EXACT_SECONDS.into(), u64::MAX);
        let mut latencies = Vec::new();
        (0..20).for_each(|_| model.run(setting, |_| {}));
        (0..EXACT_SECONDS).for_each(|_| model.run(setting, |latency| latencies.push(latency)));
        let place = latencies.len() * 99 / 100;
        let p99 = *latencies.select_nth_unstable_by(place, f64::total_cmp).1;
        self.2.push((setting, p99));
        p99
    }
}

/// Every combination of the knobs that can lower latency in the model.
fn grid() -> Vec<KnobSetting> {
    let mut grid = vec![KnobSetting::default()];
    for knob in [knobs::LOG_SYNC_INTERVAL, knobs::INFLIGHT_APPENDS, knobs::CHECKPOINT_INTERVAL] {
        let mut next = 0;
        while let Some(setting) = grid.get(next).copied() {
            grid.extend(setting.further(knob));
            next += 1;
        }
    }
    grid
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let number = |nth, default| std::env::args().nth(nth).map_or(Ok(default), |it| it.parse());
    let first: u64 = number(1, 1_000)?;
    let runs: u64 = number(2, 5)?;
    let plan = TuningPlan::new("p99", 1_800, 10)?;
    let mut all_blocks = 0;
    let mut all_unsafe = 0;
    let mut gaps = (0.0, 0.0);
    println!(
        "| disk | load | default p99 ms | best of grid | tuned | gap closed | runs with a gain | unsafe blocks |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for (disk, load) in DISKS.into_iter().flat_map(|disk| LOADS.map(|load| (disk, load))) {
        let mut oracle = Oracle(disk, load, Vec::new());
        let default = oracle.p99(KnobSetting::default());
        let best = grid().into_iter().map(|setting| oracle.p99(setting)).fold(default, f64::min);
        let mut tuned = 0.0;
        let mut gains = 0;
        let mut blocks = 0;
        let mut unsafe_blocks = 0;
        for seed in first..first + runs {
            let mut model = Model::new(disk, load, 600.0, seed);
            let mut run = TuningExperiment::new(plan, !seed);
            while !run.is_over() {
                let setting = run.setting();
                let before = run.blocks();
                run.second(&model.observe(setting));
                unsafe_blocks +=
                    u64::from(run.blocks() > before && oracle.p99(setting) > 1.1 * default);
            }
            let result = run.result().unwrap_or_default();
            tuned += oracle.p99(result) / runs as f64;
            gains += u64::from(result != KnobSetting::default());
            blocks += run.blocks();
        }
        let mut closed = "no gap".to_owned();
        if best < 0.95 * default {
            let share = 100.0 * (default - tuned) / (default - best);
            (closed, gaps) = (format!("{share:.0} %"), (gaps.0 + share, gaps.1 + 1.0));
        }
        let [default, best, tuned] = [default, best, tuned].map(|seconds| seconds * 1e3);
        println!(
            "| {} | {} | {default:.2} | {best:.2} | {tuned:.2} | {closed} | {gains} of {runs} | {unsafe_blocks} of {blocks} |",
            disk.name, load.name
        );
        (all_blocks, all_unsafe) = (all_blocks + blocks, all_unsafe + unsafe_blocks);
    }
    let share = 100.0 * all_unsafe as f64 / all_blocks as f64;
    println!(
        "\nsynthetic model; mean gap closed {:.0} %, unsafe blocks {share:.2} %",
        gaps.0 / gaps.1
    );
    Ok(())
}
