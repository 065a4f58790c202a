//! etcd's TCP gateway: copies each connection to a member, without reading it.

use std::{
    convert::Infallible,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quorate_rpc::server::RelaySlots;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{self, Instant},
};

/// The time for a connection to a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The idle time before TCP keepalive probes begin, which free the slot of a vanished client.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);
/// The pause after an accept fails.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The members behind a gateway, which get new connections in turn.
#[derive(Debug)]
pub struct Gateway {
    endpoints: Vec<Endpoint>,
    retry_delay: Duration,
    turn: AtomicUsize,
}

#[derive(Debug)]
struct Endpoint {
    address: String,
    failed_at: Mutex<Option<Instant>>,
}

impl Gateway {
    /// A gateway to these `HOST:PORT` addresses. For `retry_delay` after a failure, an address is
    /// tried only when all others fail too.
    pub fn new(addresses: Vec<String>, retry_delay: Duration) -> Self {
        let endpoint = |address| Endpoint { address, failed_at: Mutex::new(None) };
        let endpoints = addresses.into_iter().map(endpoint).collect();
        Self { endpoints, retry_delay, turn: AtomicUsize::new(0) }
    }

    /// Serves at most `connections_max` clients at a time; more wait, or replace those of the
    /// address that has the most.
    pub async fn serve(self, listener: TcpListener, connections_max: usize) -> Infallible {
        let gateway = Arc::new(self);
        let slots = RelaySlots::new(connections_max);
        loop {
            match listener.accept().await {
                Ok((client, remote)) => {
                    let gateway = Arc::clone(&gateway);
                    let relay = async move {
                        if let Err(error) = gateway.forward(client).await {
                            tracing::debug!(%error, "a connection ended");
                        }
                    };
                    slots.spawn(remote, relay).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn forward(&self, mut client: TcpStream) -> io::Result<()> {
        let mut member = self.connect().await.ok_or(io::ErrorKind::NotConnected)?;
        for socket in [&client, &member] {
            socket.set_nodelay(true)?;
            SockRef::from(socket)
                .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER))?;
        }
        tokio::io::copy_bidirectional(&mut client, &mut member).await.map(drop)
    }

    async fn connect(&self) -> Option<TcpStream> {
        let (mut order, failed): (Vec<_>, Vec<_>) = self.endpoints.iter().partition(|endpoint| {
            endpoint.failed_at.lock().is_none_or(|at| at.elapsed() >= self.retry_delay)
        });
        let turn = self.turn.fetch_add(1, Relaxed).checked_rem(order.len());
        order.rotate_left(turn.unwrap_or(0));
        for Endpoint { address, failed_at } in order.into_iter().chain(failed) {
            let connected = time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
            let connected = connected.unwrap_or_else(|late| Err(late.into()));
            *failed_at.lock() = connected.is_err().then(Instant::now);
            match connected {
                Ok(member) => return Some(member),
                Err(error) => tracing::warn!(address, %error, "cannot reach an endpoint"),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpSocket,
    };

    use super::*;

    /// A port that refuses connections until it is given to [`member`].
    fn port() -> TcpSocket {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        socket
    }

    /// Sends `name` to each client, and then waits for it to close.
    fn member(port: TcpSocket, name: u8) {
        let listener = port.listen(16).unwrap();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                client.write_u8(name).await.unwrap();
                tokio::spawn(async move { client.read_u8().await });
            }
        });
    }

    fn gateway(ports: &[&TcpSocket], connections_max: usize) -> SocketAddr {
        let addresses = ports.iter().map(|it| it.local_addr().unwrap().to_string()).collect();
        let listener = port().listen(64).unwrap();
        let address = listener.local_addr().unwrap();
        let gateway = Gateway::new(addresses, Duration::from_hours(1));
        tokio::spawn(gateway.serve(listener, connections_max));
        address
    }

    async fn reached(gateway: SocketAddr) -> Option<u8> {
        TcpStream::connect(gateway).await.unwrap().read_u8().await.ok()
    }

    #[tokio::test]
    async fn members_take_turns_and_a_failed_one_is_skipped() {
        let one = port();
        let two = port();
        let three = port();
        let gateway = gateway(&[&one, &two, &three], 8);
        member(two, 2);
        member(three, 3);
        assert_eq!(reached(gateway).await, Some(2));
        member(one, 1);
        for expected in [3, 2, 3, 2] {
            assert_eq!(reached(gateway).await, Some(expected));
        }
    }

    #[tokio::test]
    async fn failed_member_is_tried_when_there_is_no_other() {
        let only = port();
        let gateway = gateway(&[&only], 8);
        assert_eq!(reached(gateway).await, None);
        member(only, 1);
        assert_eq!(reached(gateway).await, Some(1));
    }

    #[tokio::test]
    async fn gateway_connections_beyond_the_limit_wait() {
        let only = port();
        let gateway = gateway(&[&only], 1);
        member(only, 1);
        let mut first = TcpStream::connect(gateway).await.unwrap();
        let mut second = TcpStream::connect(gateway).await.unwrap();
        first.read_u8().await.unwrap();
        assert_eq!(second.try_read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(first);
        assert_eq!(second.read_u8().await.unwrap(), 1);
    }

    #[tokio::test]
    async fn leak_at_one_address_keeps_no_other_out_of_the_gateway() {
        let only = port();
        let gateway = gateway(&[&only], 2);
        member(only, 1);
        let mut leaked = Vec::new();
        for _ in 0..2 + 2 * quorate_rpc::server::GUESTS_MAX {
            leaked.push(TcpStream::connect(gateway).await.unwrap());
        }
        let other = TcpSocket::new_v4().unwrap();
        other.bind(([127, 0, 0, 2], 0).into()).unwrap();
        assert_eq!(other.connect(gateway).await.unwrap().read_u8().await.unwrap(), 1);
        leaked[1].read_to_end(&mut Vec::new()).await.unwrap();
    }
}
