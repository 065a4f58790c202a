//! `quorate ctl`: a client on the command line, with etcdctl's verbs, flags and formats.
//!
//! It speaks to any etcd. What it prints is what etcdctl 3.7.1 prints for the same answers, so that scripts can't tell;
//! errors say more where etcdctl's say little. Each verb has one file with its flags, requests and
//! formats, in the folder of its topic: `keys`, `cluster`, `maintenance`, `auth` or `tikv`.
//!
//! `docs/book/ctl.md` lists what differs.

pub(crate) mod advice;
pub(crate) mod audit;
mod auth;
pub(crate) mod cluster;
mod doctor;
mod forecast;
pub(crate) mod hints;
mod keys;
pub(crate) mod maintenance;
mod place;
pub(crate) mod sites;
pub(crate) mod tikv;
mod tune;
mod whole_backup;

use std::ffi::OsString;

use clap::{Parser, Subcommand};
use clap_complete::Shell;
use quorate_cli_common::{CliError, output};

use self::{
    auth::{role, user},
    cluster::{endpoint, member, move_leader, upgrade},
    keys::{concurrency, kv, lease, mirror, txn, watch},
    maintenance::{alarm, check, snapshot},
    tikv::{backup, raw, settings, store, transaction},
};
use crate::{
    ETCDCTL_VERSION, Program,
    args::{Global, syntax},
    block_on,
    client::session::Session,
    not_run, print_completion,
};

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
    #[command(alias = "p")]
    Put(kv::PutArgs),
    /// Get the key or a range of keys
    Get(kv::GetArgs),
    /// Remove the specified key or range of keys
    Del(kv::DelArgs),
    /// Process all the requests in one transaction
    // The aliases keep abbreviations that the verbs of TiKV's API would make ambiguous.
    #[command(alias = "t")]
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
    Lock(concurrency::LockArgs),
    /// Observes and participates in leader election
    Elect(concurrency::ElectArgs),
    /// Alarm related commands
    #[command(subcommand)]
    Alarm(alarm::AlarmVerb),
    /// Membership related commands
    #[command(subcommand)]
    Member(member::MemberVerb),
    /// Transfers leadership to another node in the cluster
    MoveLeader(move_leader::MoveLeaderArgs),
    /// Save everything that the cluster holds: etcd's keys and the regions
    #[command(subcommand)]
    Backup(whole_backup::WholeBackupVerb),
    /// Save a backup of etcd's keys
    #[command(subcommand, alias = "s")]
    Snapshot(snapshot::SnapshotVerb),
    /// Have members give free space back
    Defrag(maintenance::DefragArgs),
    /// Take the cluster back to an earlier version
    #[command(subcommand, alias = "do")]
    Downgrade(maintenance::DowngradeVerb),
    /// Show the members' builds, and raise the feature level
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeVerb),
    /// Say what is wrong with the cluster, or soon will be, and what to do
    Doctor {
        /// With -w json, print an object that also has what was checked and each process's report
        #[arg(long)]
        full: bool,
    },
    /// Show and steer predictions, recovery and tuning
    #[command(subcommand)]
    Advice(advice::AdviceVerb),
    /// Find faster batch, window, log and snapshot settings by experiment
    #[command(subcommand)]
    Tune(tune::TuneVerb),
    /// Show and back-test the forecast of the load
    #[command(subcommand)]
    Forecast(forecast::ForecastVerb),
    /// Show, explain and approve recoveries
    #[command(subcommand)]
    Recovery(advice::RecoveryVerb),
    /// Turn authentication on and off
    #[command(subcommand, alias = "au")]
    Auth(auth::AuthVerb),
    /// Look for misdeeds among the signed statements of accountable members
    Audit(audit::AuditArgs),
    /// Users, their passwords and roles
    #[command(subcommand)]
    User(user::UserVerb),
    /// Roles and their permissions
    #[command(subcommand, alias = "r")]
    Role(role::RoleVerb),
    /// Measure the cluster under load
    #[command(subcommand)]
    Check(check::CheckVerb),
    /// Copy keys and all their changes to another cluster
    MakeMirror(mirror::MirrorArgs),
    /// Plan where prefixes and replicas should be, by constraints and observed requests
    #[command(subcommand)]
    Place(place::PlaceVerb),
    /// Sites, and the prefixes that they own and cache
    #[command(subcommand)]
    Site(sites::SiteVerb),
    /// A cache and an outbox in a local file, for a device that is often offline
    Device(sites::device::DeviceArgs),
    /// Keys of TiKV's raw API
    Raw(raw::RawArgs),
    /// Show, split, merge and move the regions of TiKV's API
    #[command(subcommand, alias = "re")]
    Region(backup::RegionCommand),
    /// Show and drain the stores of regions
    #[command(subcommand)]
    Store(store::StoreVerb),
    /// Show or change the settings that all stores of regions share
    Settings(settings::SettingsArgs),
    /// Show a transaction of TiKV's API by its start timestamp
    Transaction(transaction::TransactionArgs),
}

