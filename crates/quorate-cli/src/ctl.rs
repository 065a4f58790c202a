//! `quorate ctl`: a client on the command line, with etcdctl's verbs, flags and formats.
//!
//! It speaks to any etcd. What it prints is what etcdctl 3.7.1 prints for the same answers, so that scripts can't tell;
//! errors say more where etcdctl's say little. Each verb has its file: its flags, its requests, its formats
//! ([`mod@print`] knows the formats' common parts).
//!
//! `docs/book/ctl.md` lists what differs.

mod alarm;
mod args;
mod auth;
pub(crate) mod bench;
mod channel;
mod check;
mod connector;
mod credentials;
mod dial_error;
mod endpoint;
pub(crate) mod go;
pub(crate) mod hints;
mod json;
mod kv;
mod lease;
mod maintenance;
mod member;
mod member_change;
mod member_wait;
mod metrics;
mod mirror;
mod move_leader;
pub(crate) mod offline;
mod print;
mod registry;
mod role;
mod session;
mod snapshot;
mod stop;
mod syntax;
pub(crate) mod top;
mod turn;
mod txn;
mod upgrade;
mod user;
mod watch;

use std::ffi::OsString;

use anyhow::Context;
use clap::{Parser, Subcommand};
use clap_complete::Shell;

use crate::{Failure, manual, output, version};
use args::Global;
pub(crate) use registry::Registry;
use session::Session;

/// etcdctl's exit codes, besides 1; and one of our own.
mod exit {
    /// The lease to keep alive is not there, or the password is wrong.
    pub(super) const CONNECTION: u8 = 2;
    /// What was read from standard input makes no sense.
    pub(super) const INPUT: u8 = 3;
    /// A value of a flag that is not known.
    pub(super) const FEATURE: u8 = 4;
    /// The server ended a watch.
    pub(super) const INTERRUPTED: u8 = 5;
    /// Nothing is wrong as far as one can see, and that is not far enough. Not one of etcdctl's.
    pub(super) const UNKNOWN: u8 = 7;
    /// Wrong number or form of arguments.
    pub(super) const ARGUMENTS: u8 = 128;
}

/// The name under which the binary was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    /// `quorate ctl`
    Quorate,
    /// A link named `etcdctl`: where scripts could tell the two apart, it does as etcdctl does.
    Etcdctl,
}

impl Program {
    fn name(self) -> &'static str {
        match self {
            Self::Quorate => "quorate ctl",
            Self::Etcdctl => "etcdctl",
        }
    }

    fn grammar(self) -> clap::Command {
        let grammar = grammar().name(self.name()).bin_name(self.name());
        // Flags behind a lock's command are etcdctl's own, but not ours.
        let command = |command: clap::Arg| command.trailing_var_arg(self == Self::Quorate);
        grammar.mut_subcommand("lock", |lock| lock.mut_arg("command", command))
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
    Ask(Box<Verb>),
    /// Say which version of etcdctl this stands for
    Version,
    /// Print a script that completes commands in a shell
    Completion { shell: Shell },
    /// List the flags of all commands
    Options,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Put the given key into the store
    Put(kv::PutArgs),
    /// Get the key or a range of keys
    Get(kv::GetArgs),
    /// Remove the specified key or range of keys
    Del(kv::DelArgs),
    /// Process all the requests in one transaction
    Txn(txn::TxnArgs),
    /// Watch events on keys or prefixes
    Watch(watch::WatchArgs),
    /// Lease related commands
    #[command(subcommand)]
    Lease(lease::LeaseVerb),
    /// Compact the event history
    Compaction(kv::CompactionArgs),
    /// Endpoint related commands
    Endpoint(endpoint::EndpointArgs),
    /// Acquires a named lock
    Lock(turn::LockArgs),
    /// Observes and participates in leader election
    Elect(turn::ElectArgs),
    /// Alarm related commands
    #[command(subcommand)]
    Alarm(alarm::AlarmVerb),
    /// Membership related commands
    #[command(subcommand)]
    Member(member::MemberVerb),
    /// Transfers leadership to another node in the cluster
    MoveLeader(move_leader::MoveLeaderArgs),
    /// Save a backup
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotVerb),
    /// Have members give free space back
    Defrag(maintenance::DefragArgs),
    /// Take the cluster back to an earlier version
    #[command(subcommand)]
    Downgrade(maintenance::DowngradeVerb),
    /// Show the members' builds, and raise the feature level
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeVerb),
    /// Turn authentication on and off
    #[command(subcommand)]
    Auth(auth::AuthVerb),
    /// Users, their passwords and roles
    #[command(subcommand)]
    User(user::UserVerb),
    /// Roles and their permissions
    #[command(subcommand)]
    Role(role::RoleVerb),
    /// Measure the cluster under load
    #[command(subcommand)]
    Check(check::CheckVerb),
    /// Copy keys and all their changes to another cluster
    MakeMirror(mirror::MirrorArgs),
}

