//! `quorate ctl`: a command-line client with etcdctl's verbs, flags and formats.
//!
//! It works with any etcd. For the same responses it prints what etcdctl 3.7.1 prints, so scripts
//! see no difference; only its errors are more detailed. Each verb has one file with its flags,
//! requests and formats, in the folder of its topic: `keys`, `cluster`, `maintenance` or `auth`.
//!
//! `docs/book/ctl.md` lists what differs.

mod auth;
pub mod cluster;
mod doctor;
mod examples;
pub(crate) mod hints;
pub mod keys;
pub mod maintenance;
pub mod remedies;
pub mod settings;
mod support_bundle;
mod usage;

use std::ffi::OsString;

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use quorate_cli_common::{
    CliError,
    help::{self, Group},
    output,
};

use self::{
    auth::{quota, role, user},
    cluster::{clients, endpoint, member, move_leader, upgrade},
    keys::{concurrency, du, history, kv, lease, mirror, txn, undo, watch},
    maintenance::{alarm, check, snapshot},
};
use crate::{
    ETCDCTL_VERSION, Program, Work,
    args::{Global, syntax},
    block_on,
    client::session::Session,
    not_run, print_completion,
    slot::Slot,
    verb_table::{AddedVerbs, VerbTable},
};

/// The headings of `--help`. They mix the verbs of the core and of extensions.
pub(crate) static HEADINGS: Slot<&[Group<'static>]> = Slot::new();
pub(crate) static TABLES: Slot<Vec<&CtlVerbs>> = Slot::new();

/// Verbs that an extension adds to `quorate ctl`.
pub type CtlVerbs = VerbTable<RunVerb>;
type RunVerb = fn(Invocation<'_>) -> Result<(), CliError>;

/// A command line that names an extension's verb.
#[derive(Debug)]
pub struct Invocation<'a> {
    /// The name under which the binary was called.
    pub program: Program,
    /// The global flags, which the extension may change before it calls [`Invocation::run`].
    pub global: Global,
    /// The matches that hold the verb.
    pub matches: &'a ArgMatches,
}

impl Invocation<'_> {
    /// Parses the verb as a `T`, and runs it in a new session.
    pub fn run<T: FromArgMatches>(
        self,
        dispatch: fn(&Session, T) -> Work<'_>,
    ) -> Result<(), CliError> {
        let verb = match T::from_arg_matches(self.matches) {
            Ok(verb) => verb,
            Err(error) => return not_run(self.program, &error),
        };
        block_on(dispatch(&Session::new(self.program, self.global, "Password: ")?, verb))
    }
}

fn added_verbs() -> AddedVerbs<RunVerb> {
    AddedVerbs { tables: TABLES.all(), absent: |it| it.verbs }
}

impl Program {
    fn name(self) -> &'static str {
        match self {
            Self::Quorate => "quorate ctl",
            Self::Etcdctl => "etcdctl",
        }
    }

    /// The grammar that parses its arguments and prints its help.
    pub fn grammar(self) -> clap::Command {
        let grammar = grammar().name(self.name()).bin_name(self.name());
        // etcdctl parses flags after a lock's command as its own; `quorate ctl` passes them on.
        let command = |command: clap::Arg| command.trailing_var_arg(self == Self::Quorate);
        let grammar = grammar.mut_subcommand("lock", |lock| lock.mut_arg("command", command));
        let more = format!("Run `{} help <COMMAND>` for a command's own flags.", self.name());
        help::with_groups(grammar.after_help(more), HEADINGS.get().copied().unwrap_or_default())
    }
}

/// A client for Quorate and etcd, with etcdctl's verbs.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(flatten)]
    global: Global,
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
    #[command(alias = "t", after_help = examples::TXN)]
    Txn(txn::TxnArgs),
    /// Watch keys or prefixes for changes
    #[command(after_help = examples::WATCH)]
    Watch(watch::WatchArgs),
    /// Show who changed or deleted a key, and when
    #[command(after_help = examples::HISTORY)]
    History(history::HistoryArgs),
    /// Bring keys back to an earlier revision or time, from the history or from a backup
    #[command(after_help = examples::UNDO)]
    Undo(undo::UndoArgs),
    /// Show what takes the space: live data and history by prefix, and the largest keys
    #[command(after_help = examples::DU)]
    Du(du::DuArgs),
    /// Grant, renew, list and revoke leases
    #[command(subcommand, after_help = examples::LEASE)]
    Lease(lease::LeaseVerb),
    /// Compact the history up to a revision
    #[command(after_help = examples::COMPACTION)]
    Compaction(kv::CompactionArgs),
    /// Show the health, status, hashes and links of endpoints
    #[command(after_help = examples::ENDPOINT)]
    Endpoint(endpoint::EndpointArgs),
    /// Show the connected clients, with their watches and their slow or refused calls
    #[command(after_help = examples::CLIENTS)]
    Clients(clients::ClientsArgs),
    /// Acquire a named lock
    #[command(after_help = examples::LOCK)]
    Lock(concurrency::LockArgs),
    /// Campaign in or observe a leader election
    #[command(after_help = examples::ELECT)]
    Elect(concurrency::ElectArgs),
    /// List and disarm alarms
    #[command(subcommand)]
    Alarm(alarm::AlarmVerb),
    /// List, add, remove and replace members
    #[command(subcommand, after_help = examples::MEMBER)]
    Member(member::MemberVerb),
    /// Transfer leadership to another member
    #[command(after_help = examples::MOVE_LEADER)]
    MoveLeader(move_leader::MoveLeaderArgs),
    /// Save a backup of etcd's keys
    #[command(subcommand, alias = "s", after_help = examples::SNAPSHOT)]
    Snapshot(snapshot::SnapshotVerb),
    /// Defragment members to release free disk space
    Defrag(maintenance::DefragArgs),
    /// Downgrade an etcd cluster; Quorate refuses it
    #[command(subcommand, alias = "do")]
    Downgrade(maintenance::DowngradeVerb),
    /// Show the members' builds, and raise the feature level
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeVerb),
    /// Diagnose current and impending problems, and suggest remedies
    #[command(after_help = examples::DOCTOR)]
    Doctor {
        /// With -w json, also print the list of checks and each process's report
        #[arg(long)]
        full: bool,
        /// Also run the production checklist, and fail on warnings too
        #[arg(long)]
        production: bool,
    },
    /// Save the cluster's state, settings and events for a bug report, without secrets or values
    SupportBundle(support_bundle::SupportBundleArgs),
    /// Enable or disable authentication and role-based access control (RBAC)
    #[command(subcommand, alias = "au")]
    Auth(auth::AuthVerb),
    /// Manage users, their passwords and their roles (RBAC)
    #[command(subcommand, after_help = examples::USER)]
    User(user::UserVerb),
    /// Manage roles and their permissions (RBAC)
    #[command(subcommand, alias = "r", after_help = examples::ROLE)]
    Role(role::RoleVerb),
    /// Limit tenants: the space of a prefix, and the rate of a user
    #[command(subcommand, after_help = examples::QUOTA)]
    Quota(quota::QuotaVerb),
    /// Check the cluster's performance and memory use under load
    #[command(subcommand)]
    Check(check::CheckVerb),
    /// Mirror keys and their changes to another cluster
    #[command(after_help = examples::MAKE_MIRROR)]
    MakeMirror(mirror::MirrorArgs),
    /// Show or change the quota, the retention and TiKV's settings, without restarts
    #[command(after_help = examples::SETTINGS)]
    Settings(settings::SettingsArgs),
}

