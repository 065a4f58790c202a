//! `quorate pki`: generates a cluster's keys and certificates.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{ArgGroup, Args, Parser, Subcommand};
use quorate_cli_common::{CliError, output};
use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory};
use quorate_keys::signing::SignatureSuite;

/// Generate a cluster's CA, mTLS certificates, root key and signing keys
#[derive(Debug, Parser)]
#[command(name = "quorate pki")]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Create a directory with a root key, a certificate authority (CA), and the mTLS certificates
    /// and keys of members and clients
    Init(Init),
    /// Issue keys for a member, store, client or proxy, or a member's next signing key
    Issue(Issue),
    /// Renew the X.509 CA for ten years, with the same key; issued certificates stay valid
    Renew(Renew),
    /// Revoke a member's signing key, with the root's signature
    Revoke(Revoke),
}

#[derive(Debug, Args)]
struct Init {
    /// The output directory; it must be missing or empty
    directory: PathBuf,
    /// Comma-separated member names; NAME=ID also binds the hexadecimal member id
    #[arg(long, required = true, value_delimiter = ',', value_parser = member)]
    members: Vec<(String, Option<u64>)>,
    /// Comma-separated user names of the clients
    #[arg(long, value_delimiter = ',', default_value = "root")]
    clients: Vec<String>,
    /// The cluster's --initial-cluster-token
    #[arg(long, default_value = "etcd-cluster")]
    cluster: String,
    /// Use ML-DSA-65 certificates, Ed25519 + ML-DSA-65 signing keys and an SLH-DSA root
    #[arg(long)]
    pq: bool,
    #[command(flatten)]
    terms: Terms,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("holder").required(true)))]
#[command(mut_arg("hosts", |hosts| hosts.default_value_if("renew", "true", None)))]
struct Issue {
    /// The directory created by `quorate pki init`
    directory: PathBuf,
    /// Issue a certificate and a signing key for this member
    #[arg(long, group = "holder", value_name = "NAME")]
    member: Option<String>,
    /// Issue a certificate for this store, which is not a member
    #[arg(long, group = "holder", value_name = "NAME")]
    store: Option<String>,
    /// Issue a client certificate for this user
    #[arg(long, group = "holder", value_name = "NAME")]
    client: Option<String>,
    /// Issue a client certificate that names no user, for `quorate grpc-proxy`
    #[arg(long, group = "holder", value_name = "NAME", conflicts_with = "member_id")]
    proxy: Option<String>,
    /// Issue the next signing key for this member
    #[arg(long, group = "holder", value_name = "NAME")]
    signing_key: Option<String>,
    /// Issue a key with which this user signs requests to a Byzantine-safe cluster
    #[arg(long, group = "holder", value_name = "NAME", conflicts_with_all = ["member_id", "renew"])]
    user: Option<String>,
    /// Issue a signing key for this administrator, who acts as root and may change members, users
    /// and roles
    #[arg(long, group = "holder", value_name = "NAME", conflicts_with_all = ["member_id", "renew"])]
    administrator: Option<String>,
    /// Also bind this hexadecimal member id, as printed by `ctl member add` and `member list`
    #[arg(long, conflicts_with_all = ["store", "client"], value_parser = member_id)]
    member_id: Option<u64>,
    /// Renew an existing TLS key and certificate; writes new files beside the old ones, and keeps
    /// the hosts and member id unless others are given
    #[arg(long, conflicts_with = "signing_key")]
    renew: bool,
    #[command(flatten)]
    terms: Terms,
}

#[derive(Debug, Args)]
struct Terms {
    /// Comma-separated host names and IP addresses of the members; NAME=HOST applies to one member
    /// only
    #[arg(long, value_delimiter = ',', default_value = "localhost,127.0.0.1,::1")]
    hosts: Vec<String>,
    /// Validity of the TLS certificates, in days; they end with the CA at the latest
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u64).range(1..=3650))]
    days: u64,
    /// Signature suite of the signing keys: ed25519 or ed25519+ml-dsa-65; by default the
    /// directory's
    #[arg(long)]
    suite: Option<SignatureSuite>,
}

#[derive(Debug, Args)]
struct Renew {
    /// The directory created by `quorate pki init`
    directory: PathBuf,
}

#[derive(Debug, Args)]
struct Revoke {
    /// The directory created by `quorate pki init`
    directory: PathBuf,
    /// The member's name
    #[arg(long)]
    member: String,
    /// Serial number of the signing key; the first is 1
    #[arg(long)]
    serial: u64,
}

/// Its verbs and flags, for completion and the manual.
pub(crate) fn grammar() -> clap::Command {
    <Arguments as clap::CommandFactory>::command()
}

/// Runs one verb, and prints what it wrote.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let program = OsString::from("quorate pki");
    let written = match Arguments::try_parse_from([program].into_iter().chain(arguments)) {
        Ok(Arguments { verb: Verb::Init(init) }) => init.run()?,
        Ok(Arguments { verb: Verb::Issue(issue) }) => issue.run()?,
        Ok(Arguments { verb: Verb::Renew(renew) }) => renew.run()?,
        Ok(Arguments { verb: Verb::Revoke(revoke) }) => revoke.run()?,
        Err(error) if error.use_stderr() => return Err(CliError::Usage(error.to_string())),
        Err(help) => return Ok(output::line(help)?),
    };
    Ok(output::line(format_args!("wrote {written}"))?)
}

