//! Discovery of a cluster's initial members without `--initial-cluster`: through DNS, or through
//! another cluster.
//!
//! It runs only at the first start; afterwards the data directory lists the members.
//!
//! Source: etcd `server/etcdserver/api/v3discovery/discovery.go` for the keys.

use std::{
    collections::BTreeMap, fmt, net::ToSocketAddrs, num::NonZeroUsize, thread, time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use quorate_cli_common::{
    CliError, discovery::DiscoveryConnector, dns::urls_in_dns, flags::values,
};
use quorate_etcd_proto::mvccpb::KeyValue;
use quorate_etcd_server::{ServerConfig, identity};
use quorate_host::address;
use quorate_sorted::SharedSort;

/// The polling interval while waiting for the other members to register.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Names and peer URLs.
type Members = BTreeMap<String, Vec<String>>;

/// The `--discovery-*` flags; empty where not given.
#[derive(Default)]
pub(crate) struct Discovery {
    pub(crate) domain: String,
    pub(crate) service_suffix: String,
    pub(crate) endpoints: String,
    pub(crate) token: String,
    /// The client's connection options, as flags of `ctl`. They may include a password.
    pub(crate) client_flags: Vec<String>,
}

impl fmt::Debug for Discovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Discovery").finish_non_exhaustive()
    }
}

impl Discovery {
    /// # Errors
    /// The flags conflict.
    pub(crate) fn check(&self, has_initial_cluster: bool) -> Result<(), String> {
        let ways = [has_initial_cluster, !self.domain.is_empty(), !self.endpoints.is_empty()];
        if ways.into_iter().filter(|is_given| *is_given).count() > 1 {
            return Err(
                "give only one of --initial-cluster, --discovery-endpoints and --discovery-srv"
                    .into(),
            );
        }
        if self.endpoints.is_empty() != self.token.is_empty() {
            return Err("--discovery-token and --discovery-endpoints go together".into());
        }
        let asks_for_tls = |flag: &String| match flag.split_once('=') {
            Some(("--cacert" | "--cert", file)) => !file.is_empty(),
            Some(("--insecure-transport", value)) => values::boolean(value) == Ok(false),
            Some(_) | None => false,
        };
        if self.endpoints.contains("http://") && self.client_flags.iter().any(asks_for_tls) {
            return Err("the --discovery-* flags ask for TLS, but --discovery-endpoints has an \
                        http URL: write https:// in its place, or remove those flags"
                .into());
        }
        Ok(())
    }

    /// Adds the other members to a configuration that lists only this one. May wait for them.
    ///
    /// # Errors
    /// The members cannot be found, or this member is not among them.
    pub(crate) fn complete(
        &self,
        config: &mut ServerConfig,
        connect: DiscoveryConnector,
    ) -> Result<(), CliError> {
        if self.domain.is_empty() && self.token.is_empty() {
            return Ok(());
        }
        let own = config.initial_cluster.get(&config.name).cloned().unwrap_or_default();
        config.initial_cluster = if self.token.is_empty() {
            let found = urls_in_dns("etcd-server", &self.service_suffix, &self.domain)
                .and_then(|urls| name_urls(urls, &config.name, &own));
            found.with_context(|| format!("--discovery-srv {}", self.domain))?
        } else {
            config.initial_cluster_token.clone_from(&self.token);
            self.register(config, &own, connect)?
        };
        let members =
            config.initial_cluster.iter().map(|(name, urls)| format!("{name}={}", urls.join(" ")));
        tracing::info!(
            members = members.collect::<Vec<_>>().join(","),
            "discovered the first members"
        );
        Ok(())
    }

