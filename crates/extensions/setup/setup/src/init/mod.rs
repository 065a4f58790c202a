//! `quorate init`: everything that a new cluster's hosts need, in one directory.
//!
//! | File | Holds |
//! |---|---|
//! | `pki/` | the authority, as `quorate pki init` writes it |
//! | `backup.key`, `backup.pub` | the key pair of the backups |
//! | `ctl.env` | the variables with which `ctl` and etcdctl act as root |
//! | `clients/NAME/` | one user's certificate, with the authority's |
//! | `hosts/NAME/` | one host's keys, configuration and unit, and the script that installs them |
//!
//! [`from_etcd`] writes the same for a cluster that takes etcd's place, with etcd's certificates.

mod from_etcd;
mod hosts;
mod renew;
mod texts;

use std::{
    ffi::OsString,
    fs::{self, File, Permissions},
    io::Write,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, ensure};
use clap::Parser;
use quorate_age::{BackupKeyPair, BackupKeySuite};
use quorate_archive_target::TargetUrl;
use quorate_cli_common::{CliError, output};
use quorate_etcd_kv::auth::ROOT;
use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory};
use quorate_vfs::{RealVfs, Vfs};

use self::{
    hosts::Host,
    texts::{Backups, Plan},
};

/// Every certificate of a member is also valid for these, so that tools work on its host.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The unit hides or protects these or makes them private, or they are the member's own.
const UNFIT_FOR_BACKUPS: &str = "/tmp /var/tmp /dev /run /var/run /home /root /boot /etc /proc /sys \
                                 /usr /var/lib/quorate /var/log/quorate";

const EXAMPLES: &str = "Examples:
  quorate init prod --hosts a=10.0.0.1,b=10.0.0.2,c=10.0.0.3 --backup-to s3://backups/prod
  quorate init prod --hosts db1.example,db2.example,db3.example --backup-to /mnt/nfs/prod
  quorate init prod --renew
  quorate init prod --from-etcd db1/etcd.service db2/etcd.service db3/etcd.service --backup-to /mnt/nfs/prod";

/// Write the keys, configurations and units of a new cluster, or plan the move from etcd
#[derive(Debug, Parser)]
#[command(name = "quorate init", after_help = EXAMPLES)]
struct Arguments {
    /// The output directory; it must be missing or empty
    directory: PathBuf,
    /// The members, as HOST or NAME=HOST. Clients use port 2379, or the one in HOST:PORT, and peers
    /// the next
    #[arg(long, required_unless_present_any = ["renew", "from_etcd"], value_delimiter = ',', value_parser = Host::parse)]
    hosts: Vec<Host>,
    /// A bucket, or the absolute path of a directory that all hosts share
    #[arg(long, required_unless_present = "renew", value_name = "TARGET")]
    backup_to: Option<String>,
    /// Further names and addresses at which clients reach any member, such as a load balancer's
    #[arg(long, value_delimiter = ',', value_name = "HOSTS")]
    shared_hosts: Vec<String>,
    /// Also issue certificates for these users
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    clients: Vec<String>,
    /// Validity of the TLS certificates, in days
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u64).range(1..=3650))]
    days: u64,
    /// For a rehearsal on this machine: keep files and data in the output directory, and write no
    /// units
    #[arg(long)]
    in_place: bool,
    /// Renew all certificates of members and users in a directory that this command has written
    #[arg(long, conflicts_with_all = ["hosts", "backup_to", "shared_hosts", "clients", "in_place"])]
    renew: bool,
    #[command(flatten)]
    etcd: from_etcd::Options,
}

impl Arguments {
    fn validity(&self) -> Duration {
        Duration::from_hours(24 * self.days)
    }
}

/// Its flags, for completion and the manual.
pub(crate) fn grammar() -> clap::Command {
    <Arguments as clap::CommandFactory>::command()
}

