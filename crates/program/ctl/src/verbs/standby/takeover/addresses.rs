//! Checks beforehand that the standby's members will listen at the source's client addresses.

use std::net::SocketAddr;

use anyhow::{Context, bail};
use quorate_etcd_api::serve::ListenAddress;
use quorate_etcd_kv::standby::{SourceMember, StandbyCall, StandbyRequest, StatusCall};
use quorate_etcd_proto::etcdserverpb::MemberListRequest;

use super::source::{address, failed};
use crate::client::session::Session;

/// A client URL of the source, and the addresses that its host stands for.
#[derive(Debug)]
struct Wanted<'a> {
    member: u64,
    url: &'a str,
    resolved: Vec<SocketAddr>,
}

/// Asks every member of the standby for its `--listen-takeover-urls`.
pub(super) async fn check(standby: &Session, source: &[SourceMember]) -> anyhow::Result<()> {
    let list = standby.unary(&MemberListRequest { linearizable: false }).await.map_err(failed)?;
    let mut offered = Vec::new();
    for member in &list.members {
        let Some(url) = member.client_ur_ls.first() else { continue };
        let ask = async {
            let call = Some(StandbyCall::Status(StatusCall { compare: false }));
            standby.connect_to(url).await?.unary(&StandbyRequest { call }).await
        };
        let silent = || format!("the standby's member {:?} does not answer; start it", member.name);
        let urls = ask.await.map_err(failed).with_context(silent)?.takeover_urls;
        offered.push(urls.iter().filter_map(|url| url.parse().ok()).collect());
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
    Ok(())
}

/// `offered` has each standby member's addresses. The host of a member that listens at `0.0.0.0`
/// is not known, so such a member stands for any one member of the source.
fn first_missing<'a>(wanted: &[Wanted<'a>], offered: &[Vec<ListenAddress>]) -> Option<&'a str> {
    let mut stands_for = vec![None; offered.len()];
    let is_covered = |it: &&Wanted<'a>, stands_for: &mut [Option<u64>]| {
        let listens = |addresses: &[ListenAddress], is_exact: bool| {
            addresses.iter().any(|address| match (address, it.url.starts_with("https:")) {
                (ListenAddress::Tcp(own), false) | (ListenAddress::Tls(own), true) => {
                    it.resolved.iter().any(|theirs| {
                        let is_any = own.ip().is_unspecified() && own.port() == theirs.port();
                        if is_exact { own == theirs } else { is_any }
                    })
                }
                _ => false,
            })
        };
        offered.iter().any(|addresses| listens(addresses, true))
            || offered.iter().zip(stands_for).any(|(addresses, member)| {
                listens(addresses, false) && *member.get_or_insert(it.member) == it.member
            })
    };
    wanted.iter().find(|it| !is_covered(it, &mut stands_for)).map(|it| it.url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_client_url_needs_a_listener_of_its_scheme() {
        let (one, two) = ("https://10.0.0.1:2379", "https://10.0.0.2:2379");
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
