//! The member that takes the place of one member of etcd: which settings it keeps, and its URLs.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use quorate_cli_common::{flags::values, output::listed};
use serde_json::Value;

use super::{
    Options, pod,
    pod_fields::PodFields,
    source::{Source, Supervisor},
};
use quorate_daemon::flags::of_etcd::EtcdSettings;

use crate::init::hosts::is_plain;

/// The flags of a port that clients call. Only the first has a counterpart for a take-over.
pub(super) const CLIENT_LISTENERS: [&str; 3] =
    ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"];

/// Switches that cannot be carried over, with the way out.
const REFUSED_SWITCHES: [(&str, &str, &str); 3] = [
    ("force-new-cluster", "", "it is for one start only: remove it"),
    ("auto-tls", "cert-file", "its certificate cannot be verified: give etcd a cert-file"),
    ("peer-auto-tls", "peer-cert-file", "peers cannot be verified: give etcd a peer-cert-file"),
];

/// The port for etcd's members has one certificate, and takes every one of etcd's CA.
const REFUSED_FOR_PEERS: [&str; 4] = [
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-crl-file",
    "peer-client-cert-file",
];

/// One member.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) supervisor: Supervisor,
    /// etcd's lists of URLs, by flag.
    urls: BTreeMap<&'static str, Vec<String>>,
    /// The other settings that are carried over.
    pub(super) carried: BTreeMap<&'static str, Value>,
    /// The settings with which it reaches etcd.
    pub(super) towards_etcd: BTreeMap<&'static str, String>,
    /// For a unit, whose user cannot read etcd's keys: each copy's name, and its original.
    pub(super) copies: BTreeMap<String, String>,
    /// For a pod: the paths of the host that hold its keys.
    pub(super) mounted: BTreeSet<String>,
    /// For a pod: the rest of its manifest.
    pub(super) fields: PodFields,
    pub(super) notes: Vec<String>,
}

impl Member {
    /// Takes over the settings of `source`, or names the one that cannot be taken over.
    pub(super) fn of(source: Source, options: &Options) -> Result<Self, String> {
        let Source { mut settings, supervisor } = source;
        refuse(&settings)?;
        let name = settings.value("name").unwrap_or("default").to_owned();
        if !is_plain(&name) {
            return Err(format!(
                "the name {name:?} has more than letters, digits and ._-: rename it"
            ));
        }
        let data = ["data-dir", "wal-dir"].into_iter().filter_map(|flag| settings.value(flag));
        let data: Vec<_> = data.map(str::to_owned).collect();
        leave_out(&mut settings);
        let mut member = Self {
            name,
            supervisor,
            urls: urls(&settings)?,
            carried: BTreeMap::new(),
            towards_etcd: BTreeMap::new(),
            copies: BTreeMap::new(),
            mounted: BTreeSet::new(),
            fields: PodFields::default(),
            notes: std::mem::take(&mut settings.notes),
        };
        // A start would look for it in the list of members, which is written anew.
        settings.given.remove("initial-advertise-peer-urls");
        settings.check()?;
        for (flag, setting) in settings.given.iter().filter(|it| !it.0.ends_with("-urls")) {
            let named = |problem| format!("{}: {problem}", setting.place);
            let value = match &setting.items {
                _ if flag.ends_with("-file") => {
                    member.key(flag, &setting.value).map_err(named)?.into()
                }
                _ if *flag == "auth-token" => member.token(&setting.value).map_err(named)?.into(),
                Some(items) => items.clone().into(),
                None => setting.value.clone().into(),
            };
            member.carried.insert(flag, value);
        }
        member.reach_etcd(&settings, options)?;
        member.sort_supervisor(&data);
        Ok(member)
    }

    /// Notes what the unit or the pod has beyond etcd's settings, and Quorate's will lack.
    fn sort_supervisor(&mut self, data: &[String]) {
        let (left_out, whose, way_out) = match &self.supervisor {
            Supervisor::Unit { directives, .. } => {
                (&directives.left_out, "unit", "a drop-in of quorate.service")
            }
            Supervisor::Pod { manifest, .. } => {
                self.fields = PodFields::of(manifest, &self.mounted, data);
                let resources = self.fields.container.get("resources");
                let resources = resources.or_else(|| manifest.pointer("/spec/resources"));
                if resources.is_some_and(|it| *it != pod::default_resources()) {
                    self.notes.push(
                        "the standby has the resources of etcd's pod: until the take-over, each \
                         host needs room for both"
                            .to_owned(),
                    );
                }
                let way_out = "each host's quorate.json, but none that use etcd's ports or data";
                (&self.fields.left_out, "pod", way_out)
            }
        };
        if !left_out.is_empty() {
            self.notes.push(format!(
                "Quorate's own {whose} lacks these settings of etcd's: {}. Add those that it needs \
                 to {way_out}",
                left_out.join(", ").escape_debug()
            ));
        }
    }

