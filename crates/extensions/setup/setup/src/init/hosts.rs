//! A cluster's hosts, as `--hosts` and the description name them.

use std::net::{IpAddr, Ipv6Addr};

use quorate_etcd_kv::auth::ROOT;

const CLIENT_PORT: u16 = 2379;
const UNPRIVILEGED_PORT_MIN: u16 = 1024;

/// One member. Its name and address need no quoting in a shell, a path or a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Host {
    pub(super) name: String,
    /// A host name, or an IP address without brackets.
    pub(super) address: String,
    /// For clients. Peers use the next one.
    pub(super) port: u16,
}

impl Host {
    /// Parses `[NAME=]HOST[:PORT]`, where an IPv6 address needs brackets only before a port.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (name, place) = text.split_once('=').map_or((None, text), |it| (Some(it.0), it.1));
        let (address, port) = match place.rsplit_once(':') {
            Some(_) if place.contains("://") => return Err("leave out the scheme".to_owned()),
            Some((address, port)) if ipv6(place).is_none() => (address, Some(port)),
            _ => (place, None),
        };
        let port = match port.map(str::parse) {
            None => CLIENT_PORT,
            Some(Ok(port @ 1..=65_534)) => port,
            Some(_) => return Err("the port is not from 1 to 65534".to_owned()),
        };
        let address = match ipv6(address) {
            Some(address) => address.to_string(),
            None if is_plain(address) => address.to_ascii_lowercase(),
            None => return Err(format!("{address:?} is not a host name or an IP address")),
        };
        let parsed = address.parse::<IpAddr>();
        // A resolver reads 010.0.0.1 as 8.0.0.1, which no certificate would name.
        if parsed.is_err() && address.chars().all(|c| c.is_ascii_digit() || c == '.') {
            return Err(format!("{address:?} is not a host name or an IP address"));
        }
        let is_scoped = |it| matches!(it, IpAddr::V6(it) if it.is_unicast_link_local());
        if parsed.is_ok_and(|it| it.is_unspecified() || it.is_multicast() || is_scoped(it)) {
            return Err("give the address at which the others reach this host".to_owned());
        }
        let name = name.unwrap_or(&address).to_owned();
        if !is_plain(&name) {
            return Err("write NAME=HOST, with a name of letters, digits and ._-".to_owned());
        }
        Ok(Self { name, address, port })
    }

    /// The shortest text that [`Self::parse`] reads as this host.
    pub(super) fn text(&self) -> String {
        let Self { name, address, port } = self;
        let name = if name == address { String::new() } else { format!("{name}=") };
        let place = self.client_url().replace("https://", "");
        format!("{name}{}", if *port == CLIENT_PORT { address } else { &place })
    }

    pub(super) fn client_url(&self) -> String {
        url(&self.address, self.port)
    }

    pub(super) fn peer_url(&self) -> String {
        url(&self.address, self.port + 1)
    }
}

/// The `https` URL of a port.
pub(super) fn url(address: &str, port: u16) -> String {
    if address.contains(':') {
        format!("https://[{address}]:{port}")
    } else {
        format!("https://{address}:{port}")
    }
}

fn ipv6(text: &str) -> Option<Ipv6Addr> {
    text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text).parse().ok()
}

pub(super) fn is_plain(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// Refuses members that would collide with each other, or with a user.
pub(super) fn check(hosts: &[Host], users: &[&str]) -> Result<(), String> {
    for (count, host) in hosts.iter().enumerate() {
        let name = &host.name;
        if name == ROOT || users.contains(&&**name) {
            return Err(format!(
                "the member {name} could act as the user of that name: give it another, as \
                 NAME=HOST"
            ));
        }
        for other in hosts.iter().take(count) {
            if other.name == *name {
                return Err(format!("two members are named {name}: write NAME=HOST"));
            }
            if other.address == host.address && other.port.abs_diff(host.port) < 2 {
                return Err(format!(
                    "{} and {name} would share a port of {}: each takes its own and the next",
                    other.name, host.address
                ));
            }
        }
    }
    Ok(())
}

/// Refuses members that cannot run as units, each on a host of its own.
pub(super) fn check_installed(hosts: &[Host]) -> Result<(), String> {
    for (count, Host { name, address, port }) in hosts.iter().enumerate() {
        let is_loopback =
            address == "localhost" || address.parse::<IpAddr>().is_ok_and(|it| it.is_loopback());
        let problem = if is_loopback && hosts.len() > 1 {
            format!("no other host reaches {name} at {address}")
        } else if hosts.iter().take(count).any(|other| other.address == *address) {
            format!("{address} would have two members, and has room for one unit")
        } else if *port < UNPRIVILEGED_PORT_MIN {
            return Err(format!("the unit may not bind {port}: give {name} a port from 1024"));
        } else {
            continue;
        };
        return Err(format!("{problem}: give another host, or rehearse with --in-place"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_read_in_each_form() {
        for (text, name, peer_url) in [
            ("DB1.example", "db1.example", "https://db1.example:2380"),
            ("a=10.0.0.1", "a", "https://10.0.0.1:2380"),
            ("a=10.0.0.1:3000", "a", "https://10.0.0.1:3001"),
            ("a=fd00::1", "a", "https://[fd00::1]:2380"),
            ("a=[fd00::1]", "a", "https://[fd00::1]:2380"),
            ("a=[fd00::1]:3000", "a", "https://[fd00::1]:3001"),
        ] {
            let host = Host::parse(text).unwrap();
            assert_eq!((&*host.name, &*host.peer_url()), (name, peer_url));
            assert_eq!(Host::parse(&host.text()), Ok(host));
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, words) in [
            ("a=https://h:2379", "scheme"),
            ("a=h:65535", "port"),
            ("a=h:", "port"),
            ("a=", "not a host"),
            ("a=h;reboot", "not a host"),
            ("a=0.0.0.0", "others reach"),
            ("a=fe80::1", "others reach"),
            ("a=10.0.0.300", "not a host"),
            ("a=010.0.0.1", "not a host"),
            ("fd00::1", "NAME=HOST"),
            ("../a=h", "NAME=HOST"),
        ] {
            assert!(Host::parse(text).unwrap_err().contains(words), "{text}");
        }
        for (texts, words) in [
            ("a=h,a=i", "two members"),
            ("a=h,b=h:2380", "share a port"),
            ("root=h", "act as"),
            ("app=h", "act as"),
            ("a=localhost,b=h", "no other host"),
            ("a=h,b=h:3000", "two members"),
            ("a=h:443", "from 1024"),
        ] {
            let hosts: Vec<_> = texts.split(',').map(|text| Host::parse(text).unwrap()).collect();
            let checked = check(&hosts, &["app"]).and_then(|()| check_installed(&hosts));
            assert!(checked.unwrap_err().contains(words), "{texts}");
        }
    }
}