impl Init {
    fn run(self) -> anyhow::Result<String> {
        let Self { directory, members, clients, cluster, pq, terms } = self;
        let applicants = (members.iter().map(|(name, id)| (HolderRole::Member, name, *id)))
            .chain(clients.iter().map(|name| (HolderRole::Client, name, None)))
            .map(|(role, name, id)| terms.applicant(role, name, id));
        let applicants: Vec<_> = applicants.collect();
        terms.check_hosts(&applicants)?;
        let root = PkiDirectory::init(&directory, &cluster, pq, &applicants)?.root_algorithm();
        let certificates = if pq { "ml-dsa-65" } else { "ecdsa-p256" };
        Ok(format!(
            "{}: cluster {cluster}, root {root}, certificates {certificates}\n\
             No member needs root.key or ca.key: keep them elsewhere.",
            directory.display()
        ))
    }
}

impl Issue {
    fn run(self) -> anyhow::Result<String> {
        if let Some(name) = self.user.as_ref().or(self.administrator.as_ref()) {
            let pki = PkiDirectory::open(&self.directory)?;
            let path = pki.issue_user(name, self.administrator.is_some(), self.terms.suite)?;
            return Ok(format!("{} and {}", path.display(), path.with_extension("key").display()));
        }
        let rotates = self.signing_key.is_some();
        let (role, name) = match (self.member.or(self.signing_key), self.store, self.proxy) {
            (Some(name), ..) => (HolderRole::Member, name),
            (None, Some(name), _) => (HolderRole::Store, name),
            (None, None, Some(name)) => (HolderRole::Proxy, name),
            (None, None, None) => (HolderRole::Client, self.client.unwrap_or_default()),
        };
        let applicant = self.terms.applicant(role, &name, self.member_id);
        self.terms.check_hosts(std::slice::from_ref(&applicant))?;
        let pki = PkiDirectory::open(&self.directory)?;
        let pair = |path: &Path| {
            format!("{} and {}", path.display(), path.with_extension("key").display())
        };
        let written = match (rotates, self.renew) {
            (true, _) => return Ok(pair(&pki.rotate(&applicant)?)),
            (false, true) => {
                let renewal = pki.renew(&applicant)?;
                if renewal.may_lack_id {
                    output::complain(
                        "warning: the last certificate is missing, so the new one binds only the \
                         name; to bind the id too, renew again with --member-id",
                    );
                }
                pair(&renewal.certificate)
            }
            (false, false) => pki.issue(&applicant)?.display().to_string(),
        };
        let left = pki.ca_validity();
        if left < applicant.validity {
            output::complain(format_args!(
                "warning: the certificate expires with the CA, in {}; `quorate pki renew {}` \
                 renews the CA",
                quorate_duties::span_text(left.as_secs()),
                self.directory.display()
            ));
        }
        Ok(written)
    }
}

impl Renew {
    fn run(self) -> anyhow::Result<String> {
        let [plain, endorsed] = PkiDirectory::open(&self.directory)?.renew_ca()?;
        Ok(format!(
            "{} and {}\n\
             Put them in place of the old CA in the trusted files of members and clients, in any order.",
            plain.display(),
            endorsed.display()
        ))
    }
}

impl Revoke {
    fn run(self) -> anyhow::Result<String> {
        let path = PkiDirectory::open(&self.directory)?.revoke(&self.member, self.serial)?;
        Ok(path.display().to_string())
    }
}

impl Terms {
    fn applicant(&self, role: HolderRole, name: &str, member_id: Option<u64>) -> Applicant {
        let hosts = self.hosts.iter().filter_map(|host| match host.split_once('=') {
            Some((owner, host)) => (owner == name).then(|| host.to_owned()),
            None => Some(host.clone()),
        });
        Applicant {
            role,
            name: name.to_owned(),
            member_id,
            hosts: hosts.collect(),
            validity: Duration::from_hours(24 * self.days),
            suite: self.suite,
        }
    }

    fn check_hosts(&self, applicants: &[Applicant]) -> anyhow::Result<()> {
        let servers = || applicants.iter().filter(|it| it.role.is_server());
        for (owner, _) in self.hosts.iter().filter_map(|host| host.split_once('=')) {
            let is_known = servers().any(|server| server.name == owner);
            anyhow::ensure!(is_known, "--hosts names {owner:?}, which is not among the members");
        }
        match servers().find(|server| server.hosts.is_empty() && !self.hosts.is_empty()) {
            Some(server) => anyhow::bail!("--hosts has no host for {:?}", server.name),
            None => Ok(()),
        }
    }
}

fn member(text: &str) -> Result<(String, Option<u64>), String> {
    match text.split_once('=') {
        Some((name, id)) => Ok((name.to_owned(), Some(member_id(id)?))),
        None => Ok((text.to_owned(), None)),
    }
}

fn member_id(text: &str) -> Result<u64, String> {
    let id = u64::from_str_radix(text, 16).ok().filter(|id| *id != 0);
    id.ok_or_else(|| format!("{text:?} is not a hexadecimal member id"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_first_certificate_is_for_loopback_by_default() {
        for (flags, count) in [("", 3), ("--renew", 0), ("--renew --hosts a", 1)] {
            let line = format!("pki issue dir --member a {flags}");
            let parsed = Arguments::try_parse_from(line.split_whitespace()).unwrap();
            let Verb::Issue(Issue { terms, .. }) = parsed.verb else { panic!("{line}") };
            assert_eq!(terms.hosts.len(), count, "{line}");
            terms.check_hosts(&[terms.applicant(HolderRole::Member, "a", None)]).unwrap();
        }
    }
}
