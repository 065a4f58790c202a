//! Completes the translated flags, so that the server starts with them: TiKV and PD derive
//! settings that it wants spelt out.

use std::{collections::BTreeMap, net::IpAddr};

use anyhow::{Result, anyhow, bail, ensure};
use quorate_cli_common::flags::values;

/// PD's `election-interval`, in milliseconds.
const PD_ELECTION_MS: u64 = 3000;
/// The server's `--heartbeat-interval`, in milliseconds.
const HEARTBEAT_MS: u64 = 100;

const LISTEN_CLIENT: &str = "--listen-client-urls";
const ADVERTISE_CLIENT: &str = "--advertise-client-urls";
const LISTEN_PEER: &str = "--listen-peer-urls";
const ADVERTISE_PEER: &str = "--initial-advertise-peer-urls";

/// The flags of `quorate server` with their values, in the order in which they are printed.
#[derive(Debug, Default)]
pub(super) struct ServerFlags {
    pub(super) all: Vec<(&'static str, String)>,
    /// The changes that the operator should know of.
    pub(super) notes: Vec<String>,
}

impl ServerFlags {
    fn get(&self, flag: &str) -> Option<String> {
        self.all.iter().find(|it| it.0 == flag).map(|it| it.1.clone())
    }

    fn set_default(&mut self, flag: &'static str, value: Option<String>) {
        if self.get(flag).is_none() {
            self.all.extend(value.map(|value| (flag, value)));
        }
    }

    /// Adds what is implied. Settings that do not fit together go to `left`, by their keys.
    ///
    /// # Errors
    /// Leaving a setting out would bootstrap another cluster, or drop its TLS.
    pub(super) fn complete(&mut self, left: &mut BTreeMap<String, String>) -> Result<()> {
        self.find_own_entry()?;
        if self.get("--cert-file").is_some() {
            // The server's default URLs are plain, and it refuses them beside certificates.
            self.set_default(LISTEN_CLIENT, Some("https://localhost:2379".to_owned()));
            self.set_default(LISTEN_PEER, Some("https://localhost:2380".to_owned()));
        }
        self.set_default(ADVERTISE_CLIENT, self.get(LISTEN_CLIENT));
        self.set_default(ADVERTISE_PEER, self.get(LISTEN_PEER));
        self.bind_to_addresses();
        self.check_certificate()?;
        self.fit_timeouts(left);
        self.fit_retention(left);
        Ok(())
    }

    /// PD's name and URLs are often given by flags, which the file does not show.
    fn find_own_entry(&mut self) -> Result<()> {
        let Some(cluster) = self.get("--initial-cluster") else { return Ok(()) };
        let cluster = values::cluster(&cluster)
            .map_err(|_| anyhow!("initial-cluster: it needs a list of NAME=URL"))?;
        let own = self.get(ADVERTISE_PEER).or_else(|| self.get(LISTEN_PEER));
        let found = match self.get("--name") {
            Some(name) => cluster.get_key_value(&name),
            None if cluster.len() == 1 => cluster.first_key_value(),
            None => cluster.iter().find(|(_, urls)| Some(urls.join(",")) == own),
        };
        let Some((name, urls)) = found else {
            bail!(
                "initial-cluster does not show which member this is: set name to one of its names"
            );
        };
        self.set_default("--name", Some(name.clone()));
        self.set_default(ADVERTISE_PEER, Some(urls.join(",")));
        self.set_default(LISTEN_PEER, Some(urls.join(",")));
        Ok(())
    }

    /// The server binds to no host name but `localhost`.
    fn bind_to_addresses(&mut self) {
        let listeners = self.all.iter_mut().filter(|it| it.0.starts_with("--listen-"));
        for (flag, urls) in listeners {
            let mut bound: Vec<String> = Vec::new();
            for url in urls.split(',').map(str::trim) {
                let host = values::host_of(url);
                let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
                let url = if is_address || host == "localhost" || url.starts_with("unix") {
                    url.to_owned()
                } else {
                    self.notes.push(format!(
                        "{flag} takes no host name, so it has 0.0.0.0: put the address of {host} there"
                    ));
                    url.replacen(&format!("//{host}"), "//0.0.0.0", 1)
                };
                if !bound.contains(&url) {
                    bound.push(url);
                }
            }
            *urls = bound.join(",");
        }
    }

    fn check_certificate(&self) -> Result<()> {
        let has = |flag| self.get(flag).is_some();
        let listeners = self.all.iter().filter(|it| it.0.starts_with("--listen-"));
        let has_https = listeners.flat_map(|it| it.1.split(',')).any(values::is_secure);
        let is_needed =
            has_https || has("--trusted-ca-file") || has("--cert-file") || has("--key-file");
        ensure!(
            !is_needed || (has("--cert-file") && has("--key-file")),
            "TLS needs both security.cert-path and security.key-path: add them to the file"
        );
        Ok(())
    }

    fn fit_timeouts(&mut self, left: &mut BTreeMap<String, String>) {
        let millis = |flag| self.get(flag).and_then(|it| it.parse::<u64>().ok());
        let tick = millis("--heartbeat-interval");
        let election = millis("--election-timeout");
        let beat = tick.unwrap_or(HEARTBEAT_MS);
        let timeout = election.unwrap_or(PD_ELECTION_MS);
        if beat > 0 && (beat.saturating_mul(5)..=50_000).contains(&timeout) {
            // The server's own default of 1 s would be too short.
            let implied = (beat > 2 * HEARTBEAT_MS).then(|| timeout.to_string());
            return self.set_default("--election-timeout", implied);
        }
        let why = "the election interval must be from five ticks to 50 s";
        self.leave_out("--heartbeat-interval", "tick-interval", why, left);
        self.leave_out("--election-timeout", "election-interval", why, left);
    }

    fn fit_retention(&mut self, left: &mut BTreeMap<String, String>) {
        let kept = self.get("--auto-compaction-retention").unwrap_or_else(|| "0".to_owned());
        let fits = match self.get("--auto-compaction-mode").as_deref() {
            None | Some("periodic") => {
                kept.parse::<u32>().is_ok() || values::duration(&kept).is_ok()
            }
            Some("revision") => kept.parse::<u32>().is_ok(),
            Some(_) => false,
        };
        if !fits {
            let why = "periodic mode needs a duration, and revision mode a number";
            self.leave_out("--auto-compaction-mode", "auto-compaction-mode", why, left);
            self.leave_out("--auto-compaction-retention", "auto-compaction-retention", why, left);
        }
    }

    fn leave_out(&mut self, flag: &str, key: &str, why: &str, left: &mut BTreeMap<String, String>) {
        if self.get(flag).is_some() {
            self.all.retain(|it| it.0 != flag);
            left.insert(key.to_owned(), why.to_owned());
        }
    }
}
