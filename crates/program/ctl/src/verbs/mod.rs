//! `quorate ctl`: a command-line client with etcdctl's verbs, flags and formats.
//!
//! It works with any etcd. For the same responses it prints what etcdctl 3.7.1 prints, so scripts
//! see no difference; only its errors are more detailed. Each verb has one file with its flags,
//! requests and formats, in the folder of its topic: `keys`, `cluster`, `maintenance`, `auth` or
//! `tikv`.
//!
//! `docs/book/ctl.md` lists what differs.

pub(crate) mod advice;
mod archive;
pub(crate) mod audit;
mod auth;
pub(crate) mod cluster;
mod doctor;
mod examples;
mod forecast;
pub(crate) mod hints;
mod keys;
pub(crate) mod maintenance;
mod place;
mod remedies;
mod settings;
pub(crate) mod sites;
mod standby;
mod support_bundle;
pub(crate) mod tikv;
mod tune;
pub(crate) mod whole_backup;

use std::ffi::OsString;

use clap::{Parser, Subcommand};
use clap_complete::Shell;
use quorate_cli_common::{
    CliError,
    help::{self, Group},
    output,
};

use self::{
    auth::{role, user},
    cluster::{clients, endpoint, member, move_leader, upgrade},
    keys::{concurrency, du, history, kv, lease, mirror, txn, undo, watch},
    maintenance::{alarm, check, snapshot},
    remedies::Needs,
    tikv::{backup, raw, store, transaction},
};
use crate::{
    ETCDCTL_VERSION, Program, Work,
    args::{Global, syntax},
    backup_source::RestoreKeys,
    block_on,
    client::session::Session,
    not_run, print_completion,
};

/// The headings of `--help`.
const GROUPS: &[Group<'static>] = &[
    ("Keys", &["put", "get", "del", "txn", "watch", "lease", "lock", "elect"]),
    ("Who and what", &["history", "undo", "du", "clients"]),
    ("Cluster", &["member", "endpoint", "move-leader", "settings", "upgrade", "downgrade"]),
    ("Maintenance", &["doctor", "support-bundle", "alarm", "compaction", "defrag", "check"]),
    ("Backups", &["backup", "archive", "snapshot", "make-mirror", "standby"]),
    ("Security", &["auth", "user", "role"]),
    ("TiKV API", &["raw", "transaction", "region", "store"]),
    ("Sites and placement", &["site", "device", "place"]),
    ("Advice", &["advice", "recovery"]),
    ("Other", &["version", "completion", "options"]),
    ("Experimental", &["audit", "tune", "forecast"]),
];

impl Program {
    fn name(self) -> &'static str {
        match self {
            Self::Quorate => "quorate ctl",
            Self::Etcdctl => "etcdctl",
        }
    }

    fn grammar(self) -> clap::Command {
        let grammar = grammar().name(self.name()).bin_name(self.name());
        // etcdctl parses flags after a lock's command as its own; `quorate ctl` passes them on.
        let command = |command: clap::Arg| command.trailing_var_arg(self == Self::Quorate);
        let grammar = grammar.mut_subcommand("lock", |lock| lock.mut_arg("command", command));
        let more = format!("Run `{} help <COMMAND>` for a command's own flags.", self.name());
        help::with_groups(grammar.after_help(more), GROUPS)
    }
}

/// A client for Quorate and etcd, with etcdctl's verbs.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    task: Task,
}