/// See [`crate::run_ctl`].
pub(crate) fn run(
    program: Program,
    arguments: &[OsString],
    whole_grammar: fn() -> clap::Command,
) -> Result<(), CliError> {
    let parse = |arguments| syntax::matches(program.grammar(), arguments);
    let parsed = parse(arguments.to_vec()).or_else(|error| {
        let moved = verb_first(&program.grammar(), arguments.to_vec());
        moved.and_then(|moved| parse(moved).ok()).ok_or(error)
    });
    let parsed = parsed.and_then(|matches| Ok((Arguments::from_arg_matches(&matches)?, matches)));
    let (Arguments { global }, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return usage::refuse(program, &error, arguments),
    };
    if program == Program::Quorate {
        hints::warn_of_unknown_variables();
    }
    run_verb(program, global, &matches, whole_grammar)
        .map_err(|error| usage::with_examples(program, &matches, error))
}

fn run_verb(
    program: Program,
    global: Global,
    matches: &ArgMatches,
    whole_grammar: fn() -> clap::Command,
) -> Result<(), CliError> {
    if let Some((run, matches)) = added_verbs().find(matches)? {
        return run(Invocation { program, global, matches });
    }
    let task = match Task::from_arg_matches(matches) {
        Ok(task) => task,
        Err(error) => return not_run(program, &error),
    };
    match task {
        Task::Verb(verb) => {
            let global =
                if matches!(*verb, Verb::Snapshot(_)) { global.for_backup() } else { global };
            block_on(dispatch(&Session::new(program, global, "Password: ")?, *verb))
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
    syntax::lenient(added_verbs().merge(Arguments::command(), Task::augment_subcommands))
}

/// Each verb is boxed on its own, so that no future holds the states of all of them.
fn dispatch(session: &Session, verb: Verb) -> Work<'_> {
    match verb {
        Verb::Put(args) => Box::pin(kv::put(session, args)),
        Verb::Get(args) => Box::pin(kv::get(session, args)),
        Verb::Del(args) => Box::pin(kv::del(session, args)),
        Verb::Txn(args) => Box::pin(async move { txn::run(session, &args).await }),
        Verb::Watch(args) => Box::pin(watch::run(session, args)),
        Verb::History(args) => Box::pin(history::run(session, args)),
        Verb::Undo(args) => Box::pin(undo::run(session, args)),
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
        Verb::Snapshot(verb) => Box::pin(snapshot::run(session, verb)),
        Verb::Defrag(args) => Box::pin(maintenance::defrag(session, args)),
        Verb::Upgrade(verb) => Box::pin(upgrade::run(session, verb)),
        Verb::Downgrade(verb) => Box::pin(maintenance::downgrade(session, verb)),
        Verb::Doctor { full, production } => Box::pin(doctor::run(session, full, production)),
        Verb::SupportBundle(args) => Box::pin(support_bundle::run(session, args)),
        Verb::Auth(verb) => Box::pin(auth::run(session, verb)),
        Verb::User(verb) => Box::pin(user::run(session, verb)),
        Verb::Role(verb) => Box::pin(role::run(session, verb)),
        Verb::Quota(verb) => Box::pin(quota::run(session, verb)),
        Verb::Check(verb) => Box::pin(check::run(session, verb)),
        Verb::MakeMirror(args) => Box::pin(mirror::run(session, args)),
        Verb::Settings(args) => Box::pin(settings::run(session, args)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let parsed = syntax::matches(Program::Quorate.grammar(), words);
            let parsed = parsed.and_then(|matches| Task::from_arg_matches(&matches));
            assert!(parsed.is_ok(), "{line}: {parsed:?}");
        }
    }

    #[test]
    fn verb_is_found_behind_a_serializable_read() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        let moved = verb_first(&Program::Etcdctl.grammar(), words("etcdctl --consistency s get a"));
        assert_eq!(moved, Some(words("etcdctl get --consistency s a")));
    }
}
