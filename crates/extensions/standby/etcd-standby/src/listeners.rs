//! The TCP listeners of this host's network namespace, as Linux lists them.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    net::{IpAddr, SocketAddr},
};

/// The state of a listening socket, in those lists.
const LISTEN: &str = "0A";

/// The listeners at `port`; none where the system does not tell.
pub(crate) fn at_port(port: u16) -> Vec<SocketAddr> {
    let lists = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(File::open);
    let lines = lists.flat_map(|list| BufReader::new(list).lines().map_while(Result::ok));
    lines.filter_map(|line| listener(&line)).filter(|it| it.port() == port).collect()
}

/// An address is written as 32-bit words in the host's byte order, and a port as a number.
fn listener(line: &str) -> Option<SocketAddr> {
    let mut fields = line.split_whitespace().skip(1);
    let (ip, port) = fields.next()?.split_once(':')?;
    fields.nth(1).filter(|state| *state == LISTEN)?;
    let mut bytes = Vec::new();
    for at in (0..ip.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from);
    let ip = ip.or_else(|_| <[u8; 16]>::try_from(&*bytes).map(IpAddr::from)).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, target_os = "linux", target_endian = "little"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_listeners_are_listed() {
        let listening = TcpListener::bind("127.0.0.2:0").unwrap();
        let address = listening.local_addr().unwrap();
        let client = TcpStream::connect(address).unwrap();
        assert!(at_port(address.port()).contains(&address));
        let own = client.local_addr().unwrap();
        assert!(!at_port(own.port()).contains(&own));
        let line = "0: 000000FD000000000000000001000000:094B 00:0000 0A 00000000:00000000";
        assert_eq!(listener(line), "[fd00::1]:2379".parse().ok());
    }
}
