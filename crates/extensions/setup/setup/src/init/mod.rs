//! `quorate init`: everything that a cluster's hosts need, in one directory.
//!
//! | File | Holds |
//! |---|---|
//! | `cluster.yaml` | what is wanted; the operator edits it, and runs the command again |
//! | `description.yaml` | its users, CAs and repository, as the cluster records them |
//! | `pki/` | the CA, as `quorate pki init` writes it |
//! | `backup.key`, `backup.pub` | the key pair of the backups |
//! | `ctl.env` | the variables with which `ctl` and etcdctl act as root |
//! | `clients/NAME/` | one user's certificate, with the CA's |
//! | `hosts/NAME/` | one host's keys, configuration and unit, and the script that installs them |
//!
//! [`cluster`] keeps such a directory. [`from_etcd`] writes one without a description, for a
//! cluster that takes etcd's place with etcd's certificates.

mod cluster;
mod files;
mod from_etcd;
mod hosts;
pub(crate) mod install;
mod target;
mod texts;

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::Parser;
use quorate_age::{BackupKeyPair, BackupKeySuite};
use quorate_cli_common::{CliError, output};
use quorate_vfs::{RealVfs, Vfs};

use self::{
    cluster::{Act, DAYS, Description, Mode, User},
    files::Editor,
    hosts::Host,
    target::Backups,
};

const EXAMPLES: &str = "It prints the steps to take as a shell script. To change the cluster, edit cluster.yaml in the
directory, and run it again.

Examples:
  quorate init prod --hosts a=10.0.0.1,b=10.0.0.2,c=10.0.0.3 --backup-to 's3://backups/prod?region=eu-west-1'
  quorate init prod --hosts db1.example,db2.example,db3.example --backup-to /mnt/nfs/prod
  quorate init prod > steps && sh steps
  quorate init prod --replace db3
  quorate init prod --restore -- --to-time '2026-12-28 14:05 +01:00'
  quorate init prod --restore --drill t1,t2,t3
  quorate init prod --from-etcd db1/etcd.service db2/etcd.service db3/etcd.service --backup-to /mnt/nfs/prod";

/// The flags that describe a new cluster.
const NEW: [&str; 8] =
    ["hosts", "backup_to", "shared_hosts", "clients", "tikv", "consensus", "in_place", "from_etcd"];

/// Write and update a cluster's keys, configurations and units, or plan the move from etcd
#[derive(Debug, Parser)]
#[command(name = "quorate init", after_help = EXAMPLES)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
struct Arguments {
    /// The cluster's directory; for a new cluster it must be missing or empty
    directory: PathBuf,
    /// The members, as HOST or NAME=HOST. Clients use port 2379, or the one in HOST:PORT, and peers
    /// the next
    #[arg(long, requires = "backup_to", value_delimiter = ',', value_parser = Host::parse)]
    hosts: Vec<Host>,
    /// A bucket, or the absolute path of a directory on a network file system (NFS) that all hosts
    /// mount
    #[arg(long, value_name = "TARGET")]
    backup_to: Option<String>,
    /// Further names and addresses at which clients reach any member, such as a load balancer's
    #[arg(long, requires = "hosts", value_delimiter = ',', value_name = "HOSTS")]
    shared_hosts: Vec<String>,
    /// Users with certificates, as NAME, or NAME=PREFIX for one that may read and write that prefix
    #[arg(long, requires = "hosts", value_delimiter = ',', value_name = "NAMES", value_parser = User::parse)]
    clients: Vec<User>,
    /// Also serve TiKV's API
    #[arg(long, requires = "hosts", conflicts_with_all = ["consensus", "from_etcd"])]
    tikv: bool,
    /// Use a consensus mode in which members sign their messages, instead of plain Raft
    #[arg(long, requires = "hosts", conflicts_with = "from_etcd", value_parser = ["raft", "accountable", "bft"])]
    consensus: Option<String>,
    /// Validity of the TLS certificates, in days [default: 365]
    #[arg(long, value_parser = clap::value_parser!(u64).range(DAYS))]
    days: Option<u64>,
    /// For a rehearsal on this machine: keep files and data in the output directory, and write no
    /// units
    #[arg(long, requires = "hosts")]
    in_place: bool,
    /// Renew all certificates of members and users, and change nothing else
    #[arg(long, group = "act", conflicts_with_all = NEW)]
    renew: bool,
    /// Put a new, empty machine in the place of this lost host, at the same address
    #[arg(long, group = "act", conflicts_with_all = NEW, value_name = "NAME")]
    replace: Option<String>,
    /// Restore the cluster from its backups, or from this repository or file, as the hosts see it
    #[arg(long, group = "act", conflicts_with_all = NEW, value_name = "SOURCE")]
    #[arg(num_args = 0..=1, default_missing_value = "")]
    restore: Option<String>,
    /// Restore onto these other hosts, as a cluster of its own that cannot touch production
    #[arg(long, requires = "restore", value_delimiter = ',', value_name = "HOSTS")]
    #[arg(value_parser = Host::parse, conflicts_with_all = NEW, conflicts_with_all = ["renew", "replace"])]
    drill: Vec<Host>,
    /// Continue with this older copy of the directory, because the newer one is lost. Give the id
    /// of the last change, which init prints when it refuses the older copy
    #[arg(long, conflicts_with_all = NEW, conflicts_with = "drill", value_name = "CHANGE")]
    #[arg(value_parser = parse_change)]
    supersede: Option<String>,
    /// Flags of `quorate backup restore` that choose the restore point [default: --to-latest]
    #[arg(last = true, requires = "restore", value_name = "GOAL")]
    goal: Vec<String>,
    #[command(flatten)]
    etcd: from_etcd::Options,
}

