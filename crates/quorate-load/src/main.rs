//! Runs the same loads on servers that speak etcd's API, in turn, and compares them.
//!
//! Each run has a fresh cluster, started with etcd's flags on loopback, and the same generator: one thread that speaks HTTP/2 itself,
//! so that it leaves most of a small machine to the servers. What the servers spend is read from `/proc`, so it needs Linux.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a program that reports")]
#![allow(clippy::cast_precision_loss, reason = "measured figures have three digits")]

mod client;
mod cluster;
mod floor;
mod load;
mod pace;
mod plot;
mod report;
mod requests;
mod run;
mod watchers;

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use clap::Parser;

use crate::{cluster::Cluster, load::Load, report::Comparison};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the same loads on servers that take etcd's flags, in turn, and prints each figure and its ratio to the first server's.
#[derive(Debug, Parser)]
#[command(after_help = load::HELP)]
struct Arguments {
    /// The servers, as NAME=BINARY.
    #[arg(required = true, value_parser = named_binary)]
    servers: Vec<(String, PathBuf)>,
    /// A load; may be repeated. Without any, the usual ones are run.
    #[arg(long = "load", short, value_name = "KIND[,SETTING=N]...")]
    loads: Vec<String>,
    /// How often each load is run on each server.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// How long each run measures.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
    /// Where the data directories are made: this disk is measured.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Writes a plot to this SVG file.
    #[arg(long)]
    plot: Option<PathBuf>,
}

fn named_binary(text: &str) -> Result<(String, PathBuf)> {
    let (name, path) = text.split_once('=').context("expected NAME=BINARY")?;
    Ok((name.into(), std::fs::canonicalize(path)?))
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let loads = Load::parse_all(&arguments.loads)?;
    let names: Vec<&str> = arguments.servers.iter().map(|(name, _)| name.as_str()).collect();
    println!("{}\n\n{}", floor::measure(&arguments.dir)?, report::head(&names));
    let mut comparisons = Vec::new();
    for load in loads {
        let mut comparison = Comparison::new(&load.name, names.len());
        for _ in 0..arguments.rounds {
            for ((name, binary), runs) in arguments.servers.iter().zip(&mut comparison.runs) {
                let figures = one_run(&arguments, binary, &load);
                runs.push(figures.with_context(|| format!("{} on {name}", load.name))?);
            }
        }
        print!("{comparison}");
        comparisons.push(comparison);
    }
    let Some(path) = arguments.plot else { return Ok(()) };
    let plot = plot::Plot { names: &names, comparisons: &comparisons };
    std::fs::write(&path, plot.to_string()).with_context(|| format!("write {}", path.display()))
}

/// On a runtime of its own, with which every task and connection ends.
fn one_run(
    arguments: &Arguments,
    binary: &std::path::Path,
    load: &Load,
) -> Result<report::Figures> {
    let mut cluster = Cluster::start(binary, &arguments.dir, load.members)?;
    let lasts = Duration::from_secs(arguments.seconds.into());
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        tokio::select! {
            figures = tokio::time::timeout(lasts + run::PATIENCE, run::run(&mut cluster, load, lasts)) => figures?,
            _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted"),
        }
    })
}
