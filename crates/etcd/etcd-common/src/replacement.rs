//! A member's replacement, as clients ask for it and as they and servers check it.
//!
//! It is a `MemberRemove` with [`SUCCESSOR_METADATA`]. The server checks the removal and the
//! addition before it makes either, and its response lists the new member. etcd and 0.6.0 only
//! remove the member, so a client checks the URLs too.

use quorate_etcd_proto::etcdserverpb::Member;

/// The metadata key whose value is the new member's peer URLs, separated by commas.
pub const SUCCESSOR_METADATA: &str = "quorate-successor";

/// Refuses peer URLs at which the successor of the member `old` could not listen. `stores` are the
/// peer URLs of the joined stores.
pub fn check_successor_urls(
    peer_urls: &[String],
    old: u64,
    members: &[Member],
    stores: &[String],
) -> Result<(), String> {
    for url in peer_urls {
        // The URL may hold a password, so it is not shown.
        let place = place_of(url).ok_or(
            "a peer URL has the form http://host:2380, with a port from 1 to 65535: nothing is changed",
        )?;
        let is_here = |other: &String| place_of(other).as_ref() == Some(&place);
        let mut others = members.iter().filter(|it| it.id != old);
        let user = others.find(|it| it.peer_ur_ls.iter().chain(&it.client_ur_ls).any(is_here));
        let user = user.map(|member| format!("member {:x}", member.id));
        if let Some(user) = user.or_else(|| stores.iter().any(is_here).then(|| "a store".into())) {
            return Err(format!("{user} already uses {url}: nothing is changed"));
        }
    }
    Ok(())
}

/// The socket that a well-formed URL names, in one spelling.
fn place_of(url: &str) -> Option<String> {
    match url.split_once("://")? {
        ("unix" | "unixs", path) => {
            (!path.is_empty() && !path.contains(char::is_control)).then(|| path.to_owned())
        }
        ("http" | "https", address) => {
            let (host, port) = address.rsplit_once(':')?;
            let is_digits = port.bytes().all(|it| it.is_ascii_digit());
            let port = port.parse::<u16>().ok().filter(|port| is_digits && *port != 0)?;
            let (name, signs) = match host.strip_prefix('[') {
                Some(rest) => (rest.strip_suffix(']')?, "-._:%"),
                None => (host, "-._"),
            };
            let is_host = name.chars().all(|it| it.is_ascii_alphanumeric() || signs.contains(it));
            let host = host.to_ascii_lowercase();
            let host = if host == "localhost" { "127.0.0.1" } else { &host };
            (is_host && !name.is_empty()).then(|| format!("{host}:{port}"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successor_needs_a_well_formed_and_free_url() {
        let member = |id, host: &str| Member {
            id,
            peer_ur_ls: vec![format!("http://{host}:2380")],
            client_ur_ls: vec![format!("http://{host}:2379")],
            ..Member::default()
        };
        let members = [member(1, "a"), member(2, "127.0.0.1")];
        let stores = ["http://s:2380".to_owned()];
        let check = |url: &str| check_successor_urls(&[url.to_owned()], 1, &members, &stores);
        for url in ["http://a:2380", "https://[::1]:1", "unix://peer.sock"] {
            assert_eq!(check(url), Ok(()));
        }
        let hosts = ["b:326800", "b:0", "b:+1", "b", ":1", "b c:1", "b/c:1", "u:p@b:1", "[::1:1"];
        for url in hosts.map(|it| format!("http://{it}")).into_iter().chain([String::new()]) {
            assert!(check(&url).unwrap_err().contains("has the form"), "{url}");
        }
        for url in ["unix://", "unix://peer\n.sock"] {
            assert!(check(url).unwrap_err().contains("has the form"), "{url}");
        }
        for url in ["https://LocalHost:2380", "http://127.0.0.1:2379", "http://s:2380"] {
            assert!(check(url).unwrap_err().contains("already uses"), "{url}");
        }
    }
}
