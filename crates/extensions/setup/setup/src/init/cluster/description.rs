//! `cluster.yaml`, which says what is wanted, and the record of what the files were written for.
//!
//! The format is in `docs/formats/init.md`.

use std::{ops::RangeInclusive, path::Path};

use anyhow::anyhow;
use quorate_daemon::flags::{read_text, repeated_yaml_key, yaml_documents};
use quorate_etcd_kv::auth::ROOT;
use serde_json::{Map, Value};

use super::tenants::{self, Tenants};
use crate::init::{
    hosts::{self, Host},
    target::Backups,
    texts::yaml,
};

/// The validity of certificates.
pub(in crate::init) const DAYS: RangeInclusive<u64> = 1..=3650;
/// The values of the counters, which the operator raises.
const SERIALS: RangeInclusive<u64> = 1..=9999;
const BFT_HOSTS_MIN: usize = 4;
const FORMAT: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::init) enum Mode {
    Raft,
    /// Raft, with a store on each member.
    Tikv,
    Accountable,
    Bft,
}

impl Mode {
    pub(in crate::init) fn parse(text: &str) -> Option<Self> {
        [Self::Raft, Self::Tikv, Self::Accountable, Self::Bft]
            .into_iter()
            .find(|it| it.name() == text)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Tikv => "tikv",
            Self::Accountable => "accountable",
            Self::Bft => "bft",
        }
    }

    /// Such members have signing keys, and do not archive.
    pub(super) fn signs(self) -> bool {
        matches!(self, Self::Accountable | Self::Bft)
    }
}

/// A user with a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::init) struct User {
    pub(super) name: String,
    /// All that its role of the same name may read and write. `None`: its rights are given by hand.
    pub(super) prefix: Option<String>,
}

impl User {
    /// Parses `NAME[=PREFIX]`.
    pub(in crate::init) fn parse(text: &str) -> Result<Self, String> {
        let (name, prefix) = text.split_once('=').map_or((text, None), |it| (it.0, Some(it.1)));
        let is_word =
            |it: &str| !it.is_empty() && !it.starts_with('-') && !it.contains(char::is_control);
        if !is_word(name) || name.starts_with('.') || name.contains(['/', ' ']) {
            Err("a user's name has no slash or space, and begins with no dot or hyphen".to_owned())
        } else if prefix.is_some_and(|it| !is_word(it) || name == ROOT) {
            Err("write NAME=PREFIX, such as app=/app/; root has all rights".to_owned())
        } else {
            Ok(Self { name: name.to_owned(), prefix: prefix.map(str::to_owned) })
        }
    }

    pub(super) fn text(&self) -> String {
        self.prefix.as_ref().map_or_else(|| self.name.clone(), |it| format!("{}={it}", self.name))
    }
}

/// What is wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::init) struct Description {
    pub(in crate::init) hosts: Vec<Host>,
    pub(in crate::init) users: Vec<User>,
    pub(in crate::init) tenants: Tenants,
    /// Whether TiKV's API enforces users and roles. `None` leaves that to the operator.
    pub(in crate::init) tikv_auth: Option<bool>,
    pub(in crate::init) backup_to: String,
    pub(in crate::init) mode: Mode,
    pub(in crate::init) shared_hosts: Vec<String>,
    pub(in crate::init) days: u64,
    pub(in crate::init) certificates: u64,
    /// The trusted ones. The first certifies the members, and the last the users.
    pub(in crate::init) authorities: RangeInclusive<u64>,
    pub(in crate::init) backup_key: u64,
}

