//! Peer addresses: `host:port` or `https://host:port`, or a Unix socket as `unix://PATH` or
//! `unixs://PATH`.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs},
    time::Duration,
};

use socket2::{Domain, SockAddr, Socket, Type};

use crate::{Error, canonical_address, listen_tcp, stream::Tls};

/// The timeout for connecting to a local listener.
const LOCAL_WAIT: Duration = Duration::from_secs(1);

/// Whether a connection or a listener uses the transport's TLS, if it is configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Security {
    Plain,
    Tls,
}

impl Security {
    pub(crate) fn of(address: &str) -> Self {
        let is_secure = address.starts_with("https://") || address.starts_with("unixs://");
        if is_secure { Self::Tls } else { Self::Plain }
    }

    /// With an inner encryption layer every connection uses TLS, whatever its address says.
    pub(crate) fn apply(self, tls: Option<&Tls>) -> Option<&Tls> {
        #[cfg(feature = "tls")]
        if tls.is_some_and(|tls| tls.link_layer().is_some()) {
            return tls;
        }
        tls.filter(|_| self == Self::Tls)
    }
}

/// A socket that listens for peers. Dropping it removes its socket file, if any.
#[derive(Debug)]
pub struct PeerListener {
    pub(crate) socket: Socket,
    pub(crate) security: Security,
    /// Whether its creator may still be using a duplicate of the socket.
    is_shared: bool,
}

impl PeerListener {
    /// Listens on `address`, with TLS if the scheme asks for it. A stale socket file is replaced.
    ///
    /// # Errors
    /// [`Error::Listen`].
    pub fn bind(address: &str) -> Result<Self, Error> {
        let bound = match socket_path(address) {
            Some(path) => bind_unix(path),
            None => listen_tcp(place(address)).map(Socket::from),
        };
        bound
            .map(|socket| Self { socket, security: Security::of(address), is_shared: false })
            .map_err(|source| Error::Listen { address: address.to_owned(), source })
    }

    /// Listens on `host:port`, with TLS if the transport has it.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn bind_tcp(address: impl ToSocketAddrs) -> io::Result<Self> {
        let socket = listen_tcp(address)?.into();
        Ok(Self { socket, security: Security::Tls, is_shared: false })
    }

    /// Unblocks the accept thread.
    pub(crate) fn wake(&self) {
        let Ok(local) = self.socket.local_addr() else { return };
        if let Some(local) = local.as_socket() {
            // Connect instead of shutting down: the listener's creator may still be using it.
            if TcpStream::connect_timeout(&reachable(local), LOCAL_WAIT).is_err()
                && local.ip().is_unspecified()
            {
                // Containers often have IPv6 sockets, but no IPv6 loopback address.
                let ipv4 = (Ipv4Addr::LOCALHOST, local.port()).into();
                let _ = TcpStream::connect_timeout(&ipv4, LOCAL_WAIT);
            }
        } else if self.socket.shutdown(std::net::Shutdown::Both).is_err() {
            // Shutdown works even if the socket file is gone, but only on Linux.
            let _ = connect_unix(&local, LOCAL_WAIT);
        }
    }
}

/// Such a listener uses TLS if the transport has it.
impl From<TcpListener> for PeerListener {
    fn from(listener: TcpListener) -> Self {
        Self { socket: listener.into(), security: Security::Tls, is_shared: true }
    }
}

#[cfg(unix)]
impl Drop for PeerListener {
    fn drop(&mut self) {
        if let Some(path) = self.socket.local_addr().ok().as_ref().and_then(SockAddr::as_pathname) {
            // A leftover file is replaced at the next start.
            let _ = std::fs::remove_file(path);
        }
        if !self.is_shared {
            // A child process shares the descriptor until `exec`, and would keep the port taken.
            // Only Linux shuts a listener down.
            let _ = self.socket.shutdown(std::net::Shutdown::Both);
        }
    }
}

/// The path in the URL of a Unix socket.
pub fn socket_path(url: &str) -> Option<&str> {
    url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://"))
}

/// An address without `https://`, as handshakes carry it.
pub(crate) fn place(address: &str) -> &str {
    address.strip_prefix("https://").unwrap_or(address)
}

/// The name that the certificate at `address` must be valid for. For a Unix socket it is the file
/// name without a port, as in etcd.
pub fn host_of(address: &str) -> &str {
    let place = address.rsplit('/').next().unwrap_or(address);
    place.rsplit_once(':').map_or(place, |(host, _)| host).trim_matches(['[', ']'])
}

/// Connects to the first resolved address that accepts, with a timeout of `patience` for each.
pub(crate) fn connect(address: &str, patience: Duration) -> io::Result<Socket> {
    if let Some(path) = socket_path(address) {
        return connect_unix(&SockAddr::unix(path)?, patience);
    }
    let mut outcome = Err(io::Error::other("the name resolves to no address"));
    for address in place(address).to_socket_addrs()? {
        outcome = TcpStream::connect_timeout(&address, patience);
        if outcome.is_ok() {
            break;
        }
    }
    let stream = outcome?;
    stream.set_nodelay(true)?;
    Ok(stream.into())
}

/// The remote address of a TCP connection.
pub(crate) fn remote(socket: &Socket) -> io::Result<Option<SocketAddr>> {
    Ok(socket.peer_addr()?.as_socket().map(canonical_address))
}

fn connect_unix(address: &SockAddr, patience: Duration) -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // This bounds the wait for room in the listener's backlog.
    socket.set_write_timeout(Some(patience))?;
    socket.connect(address)?;
    Ok(socket)
}

#[cfg(not(unix))]
fn bind_unix(_: &str) -> io::Result<Socket> {
    Err(io::Error::new(
        io::ErrorKind::Unsupported,
        "this system has no Unix sockets: use host:port",
    ))
}

#[cfg(unix)]
fn bind_unix(path: &str) -> io::Result<Socket> {
    use std::{
        fs,
        os::unix::{fs::FileTypeExt, net::UnixListener},
    };

    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    let is_refusal = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    if is_socket && connect_unix(&SockAddr::unix(path)?, LOCAL_WAIT).is_err_and(is_refusal) {
        fs::remove_file(path)?;
    }
    UnixListener::bind(path).map(Socket::from)
}

/// The address at which a listener is reachable from the same machine.
fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip @ (IpAddr::V4(_) | IpAddr::V6(_)) => ip,
    };
    SocketAddr::new(ip, address.port())
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn dropped_listener_ends_while_a_child_has_its_descriptor() {
        let listener = PeerListener::bind_tcp("127.0.0.1:0").unwrap();
        let inherited = listener.socket.try_clone().unwrap();
        inherited.set_nonblocking(true).unwrap();
        assert_eq!(inherited.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(listener);
        assert_eq!(inherited.accept().unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