/// Writes the directory, and prints what to do with it.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let program = OsString::from("quorate init");
    let arguments = match Arguments::try_parse_from([program].into_iter().chain(arguments)) {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => return Err(CliError::Usage(error.to_string())),
        Err(help) => return Ok(output::line(help)?),
    };
    let Some(backup_to) = arguments.backup_to.as_deref().filter(|_| !arguments.renew) else {
        return Ok(output::line(renew::all(&arguments.directory, arguments.validity())?)?);
    };
    hosts::check(&arguments.hosts, &arguments.clients).map_err(CliError::Usage)?;
    if !arguments.in_place {
        hosts::check_installed(&arguments.hosts).map_err(CliError::Usage)?;
    }
    let backups = backup_directory(backup_to, arguments.in_place)
        .map(|directory| Backups { target: backup_to, directory })
        .map_err(|problem| CliError::Usage(format!("--backup-to: {problem}")))?;
    let directory = std::path::absolute(&arguments.directory).context("find the directory")?;
    let home = directory.to_str().context("the directory's path is not UTF-8")?;
    let token = format!("quorate-{:016x}", RealVfs.random().context("draw a cluster token")?);
    if arguments.etcd.is_given() {
        let plan = from_etcd::Move::plan(&arguments.etcd, home, token, backups);
        let plan = plan.map_err(CliError::Usage)?;
        create(&directory, |draft| write_move(draft, &plan))?;
        return Ok(output::line(plan.report(&arguments.directory.to_string_lossy()))?);
    }
    let (hosts, is_in_place) = (&*arguments.hosts, arguments.in_place);
    let plan = Plan { home, hosts, token, backups, is_in_place };
    create(&directory, |draft| write(draft, &arguments, &plan))?;
    if plan.hosts.len() < 3 {
        output::complain("warning: a cluster of fewer than three members survives no failure");
    }
    Ok(output::line(plan.next_steps(&arguments.directory.to_string_lossy()))?)
}

/// The directory that the unit must allow, if the target is one.
fn backup_directory(target: &str, is_in_place: bool) -> Result<Option<String>, String> {
    let TargetUrl::Directory(path) = TargetUrl::parse(target)? else { return Ok(None) };
    let text = path.to_string_lossy();
    // These need no quoting in a unit.
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+@=,".contains(c);
    let all_unfit = || UNFIT_FOR_BACKUPS.split(' ').filter(|_| !is_in_place);
    if !path.is_absolute() {
        Err("give the directory's absolute path on the hosts".to_owned())
    } else if path.iter().any(|part| part == "..") {
        Err("give the directory's path without ..".to_owned())
    } else if let Some(unfit) = all_unfit().find(|it| Path::new(it).starts_with(&path)) {
        Err(format!("the member could write to {unfit}: give a directory on a shared volume"))
    } else if let Some(unfit) = all_unfit().find(|it| path.starts_with(it)) {
        Err(format!("backups below {unfit} would not last: give a directory on a shared volume"))
    } else if let Some(other) = text.chars().find(|c| !is_plain(*c)) {
        Err(format!("the path has {other:?}: choose one of letters, digits and ._-+@=,"))
    } else {
        Ok(Some(text.into_owned()))
    }
}

/// Has `fill` write into a private draft, which becomes `directory` whole or not at all.
fn create(directory: &Path, fill: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let shown = directory.display();
    ensure!(
        !directory.exists() || fs::read_dir(directory).is_ok_and(|mut it| it.next().is_none()),
        "{shown} exists, and may hold the only keys of a cluster: choose another directory"
    );
    ensure!(
        directory.canonicalize().ok().is_none_or(|it| std::env::current_dir().ok() != Some(it)),
        "{shown} is the working directory, which would be replaced: name one below it"
    );
    let parent = directory.parent().context("the directory has no parent")?;
    let made = fs::create_dir_all(parent).and_then(|()| {
        let private = Permissions::from_mode(0o700);
        tempfile::Builder::new().prefix(".init-").permissions(private).tempdir_in(parent)
    });
    let mut draft = made.with_context(|| format!("create {shown}"))?;
    fill(draft.path())?;
    sync(draft.path())?;
    // A rename replaces an empty directory, and nothing else.
    fs::rename(draft.path(), directory).with_context(|| format!("create {shown}"))?;
    draft.disable_cleanup(true);
    sync(parent)
}

fn write(draft: &Path, arguments: &Arguments, plan: &Plan<'_>) -> anyhow::Result<()> {
    let pki = draft.join("pki");
    let applicants = applicants(arguments);
    PkiDirectory::init(&pki, &plan.token, false, &applicants)?;
    for Applicant { role, name, .. } in &applicants {
        let (issued, own) =
            if role.is_server() { ("members", "hosts") } else { ("clients", "clients") };
        let certificate = pki.join(issued).join(name).join("tls.crt");
        hand_out(&pki, &certificate, &draft.join(own).join(name))?;
    }
    let hosts = plan.hosts.iter().map(|host| {
        let mut files = vec![("quorate.yaml", plan.configuration(host))];
        if !plan.is_in_place {
            files.push(("quorate.service", texts::UNIT.to_owned()));
            files.push(("backups.conf", plan.backups.drop_in()));
            files.push(("install.sh", texts::INSTALL.to_owned()));
        }
        (&*host.name, files)
    });
    write_hosts(draft, &plan.profile(), hosts)
}

