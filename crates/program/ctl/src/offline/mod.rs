//! The verbs that work on files: etcdutl's, with its flags and formats, and `import` and `export`.
//!
//! They are verbs of `quorate` itself, and of the binary under the name `etcdutl`. Left out:
//! `migrate`, which changes etcd's schema.

pub(crate) mod bft;
pub mod import_export;
mod inspect;
pub mod restore;
mod shortfall;

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use quorate_cli_common::{
    CliError,
    configured_member::ConfigReader,
    datadir::member_dir,
    logging::{self, LogConfig, LogFormat},
    output,
    progress::{
        files::{self, Metered},
        stages,
    },
};
use quorate_engine::Engine;
use quorate_etcd_disk::backup::{Database, StoppedMember};
use quorate_etcd_kv::{Store, sites::SiteRules};
use quorate_storage::{EngineConfig, RedbEngine};
use quorate_vfs::{RealVfs, Vfs};
use tempfile::TempDir;

pub use self::bft::{LoadStore, WriteState};
use crate::{
    Program,
    args::{bad_arguments, syntax},
    backup_keys::DecryptionArgs,
    not_run,
    print::{self, Format},
    slot::Slot,
    verb_table::{AddedVerbs, VerbTable},
};

/// The core's verbs that are commands of `quorate` too.
const COMMANDS: [&str; 5] = ["snapshot", "hashkv", "defrag", "import", "export"];

pub(crate) static TABLES: Slot<Vec<&FileVerbs>> = Slot::new();
pub(crate) static SITE_RULES: Slot<&SiteRules> = Slot::new();

/// Verbs on files that an extension adds.
pub type FileVerbs = VerbTable<RunVerb>;
type RunVerb = fn(FileInvocation<'_>) -> Result<(), CliError>;

/// A command line that names an extension's verb on files.
#[derive(Clone, Copy, Debug)]
pub struct FileInvocation<'a> {
    matches: &'a ArgMatches,
    /// The value of `--write-out`.
    pub format: Format,
    /// The server's parser of configuration files.
    pub read_config: ConfigReader,
}

impl FileInvocation<'_> {
    /// Parses the verb.
    pub fn verb<T: FromArgMatches>(&self) -> Result<T, CliError> {
        T::from_arg_matches(self.matches).map_err(|error| CliError::Usage(error.to_string()))
    }
}

fn added_verbs() -> AddedVerbs<RunVerb> {
    AddedVerbs { tables: TABLES.all(), absent: |it| it.file_verbs }
}

fn grammar() -> clap::Command {
    syntax::lenient(added_verbs().merge(Arguments::command(), Verb::augment_subcommands))
}

/// Whether `name` is a verb on files that is a command of `quorate` too.
pub fn is_command(name: &str) -> bool {
    COMMANDS.contains(&name) || added_verbs().has(name)
}

/// Offline tools for backups and data directories of Quorate and etcd.
#[derive(Debug, Parser)]
struct Arguments {
    /// Output format: fields, json, simple or table
    #[arg(short, long, global = true, default_value = "simple")]
    write_out: String,
    /// No effect: a directory that is in use is rejected at once
    #[arg(long = "timeout", global = true, hide = true)]
    _timeout: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Check and restore backups of etcd's keys
    #[command(subcommand)]
    Snapshot(SnapshotVerb),
    /// Print the hash of a backup's key-value history, as a member would
    Hashkv {
        file: PathBuf,
        /// The last revision to hash; 0 means the latest
        #[arg(long, default_value_t = 0)]
        rev: i64,
        #[command(flatten)]
        decryption: DecryptionArgs,
    },
    /// Defragment a stopped member's data directory
    Defrag {
        /// The member's data directory
        #[arg(long)]
        data_dir: PathBuf,
    },
    /// Import etcd's data with its revisions, history, leases and users, or TiKV's keys or settings
    Import(Box<import_export::ImportArgs>),
    /// Write a backup of a stopped Quorate or etcd member
    Export(import_export::ExportArgs),
    /// Print the compatible etcdutl version
    Version,
    /// Print a shell completion script
    Completion { shell: Shell },
}

#[derive(Debug, Subcommand)]
enum SnapshotVerb {
    /// Restore a backup into the data directory of a new cluster's member
    Restore(Box<restore::RestoreArgs>),
    /// Check a backup, and print its hash, revision, keys, size and version
    Status {
        file: Vec<PathBuf>,
        #[command(flatten)]
        decryption: DecryptionArgs,
    },
}