fn parse_change(text: &str) -> Result<String, &'static str> {
    // The checksum in the id guards the facts after the first comma.
    let is_id = text.split(',').next().is_some_and(hosts::is_plain);
    is_id.then(|| text.to_owned()).ok_or("give the word that the refusal names")
}

impl Arguments {
    /// The new cluster that the flags describe, if they do.
    fn description(&self) -> Option<Description> {
        let mode = self.consensus.as_deref().and_then(Mode::parse);
        Some(Description {
            tikv_auth: self.tikv.then_some(true),
            users: self.clients.clone(),
            mode: mode.unwrap_or(if self.tikv { Mode::Tikv } else { Mode::Raft }),
            shared_hosts: self.shared_hosts.clone(),
            days: self.days.unwrap_or(365),
            ..Description::new(self.hosts.clone(), self.backup_to.clone()?)
        })
    }

    fn act(&self) -> Result<Act, CliError> {
        // The steps would stop production, and then restore nothing or write no backups.
        let is_own = |word: &&String| word.starts_with("--drill") || word.starts_with("--dry-run");
        if let Some(word) = self.goal.iter().find(is_own) {
            return Err(CliError::Usage(format!(
                "{word} cannot follow `--`: to try a restore, give --restore --drill HOSTS"
            )));
        }
        Ok(match (self.replace.clone(), self.restore.clone()) {
            _ if self.renew => Act::Renew { days: self.days },
            _ if self.days.is_some() => {
                return Err(CliError::Usage(
                    "--days needs --hosts or --renew: edit cluster.yaml".into(),
                ));
            }
            (Some(name), _) => Act::Replace(name),
            (_, Some(source)) => {
                Act::Restore { source, goal: self.goal.clone(), mark: new_token()? }
            }
            (None, None) => Act::Update,
        })
    }
}

/// Its flags, for completion and the manual.
pub(crate) fn grammar() -> clap::Command {
    <Arguments as clap::CommandFactory>::command()
}

/// Writes the directory, and prints what to do with it.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    if arguments.first().is_some_and(|first| first == from_etcd::step::FLAG) {
        return from_etcd::step::run(arguments);
    }
    let program = OsString::from("quorate init");
    let arguments = match Arguments::try_parse_from([program].into_iter().chain(arguments)) {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => return Err(CliError::Usage(error.to_string())),
        Err(help) => return Ok(output::line(help)?),
    };
    let directory = arguments.directory.clone();
    let printed = if arguments.etcd.is_given() {
        plan_move(&arguments)?
    } else if let Some(wanted) = arguments.description() {
        cluster::create(&directory, wanted, arguments.in_place)?
    } else if arguments.drill.is_empty() {
        cluster::update(&directory, &arguments.act()?, arguments.supersede.as_deref())?
    } else {
        cluster::drill(&directory, &arguments.drill, &arguments.act()?)?
    };
    Ok(output::line(printed)?)
}

fn new_token() -> anyhow::Result<String> {
    Ok(format!("quorate-{:016x}", RealVfs.random().context("draw a cluster token")?))
}

/// The absolute path of the directory.
fn home_of(directory: &Path) -> anyhow::Result<String> {
    let home = std::path::absolute(directory).context("find the directory")?;
    Ok(home.to_str().context("the directory's path is not UTF-8")?.trim_end_matches('/').to_owned())
}

fn plan_move(arguments: &Arguments) -> Result<String, CliError> {
    let target = arguments.backup_to.as_deref().ok_or_else(|| "a move needs one".to_owned());
    let backups = target.and_then(|it| Backups::new(it, false));
    let backups = backups.map_err(|problem| CliError::Usage(format!("--backup-to: {problem}")))?;
    let home = home_of(&arguments.directory)?;
    let plan = from_etcd::Move::plan(&arguments.etcd, &home, new_token()?, backups);
    let plan = plan.map_err(CliError::Usage)?;
    files::create(Path::new(&home), |draft| write_move(draft, &plan))?;
    Ok(plan.report(&arguments.directory.to_string_lossy()))
}

fn write_move(draft: &Path, plan: &from_etcd::Move<'_>) -> anyhow::Result<()> {
    fs::create_dir_all(draft.join("clients/root")).context("create clients/root")?;
    files::sync(&draft.join("clients"))?;
    let mut editor = Editor { root: draft, changed: Vec::new() };
    editor.write("hook", &plan.hook())?;
    if let Some(text) = plan.cluster_configuration() {
        editor.write("kubeadm.yaml", &text)?;
    }
    let pair = BackupKeyPair::generate(BackupKeySuite::Hybrid).context("generate a key")?;
    editor.write("backup.key", &pair.private)?;
    editor.write("backup.pub", &pair.public)?;
    editor.write("ctl.env", &plan.profile())?;
    for (host, files) in plan.hosts() {
        for (name, text) in files.into_iter().chain([("backup.pub", pair.public.clone())]) {
            editor.write(&format!("hosts/{host}/{name}"), &text)?;
        }
    }
    Ok(())
}
