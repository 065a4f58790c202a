//! `quorate log`: reads the Raft logs of stopped or running members.
//!
//! It writes nothing: the files are read into memory and recovered there, as a server would recover
//! them. For a running member it shows what was on disk at the time of reading. For a damaged log
//! it shows the entries before the damage, and its location.

mod entries;
mod merge;
pub mod protojson;
mod reader;
mod summary;

use std::{
    ffi::OsString,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail};
use clap::{Parser, Subcommand};
use quorate_cli_common::{CliError, output};
use quorate_raft::{GroupId, Index, NodeId};

use self::{
    merge::Source,
    reader::{DirectoryLogs, Owner},
};

/// The group whose log holds etcd's key space.
const GROUP: GroupId = GroupId(0);

/// Read the Raft logs of stopped or running members
#[derive(Debug, Parser)]
#[command(name = "quorate log")]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Debug, Subcommand)]
enum Task {
    /// Summarize members' logs: entries by term and kind, commit index and damage
    Summary {
        /// Print one JSON object per directory
        #[arg(long)]
        json: bool,
        /// The members' data directories
        #[arg(required = true)]
        directories: Vec<PathBuf>,
    },
    /// Print the entries of one member's log, one per line
    Print {
        /// Print JSON: {"index":N,"term":N,"kind":"...","bytes":N,"request":{...}}
        #[arg(long)]
        json: bool,
        /// Index of the first entry
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// Index of the last entry
        #[arg(long, default_value_t = u64::MAX)]
        to: u64,
        /// The member's data directory
        #[arg(required = true)]
        directory: PathBuf,
    },
    /// Verify members' logs in full; exit with 1 if any is damaged
    Verify {
        /// The members' data directories
        #[arg(required = true)]
        directories: Vec<PathBuf>,
    },
    /// Merge members' logs and print each committed entry, one per line
    Requests {
        /// Print JSON: {"index":N,"term":N,"request":{...}}, with the request as in etcd's Raft log
        #[arg(long, required = true)]
        json: bool,
        /// Also show Quorate's own commands, which etcd's schema lacks; otherwise their request is
        /// null
        #[arg(long)]
        own_commands: bool,
        /// The members' data directories; give all members to find the end of the log too
        #[arg(required = true)]
        directories: Vec<PathBuf>,
    },
}

/// The command's grammar, for completions and the manual.
pub fn grammar() -> clap::Command {
    <Arguments as clap::CommandFactory>::command()
}

/// Runs `quorate log`.
///
/// # Errors
/// A directory cannot be read, a log is damaged, or the directories are not those of distinct
/// members of one cluster. Nothing is printed then.
pub fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let name = OsString::from("quorate log");
    let parsed = Arguments::try_parse_from(std::iter::once(name).chain(arguments));
    let Arguments { task } = match parsed {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => return Err(CliError::Usage(error.to_string())),
        Err(error) => return Ok(output::line(error)?),
    };
    Ok(match task {
        Task::Summary { json, directories } => print_each(&directories, |found| {
            if json { summary::json(found).to_string() } else { summary::text(found) }
        }),
        Task::Print { json, from, to, directory } => {
            let found = reader::read(&directory)?;
            let printed = entries::print(&found, Index(from)..=Index(to), json);
            // The missing entries may lie beyond the damage, so report that first.
            found.check().and(printed)
        }
        Task::Verify { directories } => print_each(&directories, summary::verdict),
        Task::Requests { directories, own_commands, .. } => requests(&directories, own_commands),
    }?)
}

/// Prints a description of each directory, and fails if any log is damaged.
fn print_each(
    directories: &[PathBuf],
    what: impl Fn(&DirectoryLogs) -> String,
) -> anyhow::Result<()> {
    let mut damaged = 0;
    for directory in directories {
        let found = reader::read(directory)?;
        damaged += usize::from(found.damage.is_some());
        output::line(what(&found))?;
    }
    match damaged {
        0 => Ok(()),
        _ => Err(anyhow!("{damaged} of {} logs are damaged", directories.len())),
    }
}

/// Prints the committed entries of several members, merged.
fn requests(directories: &[PathBuf], own_commands: bool) -> anyhow::Result<()> {
    check_members(directories)?;
    let sources =
        directories.iter().map(|directory| source(directory)).collect::<Result<Vec<_>, _>>()?;
    let merged = merge::committed(&sources)?;
    let mut out = BufWriter::new(io::stdout().lock());
    for (index, entry) in &merged.entries {
        let line = entries::request_line(*index, entry, own_commands);
        writeln!(out, "{}", line.with_context(|| format!("entry {index}"))?)?;
    }
    out.flush()?;
    if let Some((first, _)) = merged.entries.first().filter(|(first, _)| first.0 > 1) {
        output::complain(format_args!(
            "entries 1 to {} are not here: the logs were compacted, and only the members' state reflects them",
            first.0 - 1
        ));
    }
    if let Some((first, last)) = merged.undecided {
        output::complain(format_args!(
            "entries {first} to {last} are left out: no majority of the {} given members agrees on them, so they are uncommitted, or held by other members",
            directories.len()
        ));
    }
    Ok(())
}

/// The log of the key space in a member's directory.
fn source(directory: &Path) -> anyhow::Result<Source> {
    let mut found = reader::read(directory)?;
    found.check()?;
    match found.groups.remove(&GROUP) {
        Some(log) => Ok(Source { place: directory.display().to_string(), log }),
        None => bail!("{} holds no log of the key space", directory.display()),
    }
}

/// Checks that the directories belong to distinct members of one cluster. A directory without a
/// readable identity is checked only by its log.
fn check_members(directories: &[PathBuf]) -> anyhow::Result<()> {
    let mut known: Vec<(&Path, Owner)> = Vec::new();
    for directory in directories {
        let Some(owner) = Owner::of(directory) else { continue };
        if u64::from_str_radix(&owner.member, 16).is_ok_and(|id| NodeId(id).is_witness()) {
            bail!(
                "{} belongs to a witness, which stores no requests: leave it out",
                directory.display()
            );
        }
        if let Some((first, other)) =
            known.first().filter(|(_, other)| other.cluster != owner.cluster)
        {
            bail!(
                "{} is of cluster {}, and {} of cluster {}: give the directories of one cluster",
                first.display(),
                other.cluster,
                directory.display(),
                owner.cluster
            );
        }
        if let Some((twin, _)) = known.iter().find(|(_, other)| other.member == owner.member) {
            bail!(
                "{} and {} are both of member {}, which would count twice: give each member once",
                twin.display(),
                directory.display(),
                owner.member
            );
        }
        known.push((directory, owner));
    }
    Ok(())
}
