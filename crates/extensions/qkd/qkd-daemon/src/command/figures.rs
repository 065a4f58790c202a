//! `quorate qkd figures`: compares the simulation with theory.

use anyhow::Result;
use quorate_cli_common::output;
use quorate_qkd::SIMULATED;
use quorate_qkd::bb84::{Bb84Link, OpticalChannel, binary_entropy, error_rate_of_zero_key};

use super::RUN_BITS;

/// Enough sifted bits that the sampled error rate of a 10 % run stays below the abort limit of 11
/// %.
const EFFICIENCY_RUN_BITS: usize = 1 << 18;
/// The bisection steps in the search for the highest error rate that yields a key.
const SEARCH_STEPS: u8 = 8;

pub(super) fn print(bits: usize, runs: u16, seed: u64) -> Result<()> {
    output::line(format_args!("{SIMULATED} BB84, seed {seed}"))?;
    eavesdropped(runs, seed)?;
    efficiencies(seed)?;
    end_of_key(bits, seed)
}

fn link(misalignment: f64, bits: usize, seed: u64) -> Result<Bb84Link> {
    Ok(Bb84Link::new(OpticalChannel { misalignment, ..OpticalChannel::default() }, bits, seed)?)
}

fn eavesdropped(runs: u16, seed: u64) -> Result<()> {
    let channel = OpticalChannel { intercepted: 1.0, ..OpticalChannel::default() };
    let mut link = Bb84Link::new(channel, RUN_BITS, seed)?;
    let mut rates = 0.0;
    let mut aborted = 0;
    for _ in 0..runs {
        let run = link.reconcile();
        rates += run.sampled_error_rate;
        aborted += u16::from(run.outcome.is_err());
    }
    let percent = 100.0 * rates / f64::from(runs);
    Ok(output::line(format_args!(
        "eavesdropper on every photon: error rate {percent:.2} %, {aborted} of {runs} runs aborted"
    ))?)
}

fn efficiencies(seed: u64) -> Result<()> {
    output::line("error rate  efficiency  secret bits  endless key's rate")?;
    for percent in 1..=10_u8 {
        match link(f64::from(percent) / 100.0, EFFICIENCY_RUN_BITS, seed)?.reconcile().outcome {
            Ok(keys) => output::line(format_args!(
                "{:8.2} %  {:10.3}  {:11}  {:18.3}",
                100.0 * keys.error_rate,
                keys.efficiency,
                keys.secret_bits,
                1.0 - (1.0 + keys.efficiency) * binary_entropy(keys.error_rate),
            ))?,
            Err(abort) => output::line(format_args!("{percent:8} %  aborted: {abort}"))?,
        }
    }
    Ok(())
}

/// Searches for the highest error rate at which a run still leaves secret bits.
fn end_of_key(bits: usize, seed: u64) -> Result<()> {
    let mut low = 0.05_f64;
    let mut high = 0.11;
    let mut last = None;
    for _ in 0..SEARCH_STEPS {
        let middle = low.midpoint(high);
        match link(middle, bits, seed)?.reconcile().outcome {
            Ok(keys) if keys.secret_bits > 0 => {
                (low, last) = (middle, Some((keys.error_rate, keys.efficiency)));
            }
            Ok(_) | Err(_) => high = middle,
        }
    }
    let Some((found, efficiency)) = last else {
        return Ok(output::line(format_args!("runs of {bits} bits give no key above 5 %"))?);
    };
    Ok(output::line(format_args!(
        "runs of {bits} bits give keys up to {:.2} %; theory for efficiency {efficiency:.3}: {:.2} %",
        100.0 * found,
        100.0 * error_rate_of_zero_key(efficiency),
    ))?)
}