    /// The path at which this member reads the file that etcd has at `path`.
    fn key(&mut self, name: &str, path: &str) -> Result<String, String> {
        if !path.starts_with('/') || path.ends_with([' ', '\\']) || path.contains(char::is_control)
        {
            return Err("in the copy, write the file's absolute path".to_owned());
        }
        if let Supervisor::Pod { mounts, .. } = &self.supervisor {
            let (path, mount) = pod::on_host(mounts, path).ok_or_else(|| {
                format!("no hostPath of the pod holds {path}: add one to the copy")
            })?;
            self.mounted.insert(mount.to_owned());
            return Ok(path);
        }
        self.copies.insert(name.to_owned(), path.to_owned());
        Ok(format!("/etc/quorate/keys/{name}"))
    }

    /// The value of `auth-token`, with the paths of its keys.
    fn token(&mut self, value: &str) -> Result<String, String> {
        let options = value.split(',').map(|option| match option.split_once('=') {
            Some((name @ ("pub-key" | "priv-key"), path)) => {
                Ok(format!("{name}={}", self.key(&format!("auth-token-{name}"), path)?))
            }
            _ => Ok(option.to_owned()),
        });
        options.collect::<Result<Vec<_>, String>>().map(listed)
    }

    /// Chooses the files with which the standby calls etcd's two ports.
    fn reach_etcd(&mut self, settings: &EtcdSettings, options: &Options) -> Result<(), String> {
        let is_secure = |flag| self.urls(flag).iter().any(|url| values::is_secure(url));
        let peers = is_secure("listen-peer-urls");
        let clients = is_secure("advertise-client-urls");
        for (own, flag) in [
            ("standby-cert-file", "peer-cert-file"),
            ("standby-key-file", "peer-key-file"),
            ("standby-trusted-ca-file", "peer-trusted-ca-file"),
        ] {
            if peers {
                let path = self.carried.get(flag).and_then(Value::as_str);
                let path =
                    path.ok_or_else(|| format!("peers use TLS without a {flag}: add one"))?;
                self.towards_etcd.insert(own, path.to_owned());
            }
        }
        let ca = settings.value("trusted-ca-file");
        let is_peer_accepted = peers
            && ca == settings.value("peer-trusted-ca-file")
            && !settings.given.keys().any(|flag| flag.starts_with("client-cert-allowed"));
        let is_complete =
            options.source_cacert.is_some() && (ca.is_none() || options.source_cert.is_some());
        if clients && !is_peer_accepted && !is_complete {
            return Err(
                "etcd's client port may refuse the peer certificate: give --source-cacert, \
                        and --source-cert and --source-key if it requires a certificate"
                    .to_owned(),
            );
        }
        for (own, path) in [
            ("standby-client-cert-file", &options.source_cert),
            ("standby-client-key-file", &options.source_key),
            ("standby-client-trusted-ca-file", &options.source_cacert),
            ("standby-credentials-file", &options.source_credentials),
        ] {
            let Some(path) = path else { continue };
            let path = self.key(own, path).map_err(|problem| format!("{path:?}: {problem}"))?;
            self.towards_etcd.insert(own, path);
        }
        Ok(())
    }

    /// etcd's URLs of a flag.
    pub(super) fn urls(&self, flag: &str) -> &[String] {
        self.urls.get(flag).map_or(&[], Vec::as_slice)
    }

    /// Of the URLs that etcd advertises in `flag`, the best that none of `others` has.
    pub(super) fn own_url(&self, flag: &str, others: &[&Self]) -> Result<String, String> {
        let is_own = |url: &&String| {
            let host = values::host_of(url);
            let is_address = host.parse::<IpAddr>().map(|it| !it.is_unspecified());
            is_address.unwrap_or_else(|_| is_plain(host))
                && !others.iter().any(|other| other.urls(flag).contains(url))
        };
        let best = self.urls(flag).iter().filter(is_own);
        best.min_by_key(|url| (is_loopback(url), !values::is_secure(url))).cloned().ok_or_else(
            || {
                format!(
                    "{flag} has no address of this member alone: in the copy, write the one that \
                 `etcdctl member list` shows, or give etcd one if that shows none"
                )
            },
        )
    }
}

