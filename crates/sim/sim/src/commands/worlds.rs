//! The worlds that seeds are run in, and the options that they have in common.

use quorate_sim::chart::{Trace, Window};
use quorate_sim::cluster;
use quorate_sim::core::{self, Options, Outcome, Shrunk};
use quorate_sim_kit::Arguments;

/// The options that configure a world.
pub(crate) const WORLD_OPTIONS: [&str; 8] =
    ["world", "members", "learners", "rate", "seconds", "mutant", "atlas", "adviser"];

type Shrink = fn(u64, &Options, usize, usize) -> Result<Shrunk, Outcome>;

/// A world: its name, and the functions that run and draw a seed in it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct World {
    pub(crate) name: &'static str,
    pub(crate) run_seed: fn(u64, &Options) -> Outcome,
    pub(crate) chart_seed: fn(u64, &Options, Option<Window>) -> (Outcome, Trace),
    /// Shrinks a failing seed, given how many other seeds may be tried for a shorter script, and
    /// how few events are enough.
    pub(crate) shrink: Shrink,
    /// The members' flight recordings at the end.
    pub(crate) recordings: fn(u64, &Options) -> Vec<Vec<u8>>,
}

/// All worlds. The first is the default.
const WORLDS: [World; 4] = [
    World {
        name: "core",
        run_seed: core::run_seed,
        chart_seed: core::chart_seed,
        shrink: core::shrink_best,
        recordings: |_, _| Vec::new(),
    },
    World {
        name: "full",
        run_seed: cluster::run_seed,
        chart_seed: cluster::chart_seed,
        shrink: cluster::shrink_seed,
        recordings: cluster::recordings,
    },
    World {
        name: "operations",
        run_seed: cluster::run_operations,
        chart_seed: cluster::chart_operations,
        shrink: cluster::script_operations,
        recordings: |_, _| Vec::new(),
    },
    World {
        name: "lasting",
        run_seed: cluster::run_lasting,
        chart_seed: cluster::chart_lasting,
        shrink: cluster::shrink_lasting,
        recordings: |_, _| Vec::new(),
    },
];

/// The world that `--world` selects.
pub(crate) fn world(arguments: &Arguments) -> Result<World, String> {
    let name = arguments.text("world").unwrap_or("core");
    let known = WORLDS.iter().find(|world| world.name == name).copied();
    known.ok_or_else(|| {
        let names: Vec<&str> = WORLDS.iter().map(|world| world.name).collect();
        format!("no world is called {name}; there are: {}", names.join(", "))
    })
}

/// Refuses every world except `core`, for commands that support only that one.
pub(crate) fn only_core(arguments: &Arguments) -> Result<(), String> {
    match arguments.text("world") {
        None | Some("core") => Ok(()),
        Some(other) => Err(format!("--world {other}: this works in the core world only")),
    }
}

/// Parses the options that configure a world.
pub(crate) fn options(arguments: &Arguments) -> Result<Options, String> {
    let size = |name| -> Result<Option<usize>, String> {
        Ok(arguments.number(name)?.and_then(|number| usize::try_from(number).ok()))
    };
    let mutant = arguments.number("mutant")?.unwrap_or(0);
    if mutant != 0 && !(100..200).contains(&mutant) && !cfg!(feature = "mutants") {
        return Err("--mutant of a core or a server needs --features mutants".to_owned());
    }
    if arguments.text("world") == Some("operations") {
        let mut given = WORLD_OPTIONS.iter().filter(|name| arguments.text(name).is_some());
        if let Some(name) = given.find(|name| **name != "world") {
            return Err(format!("--{name} has no effect on an operator's acts: use --world full"));
        }
    }
    if arguments.text("world") == Some("lasting") && arguments.text("seconds").is_some() {
        return Err("--seconds has no effect on lasting faults: use --world full".to_owned());
    }
    let is_full = matches!(arguments.text("world"), Some("full" | "lasting"));
    if mutant != 0 && is_full != (mutant >= 200) {
        return Err(format!(
            "--mutant {mutant} is of the other world: from 200 on, of --world full"
        ));
    }
    if is_full && arguments.text("learners").is_some() {
        return Err("--learners: the full world has none".to_owned());
    }
    Ok(Options {
        voters: size("members")?,
        learners: size("learners")?,
        rate: arguments.number("rate")?,
        seconds: arguments.number("seconds")?,
        atlas_off: match arguments.text("atlas") {
            None | Some("on") => false,
            Some("off") => true,
            Some(other) => return Err(format!("--atlas {other}: on or off")),
        },
        absurd_adviser: match arguments.text("adviser") {
            None | Some("off") => false,
            Some("absurd") if is_full => true,
            Some(other) => {
                return Err(format!("--adviser {other}: off, or absurd with --world full"));
            }
        },
        mutant: u16::try_from(mutant).map_err(|_| "--mutant is out of range")?,
    })
}