/// Runs one command.
///
/// # Errors
/// With etcdctl's exit code.
pub(crate) fn run(program: Program, arguments: Vec<OsString>) -> Result<(), Failure> {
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
        Task::Ask(verb) => block_on(dispatch(&Session::new(program, global, "Password: ")?, *verb)),
        Task::Version => Ok(output::line(version::ETCDCTL)?),
        Task::Completion { shell } => match program {
            Program::Quorate => manual::print_completion(shell, manual::grammar()),
            Program::Etcdctl => manual::print_completion(shell, grammar().name("etcdctl")),
        },
        Task::Options => Ok(output::line(program.grammar().render_help())?),
    }
}

/// The same line with the verb before all flags: etcdctl takes a verb's own flags in front of it, too.
fn verb_first(grammar: &clap::Command, mut arguments: Vec<OsString>) -> Option<Vec<OsString>> {
    let is_flag = |word: &OsString| word.as_encoded_bytes().starts_with(b"-");
    let flag = arguments.iter().position(is_flag)?;
    let verb = arguments.iter().position(|word| grammar.find_subcommand(word).is_some())?;
    let passed = arguments.get_mut(flag..=verb)?;
    // Right behind a flag the word may be its value.
    let [.., before, _] = &*passed else { return None };
    if is_flag(before) && !before.as_encoded_bytes().contains(&b'=') {
        return None;
    }
    passed.rotate_right(1);
    Some(arguments)
}

/// Help was asked for, or the line makes no sense.
fn not_run(program: Program, error: &clap::Error) -> Result<(), Failure> {
    let text = error.to_string();
    match (program, text.strip_prefix("error: ")) {
        (Program::Quorate, _) if error.use_stderr() => Err(Failure::Usage(hints::explain(error))),
        (Program::Etcdctl, Some(problem)) => Err(args::coded(1, problem)),
        _ => Ok(output::line(text)?),
    }
}

/// Its verbs and flags, for completion and the manual.
pub(crate) fn grammar() -> clap::Command {
    syntax::grammar::<Arguments>()
}

fn block_on(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("start a runtime")?;
    let outcome = runtime.block_on(work);
    // A thread that still reads standard input must not hold the end back.
    runtime.shutdown_background();
    outcome
}

async fn dispatch(session: &Session, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Put(args) => kv::put(session, args).await,
        Verb::Get(args) => kv::get(session, args).await,
        Verb::Del(args) => kv::del(session, args).await,
        Verb::Txn(args) => txn::run(session, &args).await,
        Verb::Watch(args) => watch::run(session, args).await,
        Verb::Lease(verb) => lease::run(session, verb).await,
        Verb::Compaction(args) => kv::compaction(session, args).await,
        Verb::Endpoint(args) => endpoint::run(session, args).await,
        Verb::Lock(args) => turn::lock(session, args).await,
        Verb::Elect(args) => turn::elect(session, args).await,
        Verb::Alarm(verb) => alarm::run(session, verb).await,
        Verb::Member(verb) => member::run(session, verb).await,
        Verb::MoveLeader(args) => move_leader::run(session, &args).await,
        Verb::Snapshot(verb) => snapshot::run(session, verb).await,
        Verb::Defrag(args) => maintenance::defrag(session, args).await,
        Verb::Upgrade(verb) => upgrade::run(session, verb).await,
        Verb::Downgrade(verb) => maintenance::downgrade(session, verb).await,
        Verb::Auth(verb) => auth::run(session, verb).await,
        Verb::User(verb) => user::run(session, verb).await,
        Verb::Role(verb) => role::run(session, verb).await,
        Verb::Check(verb) => check::run(session, verb).await,
        Verb::MakeMirror(args) => mirror::run(session, args).await,
    }
}