impl Description {
    pub(in crate::init) fn new(hosts: Vec<Host>, backup_to: String) -> Self {
        Self {
            hosts,
            users: Vec::new(),
            tenants: Tenants::default(),
            tikv_auth: None,
            backup_to,
            mode: Mode::Raft,
            shared_hosts: Vec::new(),
            days: 365,
            certificates: 1,
            authorities: 1..=1,
            backup_key: 1,
        }
    }

    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        Keys::read(path, Self::take)
    }

    fn take(keys: &mut Keys) -> Result<Self, String> {
        let mode =
            |text: &str| Mode::parse(text).ok_or("give raft, tikv, accountable or bft".into());
        let authorities = keys.take("authorities")?;
        let numbers = authorities
            .as_array()
            .map(|all| all.iter().map(Value::as_u64).collect::<Option<Vec<_>>>());
        let authorities = match numbers.flatten().as_deref() {
            Some(&[only]) if SERIALS.contains(&only) => only..=only,
            Some(&[old, new]) if SERIALS.contains(&old) && new == old + 1 => old..=new,
            _ => return Err("authorities: give one number, or it and the next, as [1, 2]".into()),
        };
        Ok(Self {
            hosts: keys.list("hosts", Host::parse)?,
            users: keys.list("users", User::parse)?,
            tenants: keys.optional("tenants", tenants::parse)?.unwrap_or_default(),
            tikv_auth: keys
                .optional("tikv-auth", |it| it.as_bool().ok_or("give true or false".into()))?,
            backup_to: keys.text("backup-to", |it| Ok(it.to_owned()))?,
            mode: keys.text("mode", mode)?,
            shared_hosts: keys.list("shared-hosts", |it| Ok(it.to_owned()))?,
            days: keys.number("days", DAYS)?,
            certificates: keys.number("certificates", SERIALS)?,
            authorities,
            backup_key: keys.number("backup-key", SERIALS)?,
        })
    }

    /// Refuses what no cluster could be.
    pub(super) fn check(&self, is_in_place: bool) -> Result<(), String> {
        let users: Vec<_> = self.users.iter().map(|it| it.name.as_str()).collect();
        let hosts_min = if self.mode == Mode::Bft { BFT_HOSTS_MIN } else { 1 };
        if self.hosts.len() < hosts_min {
            return Err(format!(
                "this cluster needs {hosts_min} or more hosts: list them in --hosts or hosts"
            ));
        }
        if let Some((_, name)) = users
            .iter()
            .enumerate()
            .find(|(at, it)| users.iter().take(*at).any(|other| other == *it))
        {
            return Err(format!("the user {name} is given twice: keep one"));
        }
        let is_host = |it: &&String| {
            let name = it.strip_prefix("*.").unwrap_or(it);
            it.parse::<std::net::IpAddr>().is_ok()
                || (hosts::is_plain(name) && name.split('.').all(|it| !it.is_empty()))
        };
        if let Some(other) = self.shared_hosts.iter().find(|it| !is_host(it)) {
            return Err(format!(
                "{other:?} is not a host name or IP address; give it without scheme and port"
            ));
        }
        tenants::check(self)?;
        hosts::check(&self.hosts, &users)?;
        if !is_in_place {
            hosts::check_installed(&self.hosts)?;
        }
        Backups::new(&self.backup_to, is_in_place)
            .map(drop)
            .map_err(|it| format!("--backup-to: {it}"))
    }

    /// Root, and then the others.
    pub(super) fn user_names(&self) -> impl Iterator<Item = &str> {
        let others = self.users.iter().map(|it| it.name.as_str()).filter(|it| *it != ROOT);
        [ROOT].into_iter().chain(others)
    }

    pub(super) fn to_yaml(&self) -> String {
        let Self { mode, days, certificates, backup_key, .. } = self;
        format!(
            "# What is wanted. After a change, run `quorate init` on this directory, and take its steps.

# HOST or NAME=HOST. Add one to grow; delete one to retire it.
hosts: {hosts}
# NAME, or NAME=PREFIX for a user that may read and write that prefix and nothing else.
users: {users}
{tenants}backup-to: {backup_to}
# raft, tikv, accountable or bft. Later, only raft can become tikv.
mode: {mode}
# Further names of any member, such as a load balancer's.
shared-hosts: {shared_hosts}

# Raise a number to replace those keys. New certificates last so many days.
certificates: {certificates}
days: {days}
backup-key: {backup_key}
# The certificate authorities (CAs). To replace the CA, add the next number, give the users their
# new files, and then delete the former number.
authorities: {authorities:?}
",
            hosts = list(self.hosts.iter().map(Host::text)),
            users = list(self.users.iter().map(User::text)),
            tenants = tenants::to_yaml(self),
            backup_to = yaml(&self.backup_to),
            mode = mode.name(),
            shared_hosts = list(self.shared_hosts.iter().cloned()),
            authorities = self.authorities.clone().collect::<Vec<_>>(),
        )
    }
}

/// What the directory's files were last written for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) wanted: Description,
    pub(super) token: String,
    pub(super) is_in_place: bool,
    /// Those that the description once had. Only they are ever taken out of the cluster.
    pub(super) retired_hosts: Vec<Host>,
    pub(super) retired_users: Vec<String>,
}