#[derive(Debug, Subcommand)]
enum Task {
    #[command(flatten)]
    Verb(Box<Verb>),
    /// Print the compatible etcdctl version
    Version,
    /// Print a shell completion script
    Completion { shell: Shell },
    /// List the global flags
    Options,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Write a key
    #[command(alias = "p", after_help = examples::PUT)]
    Put(kv::PutArgs),
    /// Read a key or a range of keys
    #[command(after_help = examples::GET)]
    Get(kv::GetArgs),
    /// Delete a key or a range of keys
    #[command(after_help = examples::DEL)]
    Del(kv::DelArgs),
    /// Run a transaction read from standard input
    // The aliases keep abbreviations that the verbs of TiKV's API would make ambiguous.
    #[command(alias = "t")]
    Txn(txn::TxnArgs),
    /// Watch keys or prefixes for changes
    #[command(after_help = examples::WATCH)]
    Watch(watch::WatchArgs),
    /// Show who changed or deleted a key, and when
    #[command(after_help = examples::HISTORY)]
    History(history::HistoryArgs),
    /// Bring a prefix back to an earlier revision or time, from the history or from a backup
    #[command(after_help = examples::UNDO)]
    Undo(undo::UndoArgs),
    /// Show what takes the space: live data and history by prefix, and the largest keys
    #[command(after_help = examples::DU)]
    Du(du::DuArgs),
    /// Grant, renew, list and revoke leases
    #[command(subcommand, after_help = examples::LEASE)]
    Lease(lease::LeaseVerb),
    /// Compact the history up to a revision
    Compaction(kv::CompactionArgs),
    /// Show the health, status, hashes and links of endpoints
    #[command(after_help = examples::ENDPOINT)]
    Endpoint(endpoint::EndpointArgs),
    /// Show who is connected, watching, slow or refused
    #[command(after_help = examples::CLIENTS)]
    Clients(clients::ClientsArgs),
    /// Acquire a named lock
    Lock(concurrency::LockArgs),
    /// Campaign in or observe a leader election
    Elect(concurrency::ElectArgs),
    /// List and disarm alarms
    #[command(subcommand)]
    Alarm(alarm::AlarmVerb),
    /// List, add, remove and replace members
    #[command(subcommand, after_help = examples::MEMBER)]
    Member(member::MemberVerb),
    /// Transfer leadership to another member
    MoveLeader(move_leader::MoveLeaderArgs),
    /// Save a backup of all data: etcd's keys and the regions
    #[command(subcommand)]
    Backup(whole_backup::WholeBackupVerb),
    /// Show what the cluster has promised of its archive, and accept a loss
    #[command(subcommand)]
    Archive(archive::ArchiveVerb),
    /// Save a backup of etcd's keys
    #[command(subcommand, alias = "s")]
    Snapshot(snapshot::SnapshotVerb),
    /// Defragment members to release free disk space
    Defrag(maintenance::DefragArgs),
    /// Downgrade an etcd cluster; Quorate refuses it
    #[command(subcommand, alias = "do")]
    Downgrade(maintenance::DowngradeVerb),
    /// Show the members' builds, and raise the feature level
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeVerb),
    /// Manage a cluster that follows etcd or another cluster
    #[command(subcommand)]
    Standby(standby::StandbyVerb),
    /// Diagnose current and impending problems, and suggest remedies
    #[command(after_help = examples::DOCTOR)]
    Doctor {
        /// With -w json, also print the list of checks and each process's report
        #[arg(long)]
        full: bool,
        /// Also go through the checklist for production, and fail on a warning too
        #[arg(long)]
        production: bool,
    },
    /// Save the cluster's state, settings and events for a bug report, without secrets or values
    SupportBundle(support_bundle::SupportBundleArgs),
    /// Show and control predictions, recovery and tuning
    #[command(subcommand)]
    Advice(advice::AdviceVerb),
    /// Find faster batch, window, log and snapshot settings by experiment
    #[command(subcommand)]
    Tune(tune::TuneVerb),
    /// Show and back-test the load forecast
    #[command(subcommand)]
    Forecast(forecast::ForecastVerb),
    /// Show, explain and approve recoveries
    #[command(subcommand)]
    Recovery(advice::RecoveryVerb),
    /// Enable or disable authentication
    #[command(subcommand, alias = "au")]
    Auth(auth::AuthVerb),
    /// Check accountable members' signed statements for misbehaviour
    Audit(audit::AuditArgs),
    /// Manage users, their passwords and their roles
    #[command(subcommand)]
    User(user::UserVerb),
    /// Manage roles and their permissions
    #[command(subcommand, alias = "r")]
    Role(role::RoleVerb),
    /// Check the cluster's performance and memory use under load
    #[command(subcommand)]
    Check(check::CheckVerb),
    /// Mirror keys and their changes to another cluster
    MakeMirror(mirror::MirrorArgs),
    /// Plan the placement of prefixes and replicas from constraints and observed requests
    #[command(subcommand)]
    Place(place::PlaceVerb),
    /// Manage sites and the prefixes that they own and cache
    #[command(subcommand)]
    Site(sites::SiteVerb),
    /// Use a local cache and outbox on a device that is often offline
    Device(sites::device::DeviceArgs),
    /// Read and write keys of TiKV's raw API
    Raw(raw::RawArgs),
    /// Show, split, merge, move and back up regions
    #[command(subcommand, alias = "re")]
    Region(backup::RegionCommand),
    /// Show, drain and recover stores
    #[command(subcommand)]
    Store(store::StoreVerb),
    /// Show or change the quota, the retention and TiKV's settings, without restarts
    #[command(after_help = examples::SETTINGS)]
    Settings(settings::SettingsArgs),
    /// Show a TiKV transaction by its start timestamp, or read transactional keys
    Transaction(transaction::TransactionArgs),
}