fn write_move(draft: &Path, plan: &from_etcd::Move<'_>) -> anyhow::Result<()> {
    fs::create_dir_all(draft.join("clients/root")).context("create clients/root")?;
    put(&draft.join("hook"), plan.hook().as_bytes(), 0o755)?;
    if let Some(text) = plan.cluster_configuration() {
        put(&draft.join("kubeadm.yaml"), text.as_bytes(), 0o644)?;
    }
    write_hosts(draft, &plan.profile(), plan.hosts())
}

/// Writes the backups' keys, the profile, and the files of each named host.
fn write_hosts<'h>(
    draft: &Path,
    profile: &str,
    hosts: impl Iterator<Item = (&'h str, Vec<(&'static str, String)>)>,
) -> anyhow::Result<()> {
    let pair = BackupKeyPair::generate(BackupKeySuite::Hybrid).context("generate a key")?;
    put(&draft.join("backup.key"), pair.private.as_bytes(), 0o600)?;
    put(&draft.join("backup.pub"), pair.public.as_bytes(), 0o644)?;
    put(&draft.join("ctl.env"), profile.as_bytes(), 0o644)?;
    for (host, files) in hosts {
        let home = draft.join("hosts").join(host);
        fs::create_dir_all(&home).with_context(|| format!("create {}", home.display()))?;
        put(&home.join("backup.pub"), pair.public.as_bytes(), 0o644)?;
        for (name, text) in files {
            let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
            put(&home.join(name), text.as_bytes(), mode)?;
        }
        sync(&home)?;
    }
    sync(&draft.join("clients"))?;
    sync(&draft.join("hosts"))
}

/// Copies a certificate of `pki`, its key and the authority's certificate to their holder's `home`.
fn hand_out(pki: &Path, certificate: &Path, home: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(home).with_context(|| format!("create {}", home.display()))?;
    let renewals = (2..u32::MAX).map(|serial| pki.join(format!("ca-{serial}.crt")));
    let authority = renewals.take_while(|it| it.exists()).last().unwrap_or(pki.join("ca.crt"));
    for (from, name, mode) in [
        (&*certificate.with_extension("key"), "tls.key", 0o600),
        (certificate, "tls.crt", 0o644),
        (&authority, "ca.crt", 0o644),
    ] {
        let content = fs::read(from).with_context(|| format!("read {}", from.display()))?;
        put(&home.join(name), &content, mode)?;
    }
    sync(home)
}

fn applicants(arguments: &Arguments) -> Vec<Applicant> {
    let applicant = |role, name: &str, hosts| Applicant {
        role,
        name: name.to_owned(),
        member_id: None,
        hosts,
        validity: arguments.validity(),
        suite: None,
    };
    let members = arguments.hosts.iter().map(|host| {
        let shared = arguments.shared_hosts.iter().map(String::as_str).chain(LOOPBACK);
        let others = shared.filter(|other| *other != host.address);
        let hosts = [&*host.address].into_iter().chain(others).map(str::to_owned);
        applicant(HolderRole::Member, &host.name, hosts.collect())
    });
    let users = arguments.clients.iter().map(String::as_str).filter(|user| *user != ROOT);
    let users = [ROOT].into_iter().chain(users);
    members.chain(users.map(|user| applicant(HolderRole::Client, user, Vec::new()))).collect()
}

fn put(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    let write = || -> anyhow::Result<()> {
        let parent = path.parent().context("it has no directory")?;
        let mut draft = tempfile::Builder::new()
            .permissions(Permissions::from_mode(mode))
            .tempfile_in(parent)?;
        draft.write_all(content)?;
        draft.as_file().sync_all()?;
        draft.persist(path)?;
        Ok(())
    };
    write().with_context(|| format!("write {}", path.display()))
}

fn sync(directory: &Path) -> anyhow::Result<()> {
    let synced = File::open(directory).and_then(|it| it.sync_all());
    synced.with_context(|| format!("sync {}", directory.display()))
}