    fn register(
        &self,
        config: &ServerConfig,
        own: &[String],
        connect: DiscoveryConnector,
    ) -> Result<Members, CliError> {
        let endpoints = format!("--endpoints={}", self.endpoints);
        let registry = connect(self.client_flags.iter().cloned().chain([endpoints]).collect())?;
        let prefix = format!("/_etcd/registry/{}/", self.token);
        let member = format!("{:x}", identity(config).map_err(anyhow::Error::new)?.me.0);
        let key = format!("{prefix}members/{member}");
        // Check first, so that nothing is written under an unknown token or for a full cluster.
        registered(&prefix, registry.list(&prefix)?, &key)?;
        let named: Vec<_> = own.iter().map(|url| format!("{}={url}", config.name)).collect();
        registry.put(key.clone(), named.join(","))?;
        tracing::info!(member, "registered with the discovery service; waiting for the others");
        loop {
            if let Some(members) = registered(&prefix, registry.list(&prefix)?, &key)? {
                return Ok(members);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// The first members to register, once there are as many as the configured cluster size.
///
/// Errors do not quote keys: `prefix` holds the token.
fn registered(
    prefix: &str,
    mut pairs: Vec<KeyValue>,
    own_key: &str,
) -> anyhow::Result<Option<Members>> {
    let size_key = format!("{prefix}_config/size");
    let members = format!("{prefix}members/");
    let text = |pair: &KeyValue| String::from_utf8_lossy(&pair.value).trim().to_owned();
    let size = pairs.iter().find(|pair| pair.key == size_key).map(text);
    let size = size.context("discovery: there is no key _config/size under --discovery-token")?;
    let size: NonZeroUsize =
        size.parse().with_context(|| format!("discovery: _config/size is {size:?}"))?;
    pairs.retain(|pair| pair.key.starts_with(members.as_bytes()));
    pairs.shared_sort_by_key(|pair| pair.create_revision);
    let Some(first) = pairs.get(..size.get()) else { return Ok(None) };
    ensure!(
        first.iter().any(|pair| pair.key == own_key),
        "discovery: cluster is full: {size} members have registered"
    );
    let all = first.iter().map(text).collect::<Vec<_>>().join(",");
    let found =
        values::cluster(&all).map_err(|problem| anyhow!("discovery: a registration: {problem}"))?;
    ensure!(found.len() == size.get(), "discovery: {all:?} does not have {size} distinct names");
    Ok(Some(found))
}

/// Names one member for each URL. The URL that resolves to this member's address gets `name`; the
/// others are named by their addresses until they publish their names.
fn name_urls(urls: Vec<String>, name: &str, own: &[String]) -> anyhow::Result<Members> {
    let resolve = |url: &String| address(url).to_socket_addrs().into_iter().flatten();
    let addresses: Vec<_> = own.iter().flat_map(resolve).collect();
    let has_scheme =
        |url: &String| own.iter().any(|own| own.split(':').next() == url.split(':').next());
    let is_own = |url: &String| {
        own.contains(url) || (has_scheme(url) && resolve(url).any(|it| addresses.contains(&it)))
    };
    let (mine, others): (Vec<_>, Vec<_>) = urls.into_iter().partition(is_own);
    ensure!(
        mine.len() == 1,
        "exactly one record must resolve to {own:?}: {mine:?} do, and {others:?} don't"
    );
    let others = others.into_iter().map(|url| (address(&url).to_owned(), vec![url]));
    Ok(others.chain([(name.to_owned(), mine)]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_that_register_first_are_the_cluster() {
        let all = [
            ("members/a", "a=http://a:1", 9),
            ("_config/size", "2", 2),
            ("members/b", "b=http://b:1", 3),
            ("members/c", "c=http://c:1", 4),
        ];
        let all = all.map(|(key, value, create_revision)| KeyValue {
            key: key.into(),
            value: value.into(),
            create_revision,
            ..KeyValue::default()
        });
        let ask = |known: usize, me| registered("", all[..known].to_vec(), me);
        assert!(ask(1, "members/a").unwrap_err().to_string().contains("no key _config/size"));
        assert_eq!(ask(2, "members/a").unwrap(), None);
        assert!(ask(4, "members/c").unwrap().unwrap().keys().eq(["b", "c"]));
        assert!(ask(4, "members/a").unwrap_err().to_string().contains("cluster is full"));
    }

    #[test]
    fn a_member_knows_its_record_by_the_address() {
        let urls = || vec!["http://localhost:1".to_owned(), "http://localhost:2".to_owned()];
        let members = name_urls(urls(), "me", &["http://127.0.0.1:2".into()]).unwrap();
        assert_eq!((members.len(), &*members["me"][0]), (2, "http://localhost:2"));
        assert!(name_urls(urls(), "me", &["http://127.0.0.1:3".into()]).is_err());
        assert!(name_urls(urls(), "me", &["https://127.0.0.1:2".into()]).is_err());
    }

    #[test]
    fn errors_do_not_show_the_token() {
        let error = registered("/_etcd/registry/hunter2/", Vec::new(), "").unwrap_err();
        assert!(!format!("{error:#}").contains("hunter2"), "{error:#}");
    }
}