/// See [`crate::run_ctl`].
pub(crate) fn run(
    program: Program,
    arguments: Vec<OsString>,
    whole_grammar: fn() -> clap::Command,
    restore: RestoreKeys,
) -> Result<(), CliError> {
    let parse = |arguments| syntax::parse(program.grammar(), arguments);
    let parsed = parse(arguments.clone()).or_else(|error| {
        verb_first(&program.grammar(), arguments).and_then(|moved| parse(moved).ok()).ok_or(error)
    });
    let Arguments { global, task } = match parsed {
        Ok(arguments) => arguments,
        Err(error) => return not_run(program, &error),
    };
    if program == Program::Quorate {
        hints::warn_of_unknown_variables();
    }
    match task {
        Task::Verb(verb) => {
            // `audit` has a `--trusted-root-file` of its own.
            let has_key = global.signing_key_file.is_some() || global.signing_cert_file.is_some();
            let global = if matches!(*verb, Verb::Snapshot(_) | Verb::Backup(_)) {
                whole_backup::unsigned(global)
            } else if !has_key && matches!(*verb, Verb::Audit(_)) {
                global.unsigned()
            } else {
                global
            };
            block_on(dispatch(&Session::new(program, global, "Password: ")?, *verb, restore))
        }
        Task::Version => Ok(output::line(ETCDCTL_VERSION)?),
        Task::Completion { shell } => match program {
            Program::Quorate => print_completion(shell, whole_grammar()),
            Program::Etcdctl => print_completion(shell, grammar().name("etcdctl")),
        },
        Task::Options => Ok(output::line(program.grammar().render_help())?),
    }
}

/// Moves the verb before all flags, since etcdctl also accepts a verb's own flags before the verb.
fn verb_first(grammar: &clap::Command, mut arguments: Vec<OsString>) -> Option<Vec<OsString>> {
    let is_flag = |word: &OsString| word.as_encoded_bytes().starts_with(b"-");
    let flag = arguments.iter().position(is_flag)?;
    // The value in `--consistency s` is also a verb's alias.
    let value = arguments.windows(2).position(|it| it == ["--consistency", "s"]).map(|at| at + 1);
    let is_verb = |(at, word)| Some(at) != value && grammar.find_subcommand(word).is_some();
    let verb = arguments.iter().enumerate().position(is_verb)?;
    let passed = arguments.get_mut(flag..=verb)?;
    // A word right after a flag may be that flag's value.
    let [.., before, _] = &*passed else { return None };
    if is_flag(before) && !before.as_encoded_bytes().contains(&b'=') {
        return None;
    }
    passed.rotate_right(1);
    Some(arguments)
}

/// The command's grammar, for completions and the manual.
pub fn grammar() -> clap::Command {
    syntax::grammar::<Arguments>()
}

