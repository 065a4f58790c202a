//! Whether two spellings of a peer URL mean the same socket, such as a host name and its address.
//!
//! Source: etcd `pkg/netutil`, `URLStringsEqual`.

use std::net::{IpAddr, ToSocketAddrs};

/// Whether two peer URLs are equal, or have the same scheme and port and hosts that share an
/// address. Asks the system's resolver only if nothing but the hosts differs. A host that does not
/// resolve equals only itself.
pub fn are_equivalent(one: &str, other: &str) -> bool {
    equivalent_by(one, other, resolve)
}

fn resolve(host: &str) -> Vec<IpAddr> {
    let found = (host, 0).to_socket_addrs().into_iter().flatten();
    found.map(|address| address.ip().to_canonical()).collect()
}

fn equivalent_by(one: &str, other: &str, resolve: impl Fn(&str) -> Vec<IpAddr>) -> bool {
    let (Some((kind, host)), Some((other_kind, other_host))) = (split(one), split(other)) else {
        return one == other;
    };
    let share_address = || {
        let addresses = resolve(host);
        !addresses.is_empty() && resolve(other_host).iter().any(|it| addresses.contains(it))
    };
    kind == other_kind && (host.eq_ignore_ascii_case(other_host) || share_address())
}

/// Scheme and port, and the host, of a TCP URL.
fn split(url: &str) -> Option<((&str, u16), &str)> {
    let (scheme @ ("http" | "https"), place) = url.split_once("://")? else { return None };
    let (host, port) = place.trim_end_matches('/').rsplit_once(':')?;
    Some(((scheme, port.parse().ok()?), host.trim_start_matches('[').trim_end_matches(']')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_equals_its_address_at_the_same_scheme_and_port() {
        let hosts = |host: &str| match host {
            "db" => vec!["fd00::1".parse().unwrap(), "10.0.0.1".parse().unwrap()],
            literal => literal.parse().into_iter().collect(),
        };
        for (one, other, expected) in [
            ("http://db:2380", "http://10.0.0.1:2380", true),
            ("http://db:2380", "http://[fd00:0::1]:2380/", true),
            ("http://Unknown:2380", "http://unknown:2380", true),
            ("unix://db:2380", "unix://db:2380", true),
            ("http://db:2380", "http://10.0.0.2:2380", false),
            ("http://db:2380", "http://10.0.0.1:2381", false),
            ("http://db:2380", "https://10.0.0.1:2380", false),
            ("http://unknown:2380", "http://other:2380", false),
            ("unix://db:2380", "unix://10.0.0.1:2380", false),
        ] {
            assert_eq!(equivalent_by(one, other, hosts), expected, "{one} {other}");
            assert_eq!(equivalent_by(other, one, hosts), expected, "{other} {one}");
        }
    }
}