fn is_loopback(url: &str) -> bool {
    let host = values::host_of(url);
    host.parse::<IpAddr>().map_or(host == "localhost", |it| it.is_loopback())
}

/// `url` with a port that is higher by `offset`.
pub(super) fn shifted(url: &str, offset: u32) -> Result<String, String> {
    let higher = url.rsplit_once(':').and_then(|(rest, port)| {
        let port = u16::try_from(port.parse::<u32>().ok()? + offset).ok()?;
        Some(format!("{rest}:{port}"))
    });
    higher.ok_or_else(|| format!("{url} has no port {offset} above it: lower --port-offset"))
}

fn refuse(settings: &EtcdSettings) -> Result<(), String> {
    for (flag, unless, way_out) in REFUSED_SWITCHES {
        if let Some(setting) = settings.given.get(flag)
            && values::boolean(&setting.value) == Ok(true)
            && settings.value(unless).is_none()
        {
            return Err(format!("{} is not carried over: {way_out}", setting.place));
        }
    }
    match REFUSED_FOR_PEERS.iter().find_map(|flag| settings.given.get(flag)) {
        Some(setting) => Err(format!(
            "{} would not hold at the port that etcd's members call: open that port to them alone, \
             remove the setting from the copy, and add it to the files that are written",
            setting.place
        )),
        None => Ok(()),
    }
}

/// Removes the settings that belong to etcd's own cluster and directories.
fn leave_out(settings: &mut EtcdSettings) {
    let EtcdSettings { given, notes } = settings;
    for (flag, setting) in given.iter().filter(|it| ["data-dir", "wal-dir"].contains(it.0)) {
        if setting.value.starts_with("/var/lib/rancher/") {
            notes.push(
                "k3s and RKE2 start etcd themselves, and have no unit for it: rewrite each host's \
                 script `etcd`, so that it stops and starts theirs"
                    .to_owned(),
            );
        }
        if !setting.value.starts_with("/var/lib/etcd") {
            notes.push(format!(
                "etcd's {flag} is {}: mount a disk as fast at /var/lib/quorate",
                setting.value
            ));
        }
    }
    let is_stream = |it: &str| ["default", "stderr", "stdout"].contains(&it);
    if given.get("log-outputs").is_some_and(|it| !it.value.split(',').all(is_stream)) {
        notes.push("log-outputs is left out: the log goes to the supervisor".to_owned());
    }
    let own = ["name", "data-dir", "wal-dir", "log-outputs", "logger", "force-new-cluster"];
    given.retain(|flag, _| {
        !own.contains(flag)
            && !flag.contains("log-rotation")
            && !["initial-cluster", "discovery"].iter().any(|it| flag.starts_with(it))
    });
}

fn urls(settings: &EtcdSettings) -> Result<BTreeMap<&'static str, Vec<String>>, String> {
    let local = |port| vec![format!("http://localhost:{port}")];
    let mut all = BTreeMap::from([
        ("listen-client-urls", local(2379)),
        ("advertise-client-urls", local(2379)),
        ("listen-peer-urls", local(2380)),
        ("initial-advertise-peer-urls", local(2380)),
    ]);
    for (flag, setting) in settings.given.iter().filter(|it| it.0.ends_with("-urls")) {
        let urls = values::urls(&setting.value).map_err(|it| format!("{}: {it}", setting.place))?;
        if urls.iter().any(|url| !url.starts_with("http")) {
            return Err(format!(
                "{}: a Unix socket is not carried over: move its clients to TCP, and remove it",
                setting.place
            ));
        }
        all.insert(flag, urls);
    }
    // An etcd with data needs no such flag, and k3s and RKE2 then write none.
    if !settings.given.contains_key("initial-advertise-peer-urls") {
        let listened = all.get("listen-peer-urls").into_iter().flatten();
        let own: Vec<_> = listened.filter(|url| !is_loopback(url)).cloned().collect();
        // Of several, only the list of members tells the one in use.
        if !own.is_empty() {
            all.insert(
                "initial-advertise-peer-urls",
                if own.len() == 1 { own } else { Vec::new() },
            );
        }
    }
    Ok(all)
}
