//! A host's `quorate.yaml`. It is written once, and is the operator's from then on: later runs change
//! single keys, and a new host's file is a copy of another's, so that no setting is dropped.

use std::path::Path;

use anyhow::{Result, anyhow, bail, ensure};
use quorate_cli_common::output::listed;
use quorate_daemon::flags::{read_text, yaml_documents};
use serde_json::{Map, Value};

use super::{Mode, description::Written};
use crate::init::{
    hosts::{Host, url},
    target::Backups,
    texts::yaml,
};

#[derive(Clone)]
pub(in crate::init) struct Configuration {
    /// The file, for errors.
    name: String,
    pub(in crate::init) content: String,
    keys: Map<String, Value>,
}

impl Configuration {
    pub(in crate::init) fn read(path: &Path) -> Result<Self> {
        Self::parse(path.display().to_string(), read_text(path).map_err(|why| anyhow!(why))?)
    }

    pub(in crate::init) fn parse(name: String, content: String) -> Result<Self> {
        match yaml_documents(&content, &name).map_err(|why| anyhow!(why))?.into_iter().next() {
            Some(Value::Object(keys)) => Ok(Self { name, content, keys }),
            _ => bail!("{name} is not a configuration: put it back"),
        }
    }

    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.keys.get(key)?.as_str()
    }

    /// This file without the lines of these keys.
    pub(super) fn without(self, keys: &[&str]) -> Result<Self> {
        let is_kept = |line: &&str| line.split_once(':').is_none_or(|it| !keys.contains(&it.0));
        Self::parse(self.name, self.content.split_inclusive('\n').filter(is_kept).collect())
    }

    /// The value of a key as on a command line. The server ignores the case of keys.
    pub(in crate::init) fn setting(&self, key: &str) -> Result<Option<String>> {
        let is_given =
            |(name, value): &(&String, &Value)| name.to_lowercase() == key && !value.is_null();
        let mut values = self.keys.iter().filter(is_given).map(|(_, value)| value);
        let plain = |it: &Value| it.as_str().map_or_else(|| it.to_string(), str::to_owned);
        let value = values.next();
        let is_unanimous = values.all(|it| Some(it) == value);
        ensure!(is_unanimous, "{}: {key} has two spellings that differ: remove one", self.name);
        Ok(value
            .map(|it| it.as_array().map_or_else(|| plain(it), |all| listed(all.iter().map(plain)))))
    }

    pub(super) fn is_on(&self, key: &str) -> bool {
        self.keys.get(key).is_some_and(|it| *it == true)
    }

    /// Replaces or adds the line of one key, and makes sure that the server reads nothing else anew.
    pub(in crate::init) fn set(&mut self, key: &str, value: impl Into<Value>) -> Result<()> {
        let value = value.into();
        let mut expected = self.keys.clone();
        if expected.insert(key.to_owned(), value.clone()).as_ref() == Some(&value) {
            return Ok(());
        }
        let line = format!("{key}: {value}");
        let start = format!("{key}:");
        let mut lines: Vec<_> = self.content.lines().collect();
        match lines.iter_mut().rfind(|it| it.starts_with(&start)) {
            Some(old) => *old = &line,
            None => lines.push(&line),
        }
        let changed = Self::parse(self.name.clone(), lines.join("\n") + "\n").ok();
        let changed = changed.filter(|it| it.keys == expected);
        *self = changed.ok_or_else(|| {
            anyhow!("{}: {key} cannot be changed: write it on one line of its own", self.name)
        })?;
        Ok(())
    }

    /// This file of the host `from`, for the host `to`.
    pub(super) fn moved(self, from: &Host, to: &Host) -> Result<Self> {
        let mut content = self
            .content
            .replace(&format!("/hosts/{}/", from.name), &format!("/hosts/{}/", to.name));
        let address = |host: &Host| {
            url(&host.address, 0).trim_start_matches("https").trim_end_matches('0').to_owned()
        };
        content = content.replace(&address(from), &address(to));
        let mut moved = Self::parse(self.name, content)?;
        for (key, step) in [("listen-client-urls", 0), ("listen-peer-urls", 1)] {
            let [old, new] = [from, to].map(|host| format!(":{}", host.port + step));
            let urls = moved.text(key).unwrap_or_default().split(',');
            let urls =
                listed(urls.map(|it| {
                    it.strip_suffix(&old).map_or(it.to_owned(), |it| format!("{it}{new}"))
                }));
            ensure!(
                urls.contains(&new),
                "{}: {key} lacks the member's port: write it as one text",
                moved.name
            );
            moved.set(key, urls)?;
        }
        moved.set("name", &*to.name)?;
        moved.set("advertise-client-urls", to.client_url())?;
        moved.set("initial-advertise-peer-urls", to.peer_url())?;
        Ok(moved)
    }

    /// The file of an initial member. `home` is the directory's absolute path.
    pub(super) fn first(
        home: &str,
        written: &Written,
        backups: &Backups<'_>,
        host: &Host,
    ) -> Result<Self> {
        let (files, data, listened) = if written.is_in_place {
            let files = format!("{home}/hosts/{}", host.name);
            (files.clone(), format!("{files}/data"), &*host.address)
        } else {
            // An address behind NAT cannot be bound, and a name may stand for loopback here.
            ("/etc/quorate".to_owned(), "/var/lib/quorate".to_owned(), "0.0.0.0")
        };
        let file = |name: &str| yaml(&format!("{files}/{name}"));
        let tls = format!(
            "  cert-file: {}\n  key-file: {}\n  trusted-ca-file: {}\n  client-cert-auth: true",
            file("tls.crt"),
            file("tls.key"),
            file("ca.crt")
        );
        let mode = written.wanted.mode;
        let of_mode = if mode.signs() {
            format!(
                "consensus: {}\ntrusted-root-file: {}\nsigning-cert-file: {}\nsigning-key-file: {}\n\n\
                 backup-dir: {}\nbackup-interval: 1h\nbackup-keep: 24\nbackup-encrypt-to: {}\n",
                mode.name(),
                file("root.pub"),
                file("signing.crt"),
                file("signing.key"),
                yaml(&backups.url()),
                file("backup.pub"),
            )
        } else {
            let tikv = if mode == Mode::Tikv { "tikv: true\n\n" } else { "" };
            format!("{tikv}{}", backups.settings(&format!("{files}/backup.pub")))
        };
        let content = format!(
            "# Keys are the flags of `quorate server --help`. After a change: quorate check-config FILE

name: {name}
data-dir: {data}

listen-client-urls: {listen_client}
advertise-client-urls: {client}
listen-peer-urls: {listen_peer}
initial-advertise-peer-urls: {peer}
# /metrics and the health checks, for those without a certificate:
# listen-metrics-urls: http://0.0.0.0:2381

# These count at the first start only. Later the unit refuses to bootstrap a cluster in an empty
# data-dir.
initial-cluster: {members}
initial-cluster-token: {token}
initial-cluster-state: new
initial-auth: true

client-transport-security:
{tls}
peer-transport-security:
{tls}
peer-require-bound-cert: true

quota-backend-bytes: 8GiB
auto-compaction-retention: 1h

{of_mode}",
            name = yaml(&host.name),
            data = yaml(&data),
            listen_client = yaml(&url(listened, host.port)),
            client = yaml(&host.client_url()),
            listen_peer = yaml(&url(listened, host.port + 1)),
            peer = yaml(&host.peer_url()),
            members = yaml(&initial_cluster(&written.wanted.hosts)),
            token = written.token,
        );
        Self::parse("quorate.yaml".to_owned(), content)
    }
}

/// The value of `initial-cluster`.
pub(super) fn initial_cluster<'h>(hosts: impl IntoIterator<Item = &'h Host>) -> String {
    listed(hosts.into_iter().map(|it| format!("{}={}", it.name, it.peer_url())))
}