/// Runs one command. `whole_grammar` gives that of all of `quorate`, for `ctl completion`.
///
/// # Errors
/// With etcdctl's exit code.
pub fn run(
    program: Program,
    arguments: Vec<OsString>,
    whole_grammar: fn() -> clap::Command,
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
        Task::Ask(verb) => block_on(dispatch(&Session::new(program, global, "Password: ")?, *verb)),
        Task::Version => Ok(output::line(ETCDCTL_VERSION)?),
        Task::Completion { shell } => match program {
            Program::Quorate => print_completion(shell, whole_grammar()),
            Program::Etcdctl => print_completion(shell, grammar().name("etcdctl")),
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

/// Its verbs and flags, for completion and the manual.
pub fn grammar() -> clap::Command {
    syntax::grammar::<Arguments>()
}

async fn dispatch(session: &Session, verb: Verb) -> Result<(), CliError> {
    match verb {
        Verb::Put(args) => kv::put(session, args).await,
        Verb::Get(args) => kv::get(session, args).await,
        Verb::Del(args) => kv::del(session, args).await,
        Verb::Txn(args) => txn::run(session, &args).await,
        Verb::Watch(args) => watch::run(session, args).await,
        Verb::Lease(verb) => lease::run(session, verb).await,
        Verb::Compaction(args) => kv::compaction(session, args).await,
        Verb::Endpoint(args) => endpoint::run(session, args).await,
        Verb::Lock(args) => concurrency::lock(session, args).await,
        Verb::Elect(args) => concurrency::elect(session, args).await,
        Verb::Alarm(verb) => alarm::run(session, verb).await,
        Verb::Member(verb) => member::run(session, verb).await,
        Verb::MoveLeader(args) => move_leader::run(session, &args).await,
        Verb::Backup(verb) => Box::pin(whole_backup::run(session, verb)).await,
        Verb::Snapshot(verb) => snapshot::run(session, verb).await,
        Verb::Defrag(args) => maintenance::defrag(session, args).await,
        Verb::Upgrade(verb) => upgrade::run(session, verb).await,
        Verb::Downgrade(verb) => maintenance::downgrade(session, verb).await,
        Verb::Doctor { full } => doctor::run(session, full).await,
        Verb::Advice(verb) => advice::run(session, verb).await,
        Verb::Tune(verb) => tune::run(session, verb).await,
        Verb::Forecast(verb) => forecast::run(session, verb).await,
        Verb::Recovery(verb) => advice::recovery(session, verb).await,
        Verb::Auth(verb) => auth::run(session, verb).await,
        Verb::Audit(args) => audit::run(session, args).await,
        Verb::User(verb) => user::run(session, verb).await,
        Verb::Role(verb) => role::run(session, verb).await,
        Verb::Check(verb) => check::run(session, verb).await,
        Verb::MakeMirror(args) => mirror::run(session, args).await,
        Verb::Place(verb) => place::run(session, verb).await,
        Verb::Site(verb) => sites::run(session, verb).await,
        Verb::Device(args) => sites::device::run(session, args).await,
        Verb::Raw(args) => raw::run(session, args).await,
        Verb::Region(verb) => backup::run(session, verb).await,
        Verb::Settings(args) => settings::run(session, args).await,
        Verb::Store(verb) => store::run(session, verb).await,
        Verb::Transaction(args) => transaction::run(session, args).await,
    }
}