/// Runs one command. `name` is `quorate` or `etcdutl`, and `read_config` is the server's parser.
///
/// # Errors
/// With etcdutl's exit code.
pub fn run(
    name: &'static str,
    arguments: Vec<OsString>,
    read_config: ConfigReader,
) -> Result<(), CliError> {
    let grammar = || grammar().name(name).bin_name(name);
    let program = if name == "quorate" { Program::Quorate } else { Program::Etcdctl };
    let parsed = syntax::matches(grammar(), arguments)
        .and_then(|matches| Ok((Arguments::from_arg_matches(&matches)?, matches)));
    let (Arguments { write_out, .. }, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return not_run(program, &error),
    };
    let format = print::format_named(&write_out)?;
    logging::start(&LogConfig { format: LogFormat::Console, ..LogConfig::default() })?;
    if let Some((run, matches)) = added_verbs().find(&matches)? {
        return run(FileInvocation { matches, format, read_config });
    }
    let verb = match Verb::from_arg_matches(&matches) {
        Ok(verb) => verb,
        Err(error) => return not_run(program, &error),
    };
    match verb {
        Verb::Snapshot(SnapshotVerb::Restore(args)) => restore::run(&args),
        Verb::Snapshot(SnapshotVerb::Status { file, decryption }) => {
            print::show(format, false, &inspect::status(only(&file, "status")?, &decryption)?)
        }
        Verb::Hashkv { file, rev, decryption } => {
            print::show(format, false, &inspect::hash_kv(&file, rev, &decryption)?)
        }
        Verb::Defrag { data_dir } => Ok(defrag(&data_dir)?),
        Verb::Import(args) => import_export::import(*args),
        Verb::Export(args) => Ok(import_export::export(args)?),
        Verb::Version => Ok(output::line(crate::ETCDCTL_VERSION.replace("etcdctl", name))?),
        Verb::Completion { shell } => crate::print_completion(shell, grammar()),
    }
}

/// The grammars of the [commands](is_command) with the global flags, for completions and the manual.
pub fn grammars() -> Vec<clap::Command> {
    let all = grammar();
    let own = all.get_subcommands().filter(|verb| is_command(verb.get_name()));
    let whole = |verb: &clap::Command| {
        let lacks =
            |flag: &&clap::Arg| verb.get_arguments().all(|own| own.get_id() != flag.get_id());
        verb.clone().display_order(None).args(all.get_arguments().filter(lacks))
    };
    own.map(whole).collect()
}

fn defrag(data_dir: &Path) -> anyhow::Result<()> {
    let member = open_by(StoppedMember::open, data_dir)?;
    let compacted = member.applied_state().compact_revision();
    let (before_bytes, after_bytes) = stages::follow(|meter| member.defragment(meter))?;
    tracing::info!(path = %data_dir.display(), before_bytes, after_bytes, "finished defragmenting directory");
    // A stopped member cannot know of a later compaction, so the operator must compare.
    let erased = if compacted > 0 {
        format!("Erased the values that were deleted or overwritten up to revision {compacted}.")
    } else {
        "Erased no deleted value: this member has seen no compaction.".to_owned()
    };
    output::complain(format_args!(
        "{erased} If the cluster was compacted since the member stopped, start the member and run \
         `quorate ctl defrag` on it."
    ));
    Ok(())
}

/// The one file that `snapshot VERB` takes.
pub fn only<'f>(files: &'f [PathBuf], verb: &str) -> Result<&'f Path, CliError> {
    match files {
        [file] => Ok(file),
        _ => Err(bad_arguments(format!("snapshot {verb} requires exactly one argument"))),
    }
}

/// Loads a backup, opened on a [`Metered`] disk, into an empty engine.
pub fn load(database: &Database, engine: Box<dyn Engine>) -> anyhow::Result<Store> {
    Ok(files::measure("load backup", Some(database.size_bytes()), || database.load(engine))?)
}

/// Opens a stopped member without changing its directory.
pub fn open_stopped(data_dir: &Path) -> anyhow::Result<StoppedMember> {
    open_by(StoppedMember::open_read_only, data_dir)
}

/// Opens the state of a stopped member whose log is damaged, without changing its directory.
pub fn salvage_stopped(data_dir: &Path) -> anyhow::Result<StoppedMember> {
    open_by(StoppedMember::salvage, data_dir)
}

/// Opens a stopped member, which reads all of its log.
fn open_by(
    open: fn(&Arc<dyn Vfs>, &Path) -> Result<StoppedMember, quorate_etcd_disk::backup::Error>,
    data_dir: &Path,
) -> anyhow::Result<StoppedMember> {
    let data_dir = &member_dir::locate(data_dir)?;
    let open = || open(&(Arc::new(Metered(RealVfs)) as _), data_dir);
    let member = files::measure("read log", files::directory_bytes(&data_dir.join("wal")), open)?;
    // Without the rules, the replay stops at the first command of sites, and names them.
    Ok(match SITE_RULES.get() {
        Some(rules) => member.with_sites(rules),
        None => member,
    })
}

/// The real disk.
pub fn disk() -> Arc<dyn Vfs> {
    Arc::new(RealVfs)
}

/// Creates an empty engine in a temporary directory below `dir`. Its open file has no name, so no
/// signal leaves the unencrypted values behind.
pub fn scratch(dir: &Path) -> anyhow::Result<(TempDir, Box<dyn Engine>)> {
    let home = TempDir::with_prefix_in(".quorate-", dir).context("make a temporary directory")?;
    let disk = crate::backup_scratch::Reserve::of_restore(dir).disk();
    let engine = RedbEngine::open(disk, home.path(), EngineConfig::default())?;
    for entry in std::fs::read_dir(&home).context("list a temporary directory")? {
        std::fs::remove_file(entry?.path()).context("unlink a temporary file")?;
    }
    Ok((home, Box::new(engine)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scratch_engine_has_no_file_to_leave_behind() {
        let parent = tempfile::tempdir().unwrap();
        let (home, engine) = scratch(parent.path()).unwrap();
        engine.view().unwrap();
        assert_eq!(std::fs::read_dir(&home).unwrap().count(), 0);
    }
}