/// Each verb is boxed on its own, so that no future holds the states of all of them.
fn dispatch(session: &Session, verb: Verb, restore: RestoreKeys) -> Work<'_> {
    match verb {
        Verb::Put(args) => Box::pin(kv::put(session, args)),
        Verb::Get(args) => Box::pin(kv::get(session, args)),
        Verb::Del(args) => Box::pin(kv::del(session, args)),
        Verb::Txn(args) => Box::pin(async move { txn::run(session, &args).await }),
        Verb::Watch(args) => Box::pin(watch::run(session, args)),
        Verb::History(args) => Box::pin(history::run(session, args, restore)),
        Verb::Undo(args) => Box::pin(undo::run(session, args, restore)),
        Verb::Du(args) => Box::pin(du::run(session, args)),
        Verb::Lease(verb) => Box::pin(lease::run(session, verb)),
        Verb::Compaction(args) => Box::pin(kv::compaction(session, args)),
        Verb::Endpoint(args) => Box::pin(endpoint::run(session, args)),
        Verb::Clients(args) => Box::pin(clients::run(session, args)),
        Verb::Lock(args) => Box::pin(concurrency::lock(session, args)),
        Verb::Elect(args) => Box::pin(concurrency::elect(session, args)),
        Verb::Alarm(verb) => Box::pin(alarm::run(session, verb)),
        Verb::Member(verb) => Box::pin(member::run(session, verb)),
        Verb::MoveLeader(args) => Box::pin(async move { move_leader::run(session, &args).await }),
        Verb::Backup(verb) => {
            remedies::on_failure(session, Needs::Backup, Box::pin(whole_backup::run(session, verb)))
        }
        Verb::Archive(verb) => Box::pin(archive::run(session, verb)),
        Verb::Snapshot(verb) => Box::pin(snapshot::run(session, verb)),
        Verb::Defrag(args) => Box::pin(maintenance::defrag(session, args)),
        Verb::Upgrade(verb) => Box::pin(upgrade::run(session, verb)),
        Verb::Downgrade(verb) => Box::pin(maintenance::downgrade(session, verb)),
        Verb::Doctor { full, production } => Box::pin(doctor::run(session, full, production)),
        Verb::SupportBundle(args) => Box::pin(support_bundle::run(session, args)),
        Verb::Advice(verb) => Box::pin(advice::run(session, verb)),
        Verb::Tune(verb) => Box::pin(tune::run(session, verb)),
        Verb::Forecast(verb) => Box::pin(forecast::run(session, verb)),
        Verb::Recovery(verb) => Box::pin(advice::recovery(session, verb)),
        Verb::Auth(verb) => Box::pin(auth::run(session, verb)),
        Verb::Audit(args) => Box::pin(audit::run(session, args)),
        Verb::User(verb) => Box::pin(user::run(session, verb)),
        Verb::Role(verb) => Box::pin(role::run(session, verb)),
        Verb::Check(verb) => Box::pin(check::run(session, verb)),
        Verb::MakeMirror(args) => Box::pin(mirror::run(session, args)),
        Verb::Place(verb) => Box::pin(place::run(session, verb)),
        Verb::Standby(verb) => Box::pin(standby::run(session, verb)),
        Verb::Site(verb) => Box::pin(sites::run(session, verb)),
        Verb::Device(args) => Box::pin(sites::device::run(session, args)),
        Verb::Raw(args) => {
            remedies::on_failure(session, Needs::Regions, Box::pin(raw::run(session, args)))
        }
        Verb::Region(verb) => Box::pin(backup::run(session, verb)),
        Verb::Settings(args) => Box::pin(settings::run(session, args)),
        Verb::Store(verb) => Box::pin(store::run(session, verb)),
        Verb::Transaction(args) => Box::pin(transaction::run(session, args)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verb_is_in_one_help_group() {
        assert_eq!(help::misplaced(&grammar(), GROUPS), [""; 0]);
    }

    #[test]
    fn examples_are_valid_command_lines() {
        let grammar = grammar();
        let texts = grammar.get_subcommands().filter_map(clap::Command::get_after_help);
        let text: String = texts.map(|text| text.to_string() + "\n").collect();
        let lines: Vec<_> =
            text.lines().filter_map(|it| it.strip_prefix("  quorate ctl ")).collect();
        assert!(lines.contains(&"doctor"), "{text}");
        for line in lines {
            let words = line.split(' ').take_while(|word| *word != "<").map(Into::into).collect();
            let parsed = syntax::parse::<Arguments>(Program::Quorate.grammar(), words);
            assert!(parsed.is_ok(), "{line}: {parsed:?}");
        }
    }

    #[test]
    fn help_has_headings_for_verbs_and_flags() {
        let help = Program::Quorate.grammar().render_help().to_string();
        for part in
            ["Usage: quorate ctl [OPTIONS] <COMMAND>\n\nKeys:\n  put ", "\nTLS:\n      --cacert "]
        {
            assert!(help.contains(part), "{help}");
        }
    }

    #[test]
    fn verb_is_found_behind_a_serializable_read() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        let moved = verb_first(&Program::Etcdctl.grammar(), words("etcdctl --consistency s get a"));
        assert_eq!(moved, Some(words("etcdctl get --consistency s a")));
    }
}
