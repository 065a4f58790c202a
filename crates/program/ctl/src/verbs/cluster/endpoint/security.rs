//! `endpoint security`: whether each link's key exchange, certificate and evidence are
//! post-quantum. Peer links come from the members' metrics; the client's own link is inspected
//! directly.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};
use quorate_cli_common::{CliError, output};
use quorate_tls::is_post_quantum;
use serde::Serialize;

use crate::{
    client::{metrics::Metrics, session::Session},
    print::{Answer, Lines, Table},
};

const HEAD: [&str; 5] = ["FROM", "TO", "KEY EXCHANGE", "CERTIFICATE", "EVIDENCE"];
const FAMILY: &str = "quorate_peer_post_quantum";

/// Prints the links of each endpoint. The exit code is 1 if any does not respond.
pub(super) async fn run(session: &Session, endpoints: Vec<String>) -> Result<(), CliError> {
    let mut links = SecuredLinks(Vec::new());
    let mut is_whole = true;
    for endpoint in endpoints {
        match ask(session, &endpoint).await {
            Ok(own) => links.0.extend(own),
            Err(error) => {
                output::complain(format_args!("no answer from {endpoint}: {error:#}"));
                is_whole = false;
            }
        }
    }
    session.show(&links)?;
    if is_whole { Ok(()) } else { Err(CliError::Silent(1)) }
}

async fn ask(session: &Session, endpoint: &str) -> anyhow::Result<Vec<SecuredLink>> {
    let channel = session.connect_to(endpoint).await.map_err(|error| anyhow!(error.text))?;
    let page = Metrics::fetch(session, endpoint, channel).await?;
    let member = page.label("etcd_server_id").filter(|_| page.0.contains(FAMILY));
    let member = member
        .context("its metrics lack this information: it is not Quorate, or is an older release")?;
    let target = session.target(endpoint).map_err(|it| anyhow!(it))?;
    let stream = tokio::time::timeout(session.global.dial_timeout, target.connect()).await??;
    let [key_exchange, certificate] =
        [stream.key_exchange(), stream.certificate_algorithm()].map(Protection::new);
    let from = "ctl".to_owned();
    let evidence = Protection::new("none");
    let own = SecuredLink { from, to: member.clone(), key_exchange, certificate, evidence };
    Ok([own].into_iter().chain(peer_links(&page, &member)).collect())
}

fn peer_links(page: &Metrics, member: &str) -> Vec<SecuredLink> {
    let mut peers = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (labels, _) in page.series(FAMILY) {
        let label = |name| labels.split_once(&format!("{name}=\""))?.1.split('"').next();
        if let [Some(to), Some(part), Some(algorithm)] = ["To", "part", "algorithm"].map(label) {
            peers.entry(to).or_default().insert(part, algorithm);
        }
    }
    let link = |(to, parts): (&str, BTreeMap<&str, &str>)| {
        let [key_exchange, certificate, evidence] = ["key_exchange", "certificate", "evidence"]
            .map(|part| Protection::new(parts.get(part).unwrap_or(&"none")));
        let from = member.to_owned();
        let to = to.to_owned();
        SecuredLink { from, to, key_exchange, certificate, evidence }
    };
    peers.into_iter().map(link).collect()
}

struct SecuredLinks(Vec<SecuredLink>);

#[derive(Serialize)]
struct SecuredLink {
    from: String,
    to: String,
    key_exchange: Protection,
    certificate: Protection,
    evidence: Protection,
}

#[derive(Serialize)]
struct Protection {
    algorithm: String,
    post_quantum: bool,
}

impl Protection {
    fn new(algorithm: &str) -> Self {
        Self { algorithm: algorithm.to_owned(), post_quantum: is_post_quantum(algorithm) }
    }

    fn text(&self) -> String {
        match (self.algorithm.as_str(), self.post_quantum) {
            ("none", _) => "none".to_owned(),
            (algorithm, true) => format!("{algorithm} (post-quantum)"),
            (algorithm, false) => format!("{algorithm} (classical)"),
        }
    }
}

impl SecuredLink {
    fn row(&self) -> Vec<String> {
        let parts = [&self.key_exchange, &self.certificate, &self.evidence].map(Protection::text);
        [self.from.clone(), self.to.clone()].into_iter().chain(parts).collect()
    }
}

impl Answer for SecuredLinks {
    fn simple(&self, out: &mut Lines) {
        self.0.iter().for_each(|link| out.line(link.row().join(", ")));
    }

    fn fields(&self, out: &mut Lines) {
        for link in &self.0 {
            for (name, value) in HEAD.iter().zip(link.row()) {
                out.quoted(name, value.as_bytes());
            }
            out.line("");
        }
    }

    fn json(&self) -> impl Serialize {
        &self.0
    }

    fn table(&self) -> Option<Table> {
        Some(Table::new(&HEAD, self.0.iter().map(SecuredLink::row)))
    }
}
