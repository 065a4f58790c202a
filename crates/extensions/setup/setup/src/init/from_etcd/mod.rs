//! `quorate init --from-etcd`: the files of a standby that takes the place of a running etcd.
//!
//! [`unit`] and [`pod`] read how each member of etcd is started. [`member`], [`directives`] and
//! [`pod_fields`] decide what carries over, and [`texts`] writes the files. The standby uses etcd's
//! hosts and certificates, and each of etcd's ports plus an offset. [`kubeadm`] gives a pod back to
//! kubeadm in the end. On the hosts, the plan's scripts leave their decisions to [`step`].

mod directives;
mod kubeadm;
mod member;
mod pod;
mod pod_fields;
mod source;
pub(super) mod step;
#[cfg(test)]
mod tests;
mod texts;
mod unit;
mod variables;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use clap::Args;
use quorate_cli_common::{flags::values, output::listed};

use self::{
    directives::UnitSettings,
    member::{CLIENT_LISTENERS, Member, shifted},
    source::{Source, Supervisor},
};
use super::target::Backups;
use quorate_daemon::flags::{of_etcd::EtcdSettings, read_text, yaml_documents};

/// The flags of a move.
#[derive(Debug, Args)]
#[command(next_help_heading = "From etcd")]
pub(super) struct Options {
    /// Plan the move from etcd, with one file of each member: the output of `systemctl cat`, a
    /// configuration file, or a static pod's manifest. Copy the files that it names beside it
    #[arg(long, num_args = 1.., value_name = "FILE")]
    #[arg(conflicts_with_all = ["hosts", "shared_hosts", "clients", "days", "in_place", "renew"])]
    from_etcd: Vec<PathBuf>,
    /// The name of etcd's systemd unit, if the given file does not show it; with a configuration
    /// file, the default is etcd.service
    #[arg(long, requires = "from_etcd", value_name = "NAME")]
    etcd_unit: Option<String>,
    /// Quorate's image, for static pods
    #[arg(long, requires = "from_etcd")]
    image: Option<String>,
    /// Listen this far above each of etcd's ports, and twice as far above its peer port
    #[arg(long, requires = "from_etcd", default_value_t = 100, value_name = "N")]
    port_offset: u16,
    /// Path on the hosts of the CA that verifies etcd's client port, if the peer certificate does
    /// not work at that port
    #[arg(long, requires = "from_etcd", value_name = "PATH")]
    source_cacert: Option<String>,
    /// Path on the hosts of a client certificate for etcd's client port
    #[arg(long, requires_all = ["source_key", "source_cacert"], value_name = "PATH")]
    source_cert: Option<String>,
    /// Path on the hosts of the private key of --source-cert
    #[arg(long, requires = "source_cert", value_name = "PATH")]
    source_key: Option<String>,
    /// Path on the hosts of a file with USER:PASSWORD of etcd's root, if authentication is on
    #[arg(long, requires = "from_etcd", value_name = "PATH")]
    source_credentials: Option<String>,
}

impl Options {
    pub(super) fn is_given(&self) -> bool {
        !self.from_etcd.is_empty()
    }
}

/// The planned move.
pub(super) struct Move<'a> {
    /// The absolute path of the output directory.
    home: &'a str,
    token: String,
    backups: Backups<'a>,
    image: &'a str,
    members: Vec<(Member, Urls)>,
}

/// The URLs of one member, and of the member of etcd on its host.
struct Urls {
    etcd_client: String,
    etcd_peer: String,
    client: String,
    peer: String,
    /// The URL at which etcd's members call it during the take-over, and the one that it binds.
    learner: (String, String),
    /// For each of `CLIENT_LISTENERS`.
    listen_clients: Vec<Vec<String>>,
    listen_peer: Vec<String>,
}

impl<'a> Move<'a> {
    /// Reads every member's files. An error names the file, and what it cannot carry over.
    pub(super) fn plan(
        options: &'a Options,
        home: &'a str,
        token: String,
        backups: Backups<'a>,
    ) -> Result<Self, String> {
        let files = &options.from_etcd;
        let named = |file: &Path, problem: String| match file.display().to_string() {
            name if problem.starts_with(&name) => problem,
            name => format!("{name}: {problem}"),
        };
        let members = files.iter().map(|file| {
            let member = read(file, options).and_then(|source| Member::of(source, options));
            member.map_err(|problem| named(file, problem))
        });
        let members = members.collect::<Result<Vec<_>, _>>()?;
        let urls = members.iter().zip(files).map(|(member, file)| {
            let others: Vec<_> = members.iter().filter(|it| !std::ptr::eq(*it, member)).collect();
            Urls::of(member, &others, options.port_offset.into()).map_err(|it| named(file, it))
        });
        let urls = urls.collect::<Result<Vec<_>, _>>()?;
        let has_pods = members.iter().any(|it| matches!(it.supervisor, Supervisor::Pod { .. }));
        let image = options.image.as_deref().unwrap_or_default();
        if has_pods == image.is_empty() {
            return Err(
                "give --image, with Quorate's image, if and only if etcd is a static pod".into()
            );
        }
        Ok(Self { home, token, backups, image, members: members.into_iter().zip(urls).collect() })
    }
}

