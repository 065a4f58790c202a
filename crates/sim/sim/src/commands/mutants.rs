//! `quorate-sim mutants`: checks that every bug in the catalogue is detected. With `--shrink DIR`
//! each failure is shrunk to a short script, which the correct code must pass. `--parts N --part K`
//! runs only one of `N` parts of the catalogue, counted from 0; a larger `K` wraps around.

use std::path::Path;
use std::process::ExitCode;

use quorate_sim::core::{Options, shrink_best, tell};
use quorate_sim::mutants::{Caught, KnownBug, catalogue, hunt};
use quorate_sim_kit::{Arguments, Part};

use super::output::write_out;
use super::shrink::{ENOUGH, TRIES};
use super::worlds::{WORLD_OPTIONS, only_core, options};

/// The number of seeds after which a bug counts as not caught.
const SEEDS_MAX: u64 = 2_000;

/// The subcommand.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let mut known = vec!["first-seed", "seeds", "only", "shrink"];
    known.extend(Part::OPTIONS);
    known.extend(WORLD_OPTIONS);
    let arguments = Arguments::parse(arguments, &known)?;
    if !cfg!(feature = "mutants") {
        return Err("the bugs are compiled in only with --features mutants".to_owned());
    }
    only_core(&arguments)?;
    let options = options(&arguments)?;
    let first = arguments.number("first-seed")?.unwrap_or(0);
    let seeds = arguments.number("seeds")?.unwrap_or(SEEDS_MAX);
    let only = arguments.number("only")?;
    let part = Part::parse(&arguments)?;
    let folder = arguments.text("shrink");
    if folder.is_some() {
        println!(
            "| Mutant | Convicted by | Events | Events of the whole run | Voters | Learners |"
        );
        println!("|---|---|---|---|---|---|");
    } else {
        println!("| Mutant | Bug | Source | Convicted by | Seeds |");
        println!("|---|---|---|---|---|");
    }
    let wanted = |mutant: &KnownBug| only.is_none_or(|only| u64::from(mutant.number) == only);
    let found: Vec<Option<Caught>> = part
        .of(catalogue())
        .filter(wanted)
        .map(|mutant| {
            let caught = hunt(mutant, first, seeds, &options);
            match (folder, caught) {
                (Some(folder), Some(caught)) if !mutant.is_of_servers() => {
                    shrink_row(&mutant, caught, &options, folder)?;
                }
                _ => print_row(&mutant, caught),
            }
            Ok(caught)
        })
        .collect::<Result<_, String>>()?;
    Ok(report(&found))
}

/// Shrinks a mutant's failure, writes the script, and checks that the correct code passes it.
fn shrink_row(
    mutant: &KnownBug,
    caught: Caught,
    options: &Options,
    folder: &str,
) -> Result<(), String> {
    let number = mutant.number;
    let armed = Options { mutant: number, ..options.clone() };
    let Ok(shrunk) = shrink_best(caught.seed, &armed, TRIES, ENOUGH) else { return Ok(()) };
    write_out(&Path::new(folder).join(format!("mutant-{number}.script")), &shrunk.script)?;
    let planted = format!("\nmutant {number}\n");
    let again = tell(&shrunk.script)?.failure;
    let honest = tell(&shrunk.script.replacen(&planted, "\nmutant 0\n", 1))?.failure;
    let again = again.ok_or(format!("mutant {number}: the story does not end as it did"))?;
    if let Some(failure) = honest {
        return Err(format!("mutant {number}: the honest code fails as well: {failure}"));
    }
    let (voters, learners) = shrunk.members;
    println!(
        "| {number} | {:?} | {} | {} | {voters} | {learners} |",
        again.judge, shrunk.events, shrunk.events_before
    );
    Ok(())
}

fn print_row(mutant: &KnownBug, caught: Option<Caught>) {
    let KnownBug { number, title, source } = mutant;
    match caught {
        Some(Caught { judge, seeds, .. }) => {
            println!("| {number} | {title} | {source} | {judge:?} | {seeds} |");
        }
        None => println!("| {number} | {title} | {source} | nobody | - |"),
    }
}

fn report(found: &[Option<Caught>]) -> ExitCode {
    let mut seeds: Vec<u64> = found.iter().flatten().map(|caught| caught.seeds).collect();
    seeds.sort_unstable();
    let median = seeds.get(seeds.len() / 2).copied().unwrap_or(0);
    println!("mutants={} caught={} median_seeds={median}", found.len(), seeds.len());
    ExitCode::from(u8::from(seeds.len() < found.len()))
}
