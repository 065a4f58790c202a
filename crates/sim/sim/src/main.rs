//! `quorate-sim`: runs worlds and explorations from the command line.

#![allow(clippy::print_stdout, reason = "a tool for a terminal says what it found")]

mod commands;

use std::process::ExitCode;

/// Worlds of servers make many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// One subcommand: its name, what it does, and the function that takes the arguments behind the
/// name.
struct Command {
    name: &'static str,
    about: &'static str,
    run: fn(&[String]) -> Result<ExitCode, String>,
}

/// All subcommands.
const COMMANDS: &[Command] = &[
    Command { name: "help", about: "List the commands", run: |_| Ok(help()) },
    Command {
        name: "elections",
        about: "Measure failover time with fixed and with adaptive election timeouts: --deaths N --hours N --seed N",
        run: commands::elections::run,
    },
    Command {
        name: "explore",
        about: "Check every reachable state within a bound: --bound A|B|C|D|E|F",
        run: commands::explore::run,
    },
    Command {
        name: "lesson",
        about: "Play a scene of docs/book/raft and draw it: FILE CHART.svg",
        run: commands::lesson::run,
    },
    Command {
        name: "mutants",
        about: "Check that every injected bug is detected (needs --features mutants): --only N --parts N --part K --shrink DIR",
        run: commands::mutants::run,
    },
    Command {
        name: "replay",
        about: "Step through a flight recording: FILE --from N --to N --state every|changes|none",
        run: commands::replay::run,
    },
    Command {
        name: "run",
        about: "Run seeds: --world core|full|operations|lasting --seeds N --first-seed N --also FILE --hashes FILE --atlas off --adviser absurd | --seed S --chart FILE.html | --script FILE",
        run: commands::run::run,
    },
    Command {
        name: "shrink",
        about: "Shrink a failing run and write its script: --seed S --mutant N --tries N --out DIR",
        run: commands::shrink::shrink,
    },
    Command {
        name: "topology",
        about: "Compare sites with one stretched group, and watch leaders follow their clients: FILE --local PERCENT --topologies N --hours N --seed N",
        run: commands::topology::run,
    },
];

fn help() -> ExitCode {
    println!("Usage: quorate-sim <command> [options]\n");
    for command in COMMANDS {
        println!("  {:10} {}", command.name, command.about);
    }
    ExitCode::SUCCESS
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((name, rest)) = arguments.split_first() else { return help() };
    let Some(command) = COMMANDS.iter().find(|command| command.name == *name) else {
        println!("no command is called {name}");
        return ExitCode::from(2);
    };
    (command.run)(rest).unwrap_or_else(|problem| {
        println!("{problem}");
        ExitCode::from(2)
    })
}
