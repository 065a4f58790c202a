//! Opens the TCP listener of any port.
//!
//! The peer transport and the client port both listen this way. It is a crate of its own so that
//! the client port does not depend on the transport, and through it on Raft.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs},
};

use socket2::{Domain, Protocol, Socket, Type};

/// Connections that the kernel queues until they are accepted.
const BACKLOG: i32 = 4096;

/// Listens at the first of the resolved addresses that can be bound.
///
/// As in etcd, `0.0.0.0` also takes IPv6 connections, and `[::]` works on a host without IPv6. Such
/// a listener reports IPv4 callers at mapped addresses: see [`canonical_address`].
///
/// # Errors
/// No address can be bound.
pub fn listen_tcp(address: impl ToSocketAddrs) -> io::Result<TcpListener> {
    let mut outcome = Err(io::Error::other("the name resolves to no address"));
    for address in address.to_socket_addrs()? {
        outcome = listen_with(address, open_socket);
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// Converts an IPv4-mapped address to IPv4.
pub fn canonical_address(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

fn open_socket(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::STREAM, Some(Protocol::TCP))
}

fn listen_with(
    address: SocketAddr,
    open: impl Fn(Domain) -> io::Result<Socket>,
) -> io::Result<TcpListener> {
    if !address.ip().is_unspecified() {
        return bind(open(Domain::for_address(address))?, address);
    }
    let ipv4_only = || bind(open(Domain::IPV4)?, (Ipv4Addr::UNSPECIFIED, address.port()).into());
    let Ok(socket) = open(Domain::IPV6) else { return ipv4_only() };
    if address.is_ipv6() {
        return bind(socket, address);
    }
    let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
    socket.set_only_v6(false).and_then(|()| bind(socket, any)).or_else(|error| {
        // The system has no dual-stack sockets, or an IPv6 listener has this port.
        let listener = ipv4_only()?;
        tracing::warn!(%address, %error, "this listener takes no IPv6 connections");
        Ok(listener)
    })
}

fn bind(socket: Socket, address: SocketAddr) -> io::Result<TcpListener> {
    // On Windows the option would let another process take the port over.
    socket.set_reuse_address(cfg!(unix))?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, TcpStream};

    use super::*;

    fn assert_accepts(listener: &TcpListener, caller: IpAddr) {
        let _stream = TcpStream::connect((caller, listener.local_addr().unwrap().port())).unwrap();
        assert_eq!(canonical_address(listener.accept().unwrap().1).ip(), caller);
    }

    #[test]
    fn wildcard_takes_every_family_of_the_host() {
        let listener = listen_tcp("0.0.0.0:0").unwrap();
        assert_accepts(&listener, Ipv4Addr::LOCALHOST.into());
        if TcpListener::bind("[::1]:0").is_ok() {
            assert_accepts(&listener, Ipv6Addr::LOCALHOST.into());
        }
        let second = listen_tcp(("0.0.0.0", listener.local_addr().unwrap().port()));
        assert_eq!(second.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn wildcards_work_without_ipv6() {
        let open = |domain| {
            if domain == Domain::IPV6 {
                return Err(io::ErrorKind::Unsupported.into());
            }
            open_socket(domain)
        };
        for address in ["0.0.0.0:0", "[::]:0"] {
            let listener = listen_with(address.parse().unwrap(), open).unwrap();
            assert_accepts(&listener, Ipv4Addr::LOCALHOST.into());
        }
    }
}