fn read(file: &Path, options: &Options) -> Result<Source, String> {
    let text = read_text(file)?;
    let name = file.display().to_string();
    if unit::is_unit(&text) {
        return unit::read(file, &text, options.etcd_unit.as_deref());
    }
    if text.lines().any(|line| line.starts_with("ETCD_")) {
        return Err("this is an environment file: give the unit that reads it".to_owned());
    }
    let mut documents = yaml_documents(&text, &name)?;
    documents.retain(|document| !document.is_null());
    match &*documents {
        [] => Err("it is empty: copy it from the host again".to_owned()),
        [pod] if pod.get("kind").is_some() => pod::read(file, pod),
        _ => {
            let unit = unit::unit_name(options.etcd_unit.as_deref().unwrap_or("etcd"))?;
            let mut settings = EtcdSettings::of_file(&text, &name)?;
            settings.notes.push(format!(
                "{unit} was not read, so its limits and other directives are left out: to carry \
                 them over, plan from the output of `systemctl cat`"
            ));
            let supervisor = Supervisor::Unit {
                name: unit,
                drop_ins: Vec::new(),
                directives: UnitSettings::default(),
            };
            Ok(Source { settings, supervisor })
        }
    }
}

impl Urls {
    fn of(member: &Member, others: &[&Member], offset: u32) -> Result<Self, String> {
        if others.iter().any(|other| other.name == member.name) {
            return Err(format!("two members are named {}: give one file of each", member.name));
        }
        let etcd_client = member.own_url("advertise-client-urls", others)?;
        let etcd_peer = member.own_url("initial-advertise-peer-urls", others)?;
        let host = values::host_of(&etcd_peer);
        let is_near = |url: &String| values::host_of(url) == host;
        if others.iter().any(|it| it.urls("initial-advertise-peer-urls").iter().all(is_near)) {
            return Err(format!(
                "two members are on {host}, which has room for one: import instead"
            ));
        }
        let all = |flag| -> Result<Vec<_>, _> {
            member.urls(flag).iter().map(|url| shifted(url, offset)).collect()
        };
        let listeners = member.urls("listen-peer-urls").iter();
        let listeners =
            listeners.filter(|it| values::is_secure(it) == values::is_secure(&etcd_peer));
        let listeners: Vec<_> = listeners.collect();
        let bound = match &*listeners {
            [only] => Some(only),
            several => several.iter().find(|url| ***url == etcd_peer),
        };
        let bound = bound.ok_or_else(|| {
            format!("in the copy, leave in listen-peer-urls only the URL that serves {etcd_peer}")
        })?;
        let urls = Self {
            client: shifted(&etcd_client, offset)?,
            peer: shifted(&etcd_peer, offset)?,
            learner: (shifted(&etcd_peer, 2 * offset)?, shifted(bound, 2 * offset)?),
            listen_clients: CLIENT_LISTENERS.into_iter().map(all).collect::<Result<_, _>>()?,
            listen_peer: all("listen-peer-urls")?,
            etcd_client,
            etcd_peer,
        };
        let flags = CLIENT_LISTENERS.into_iter().chain(["listen-peer-urls"]);
        let taken = ports(flags.flat_map(|flag| member.urls(flag)));
        let own = ports(urls.beside_etcd());
        let learner = ports([&urls.learner.1]);
        let twice = taken
            .intersection(&own)
            .chain(learner.iter().filter(|it| taken.contains(*it) || own.contains(*it)));
        match listed(twice) {
            twice if twice.is_empty() => Ok(urls),
            twice => Err(format!("port {twice} would be used twice: give another --port-offset")),
        }
    }

    /// The URLs that it binds from its first start on.
    fn beside_etcd(&self) -> impl Iterator<Item = &String> {
        self.listen_clients.iter().flatten().chain(&self.listen_peer)
    }
}

fn ports<'u>(urls: impl IntoIterator<Item = &'u String>) -> BTreeSet<String> {
    urls.into_iter().filter_map(|url| Some(url.rsplit_once(':')?.1.to_owned())).collect()
}
