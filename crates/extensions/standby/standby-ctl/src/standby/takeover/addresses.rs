//! Checks beforehand that the standby's members will listen at the source's client addresses.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context, anyhow, bail};
use quorate_ctl::client::session::Session;
use quorate_etcd_kv::standby::{ProbeCall, SourceMember, StandbyCall, StandbyRequest};
use quorate_rpc::server::ListenAddress;

use super::{
    rehearsal::StandbyMember,
    source::{address, failed},
};

/// A client URL of the source, and the addresses that its host stands for.
#[derive(Debug)]
struct Wanted<'a> {
    member: u64,
    url: &'a str,
    resolved: Vec<SocketAddr>,
}

/// Checks the `--listen-takeover-urls` and the certificate of every member of the standby.
pub(super) async fn check(
    session: &Session,
    standby: &[StandbyMember],
    source: &[SourceMember],
    timeout: Duration,
) -> anyhow::Result<()> {
    let mut offered = Vec::new();
    for StandbyMember { name, status, channel, .. } in standby {
        let mut obstacles = status.obstacles.clone();
        if obstacles.is_empty() && !status.takeover_urls.is_empty() {
            // Without a learner's URLs, the member asks who holds its addresses.
            let call = Some(StandbyCall::Probe(ProbeCall { learner_urls: Vec::new() }));
            let probed = channel.unary_within(timeout, &StandbyRequest { call }).await;
            obstacles = probed.map_err(failed)?.obstacles;
        }
        if let Some(obstacle) = obstacles.first() {
            bail!(
                "the standby's member {name:?} cannot listen at {obstacle}; correct its --listen-takeover-urls"
            );
        }
        offered.push(status.takeover_urls.iter().filter_map(|url| url.parse().ok()).collect());
    }
    let mut wanted = Vec::new();
    for member in source {
        for url in &member.client_urls {
            let address = address(url).with_context(|| format!("{url} is no TCP address"))?;
            let resolved = tokio::net::lookup_host(address).await.with_context(|| url.clone())?;
            wanted.push(Wanted { member: member.id, url, resolved: resolved.collect() });
        }
    }
    if let Some(url) = first_missing(&wanted, &offered) {
        bail!(
            "no member of the standby will listen at {url}: give one --listen-takeover-urls, or add \
             --own-addresses if clients are sent to the standby in another way"
        );
    }
    for it in wanted.iter().filter(|it| it.url.starts_with("https:")) {
        let is_heir = |own: &[ListenAddress]| it.is_among(own, true) || it.is_among(own, false);
        let heirs = standby.iter().zip(&offered).filter(|(_, own)| is_heir(own));
        let heirs: Vec<_> = heirs.map(|(member, _)| member).collect();
        check_certificate(session, it.url, &heirs).await?;
    }
    Ok(())
}

/// Checks that one of the members that may listen at `url` has a certificate for its host. A member
/// shows the same one at its own `https` URL, if it has any.
async fn check_certificate(
    session: &Session,
    url: &str,
    heirs: &[&StandbyMember],
) -> anyhow::Result<()> {
    let host = session.global.server_name().or_else(|| Some(address(url)?.0));
    let mut outcome = Ok(());
    for StandbyMember { name, urls, .. } in heirs {
        let Some(own) = urls.iter().find(|own| own.starts_with("https:")) else { return Ok(()) };
        let target =
            session.target(own).map_err(anyhow::Error::msg)?.with_server_name(host.clone());
        match tokio::time::timeout(session.global.dial_timeout, target.connect()).await {
            Ok(Err(error)) => {
                outcome = Err(anyhow!(
                    "clients of {url} would refuse the standby's member {name:?} ({error}): give it the source's server certificate"
                ));
            }
            Ok(Ok(_)) => return Ok(()),
            Err(_) => bail!("the standby's member {name:?} does not answer at {own}"),
        }
    }
    outcome
}

impl Wanted<'_> {
    /// Whether one of `addresses` has its scheme and port, and its IP or else `0.0.0.0`.
    fn is_among(&self, addresses: &[ListenAddress], is_exact: bool) -> bool {
        addresses.iter().any(|address| match (address, self.url.starts_with("https:")) {
            (ListenAddress::Tcp(own), false) | (ListenAddress::Tls(own), true) => {
                self.resolved.iter().any(|theirs| {
                    let is_any = own.ip().is_unspecified() && own.port() == theirs.port();
                    if is_exact { own == theirs } else { is_any }
                })
            }
            _ => false,
        })
    }
}

/// `offered` has each standby member's addresses. The host of a member that listens at `0.0.0.0`
/// is not known, so such a member stands for any one member of the source.
fn first_missing<'a>(wanted: &[Wanted<'a>], offered: &[Vec<ListenAddress>]) -> Option<&'a str> {
    let mut stands_for = vec![None; offered.len()];
    let is_covered = |it: &&Wanted<'a>, stands_for: &mut [Option<u64>]| {
        offered.iter().any(|addresses| it.is_among(addresses, true))
            || offered.iter().zip(stands_for).any(|(addresses, member)| {
                it.is_among(addresses, false) && *member.get_or_insert(it.member) == it.member
            })
    };
    wanted.iter().find(|it| !is_covered(it, &mut stands_for)).map(|it| it.url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_client_url_needs_a_listener_of_its_scheme() {
        let one = "https://10.0.0.1:2379";
        let two = "https://10.0.0.2:2379";
        let wanted = [(1, one), (2, two)].map(|(member, url)| {
            let resolved = vec![url.trim_start_matches("https://").parse().unwrap()];
            Wanted { member, url, resolved }
        });
        let missing = |offered: &[&str]| {
            let offered: Vec<_> = offered.iter().map(|url| vec![url.parse().unwrap()]).collect();
            first_missing(&wanted, &offered)
        };
        let any = "https://0.0.0.0:2379";
        assert_eq!([missing(&[two, one]), missing(&[any, any]), missing(&[any, one])], [None; 3]);
        assert_eq!(missing(&[]), Some(one));
        assert_eq!(missing(&[any]), Some(two));
        assert_eq!(missing(&[one, "http://10.0.0.2:2379"]), Some(two));
        assert_eq!(missing(&[one, "https://0.0.0.0:2479"]), Some(two));
    }
}
