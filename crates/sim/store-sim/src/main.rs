//! `quorate-store-sim`: runs and shrinks seeds, detects injected bugs, and measures real stores.

#![expect(clippy::print_stdout, reason = "a command-line tool prints its results")]

mod commands;

use std::process::ExitCode;

/// The server's allocator, so that the benchmark measures what the server pays.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "Usage: quorate-store-sim <command> [options]

  run      Run seeds: --seeds N --first-seed N --threads N --also FILE --hashes FILE
           --lasting-ms N (0 leaves the phase of lasting faults out)
  trace    Print every event of one run: --seed N --scenario NAME --mutant NAME
           Sizes: --fault-ms N --lasting-ms N --faults N --noise 0|1 --orders N --clients N
           --regions N --stores N
  shrink   Lower the sizes of a failing run, and print its trace command. Options as for trace
  mutants  Detect every injected bug (needs --features mutants):
           --first-seed N --seeds N --parts N --part K
  bench    Measure three stores on threads and files: --dir DIR --regions N --writes N
           --workers N --only idle|writes|clear|down|restart";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match arguments.split_first().map(|(name, rest)| (name.as_str(), rest)) {
        Some(("run", rest)) => commands::run(rest),
        Some(("trace", rest)) => commands::trace(rest),
        Some(("shrink", rest)) => commands::shrink(rest),
        Some(("mutants", rest)) => commands::mutants(rest),
        Some(("bench", rest)) => commands::bench(rest),
        Some(_) | None => Err(USAGE.into()),
    };
    match outcome {
        Ok(has_passed) => ExitCode::from(u8::from(!has_passed)),
        Err(problem) => {
            println!("{problem}");
            ExitCode::from(2)
        }
    }
}
