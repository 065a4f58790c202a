//! Refuses TLS settings that a listener without TLS would defeat.
//!
//! A plain listener may stand beside TLS listeners that verify their callers only if fewer callers
//! can reach it. So `http://127.0.0.1` may accompany `https` on the network, where certificates
//! keep other hosts out, but not `https` on loopback alone, where they would keep nobody out.

use std::net::IpAddr;

use quorate_cli_common::flags::values::{host_of, is_secure};

use super::{
    settings::Draft,
    tls::{Port, TlsDraft},
    unused::changes_nothing,
};

/// The flags that restrict every TLS connection of the process.
const POLICY_FLAGS: [&str; 4] =
    ["cipher-suites", "tls-key-exchanges", "tls-min-version", "tls-require-post-quantum"];

/// The suites in etcd's `etcd.conf.yml.sample`, which has no TLS and is often copied.
const SAMPLE_SUITES: &str =
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384";

/// The callers that can reach a listener, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    /// The processes that the permissions of a Unix socket admit.
    Socket,
    Host,
    Network,
}

impl Reach {
    fn of(url: &str) -> Self {
        let host = host_of(url);
        // `host_of` also calls the empty host `localhost`, which is a wildcard in a listener.
        let is_loopback = host
            .parse::<IpAddr>()
            .map_or(host == "localhost" && !url.contains("//:"), |it| it.is_loopback());
        if url.starts_with("unix") {
            Self::Socket
        } else if is_loopback {
            Self::Host
        } else {
            Self::Network
        }
    }
}

impl TlsDraft {
    /// A flag whose only purpose is to refuse callers.
    pub(super) fn demanding_flag(&self, port: Port) -> Option<&'static str> {
        let [required, cn, hostname] = match port {
            Port::Client => {
                ["client-cert-auth", "client-cert-allowed-cn", "client-cert-allowed-hostname"]
            }
            Port::Peer => {
                ["peer-client-cert-auth", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"]
            }
        };
        let flags = [
            (self.requires_client_cert, required),
            (!self.allowed_cns.is_empty(), cn),
            (!self.allowed_hostnames.is_empty(), hostname),
            // A list of peers also applies to those that this process dials.
            (port == Port::Client && !self.crl_file.is_empty(), "client-crl-file"),
        ];
        flags.into_iter().find_map(|(is_set, flag)| is_set.then_some(flag))
    }
}

impl Draft {
    /// Checks the listeners `urls` of `port`, without those for metrics, against its TLS flags.
    pub(super) fn check_plain_listeners(
        &mut self,
        port: Port,
        urls: &[String],
    ) -> Result<(), String> {
        let plain = urls.iter().filter(|url| !is_secure(url)).max_by_key(|url| Reach::of(url));
        let secure = urls.iter().filter(|url| is_secure(url)).map(|url| Reach::of(url)).max();
        let Some(plain) = plain.filter(|url| Some(Reach::of(url)) >= secure) else { return Ok(()) };
        let is_peer = port == Port::Peer;
        let draft = if is_peer { &self.peer_tls } else { &self.client_tls };
        let refusal = |flag: &str| {
            let way_out = if secure.is_some() { "remove that URL" } else { "remove the TLS flags" };
            format!(
                "--{flag} is set, but anybody who reaches {plain} would be served without TLS: \
                 write https:// in its place, or {way_out}"
            )
        };
        if let Some(flag) = draft.demanding_flag(port) {
            return Err(refusal(flag));
        }
        // etcd's tests serve both schemes at one loopback address, and give every member a CA.
        let is_local_mix = !is_peer && secure.is_some() && Reach::of(plain) < Reach::Network;
        let serves_metrics = !is_peer && self.listen_metrics_urls.iter().any(|url| is_secure(url));
        let has_no_use = secure.is_none() && !serves_metrics;
        let flags = [
            (!draft.trusted_ca_file.is_empty() && !is_local_mix, "trusted-ca-file"),
            (!draft.crl_file.is_empty(), "crl-file"),
            (!draft.cert_file.is_empty() && has_no_use, "cert-file"),
            (draft.is_self_signed && has_no_use, "auto-tls"),
        ];
        let Some((_, flag)) = flags.into_iter().find(|(is_void, _)| *is_void) else {
            return Ok(());
        };
        let refusal = refusal(&format!("{}{flag}", port.prefix()));
        if !is_peer {
            return Err(refusal);
        }
        // While a cluster moves to https, its members need these files to dial those that have
        // moved. So does a member that is added or replaced meanwhile.
        if secure.is_none() && !draft.cert_file.is_empty() {
            self.warnings.push(refusal);
        } else {
            self.first_start_errors.push(refusal);
        }
        Ok(())
    }

    /// Refuses restrictions of TLS in a process that neither serves nor dials with it.
    pub(super) fn check_policy_has_use(&self) -> Result<(), String> {
        let given = || self.origins.given();
        let dials = given()
            .any(|(flag, value, _)| !flag.name.contains("advertise") && value.contains("https://"));
        let restriction = given().find(|(flag, value, _)| {
            POLICY_FLAGS.contains(&flag.name) && !changes_nothing(flag, value, Some(SAMPLE_SUITES))
        });
        match restriction {
            Some((_, _, place)) if !dials => Err(format!(
                "{place} restricts TLS, but no URL is https, so all traffic would be unencrypted: \
                 give https URLs and certificates, or remove the setting"
            )),
            Some(_) | None => Ok(()),
        }
    }
}