impl Written {
    pub(super) fn new(wanted: Description, token: String, is_in_place: bool) -> Self {
        Self { wanted, token, is_in_place, retired_hosts: Vec::new(), retired_users: Vec::new() }
    }

    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        Keys::read(path, |keys| {
            if keys.take("format")? != FORMAT {
                return Err("it has a later format: use the release that wrote it".to_owned());
            }
            Ok(Self {
                wanted: Description::take(keys)?,
                token: keys.text("token", |it| Ok(it.to_owned()))?,
                is_in_place: keys.take("in-place")? == true,
                retired_hosts: keys.list("retired-hosts", Host::parse)?,
                retired_users: keys.list("retired-users", |it| Ok(it.to_owned()))?,
            })
        })
    }

    /// The record once the files are written for `wanted`.
    pub(super) fn next(&self, wanted: Description) -> Self {
        let hosts = self.retired_hosts.iter().chain(&self.wanted.hosts);
        let users = self.retired_users.iter().map(String::as_str).chain(self.wanted.user_names());
        let users = users.filter(|user| wanted.user_names().all(|it| it != *user));
        Self {
            retired_hosts: hosts.filter(|it| !wanted.hosts.contains(it)).cloned().collect(),
            retired_users: users.map(str::to_owned).collect(),
            wanted,
            token: self.token.clone(),
            is_in_place: self.is_in_place,
        }
    }

    pub(super) fn to_yaml(&self) -> String {
        let wanted = self.wanted.to_yaml();
        let wanted: Vec<_> =
            wanted.lines().filter(|it| !it.is_empty() && !it.starts_with('#')).collect();
        format!(
            "# What the files here were written for. Edit cluster.yaml, and not this file.\n\
             format: {FORMAT}\n{}\ntoken: {}\nin-place: {}\nretired-hosts: {}\nretired-users: {}\n",
            wanted.join("\n"),
            yaml(&self.token),
            self.is_in_place,
            list(self.retired_hosts.iter().map(Host::text)),
            list(self.retired_users.iter().cloned()),
        )
    }
}

/// A list of YAML, with quotes only where a word would be read otherwise.
fn list(items: impl Iterator<Item = String>) -> String {
    let word = |text: String| {
        let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-=".contains(c));
        let is_text = yaml_documents(&text, "").is_ok_and(|it| it == [text.as_str()]);
        if is_plain && is_text { text } else { yaml(&text) }
    };
    format!("[{}]", items.map(word).collect::<Vec<_>>().join(", "))
}

/// The keys of a file that have not been read yet. Those of the first release are required: a lost
/// line must not retire every user.
struct Keys(Map<String, Value>);

impl Keys {
    fn read<T>(
        path: &Path,
        take: impl FnOnce(&mut Self) -> Result<T, String>,
    ) -> anyhow::Result<T> {
        let name = path.display().to_string();
        let text = read_text(path).map_err(|why| anyhow!(why))?;
        let documents = yaml_documents(&text, &name).map_err(|why| anyhow!(why))?;
        let Ok([Value::Object(map)]) = <[Value; 1]>::try_from(documents) else {
            anyhow::bail!("{name} is not one map of keys: delete it, and it is written again");
        };
        if let Some(key) = repeated_yaml_key(&text) {
            anyhow::bail!("{name}: {key} is given twice: keep one");
        }
        let mut keys = Self(map);
        let taken = take(&mut keys).map_err(|why| anyhow!("{name}: {why}"))?;
        match keys.0.keys().next() {
            Some(key) => anyhow::bail!(
                "{name}: {key:?} is not known here; flags of the server belong in hosts/NAME/quorate.yaml"
            ),
            None => Ok(taken),
        }
    }

    fn take(&mut self, key: &str) -> Result<Value, String> {
        self.0.remove(key).ok_or_else(|| format!("{key} is missing: put it back"))
    }

    fn optional<T>(
        &mut self,
        key: &str,
        parse: impl Fn(&Value) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        self.0.remove(key).map(|it| parse(&it).map_err(|why| format!("{key}: {why}"))).transpose()
    }

    fn text<T>(
        &mut self,
        key: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, String> {
        parsed(key, &self.take(key)?, &parse)
    }

    fn list<T>(
        &mut self,
        key: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let Value::Array(items) = self.take(key)? else {
            return Err(format!("{key}: give a list, as [a, b] or []"));
        };
        items.iter().map(|item| parsed(key, item, &parse)).collect()
    }

    fn number(&mut self, key: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
        let number = self.take(key)?.as_u64().filter(|it| range.contains(it));
        number.ok_or_else(|| {
            format!("{key}: give a number from {} to {}", range.start(), range.end())
        })
    }
}

fn parsed<T>(
    key: &str,
    value: &Value,
    parse: &dyn Fn(&str) -> Result<T, String>,
) -> Result<T, String> {
    let text = value.as_str().ok_or_else(|| format!("{key}: give text, in quotes if need be"))?;
    parse(text).map_err(|why| format!("{key}: {text:?}: {why}"))
}
