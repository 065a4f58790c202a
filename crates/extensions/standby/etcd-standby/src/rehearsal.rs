//! This member's part of a take-over's checks: its terms for clients, and its addresses.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result};
use quorate_dial::{
    grpc::{CallError, decode, frame},
    is_not_tls,
};
use quorate_etcd_api::serve::ListenAddress;
use quorate_etcd_client::Unary;
use quorate_etcd_kv::standby::{ClientTerms, StandbyRecord};
use quorate_etcd_proto::etcdserverpb::{StatusRequest, StatusResponse};
use quorate_etcd_server::{Handle, ServerConfig};
use quorate_tasks::Runtime;
use tokio::net::TcpSocket;

use crate::{GrpcDialer, SourceConfig, SourceDialer, StandbyConfig, listeners};

/// The time that the holder of an address gets to name its cluster.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings that a take-over depends on.
#[derive(Debug)]
pub(crate) struct Rehearsal {
    /// Those that only a restart changes.
    terms: ClientTerms,
    takeover: Vec<ListenAddress>,
    /// The addresses at which the member already serves clients and metrics.
    taken: Vec<ListenAddress>,
    /// With the certificates for the source's client port.
    dialer: Box<dyn SourceDialer>,
}

impl Rehearsal {
    pub(crate) fn new(server: &ServerConfig) -> Self {
        let tls = server.client_tls.as_ref();
        let terms = ClientTerms {
            requires_certificate: tls.is_some_and(|tls| tls.requires_client_cert()),
            certificate_names_user: server.auth.client_cert_auth,
            request_bytes_max: server.max_request_bytes.into(),
            txn_ops_max: server.max_txn_ops as u64,
            ..ClientTerms::default()
        };
        let taken = [&server.listen_client, &server.listen_client_http, &server.listen_metrics];
        let taken = taken.map(Vec::as_slice).concat();
        let tls = server.extensions.get::<StandbyConfig>().and_then(|it| match &it.source {
            SourceConfig::Etcd(learner) => {
                learner.trial.as_ref().map_or(&it.tls, |it| &it.tls).clone()
            }
            SourceConfig::Quorate(_) => it.tls.clone(),
        });
        let dialer = Box::new(GrpcDialer(tls));
        Self { terms, takeover: server.listen_takeover.clone(), taken, dialer }
    }

    /// The terms in force.
    pub(crate) fn terms(&self, handle: &Handle) -> ClientTerms {
        let (_, quota_bytes) = handle.quota_use();
        ClientTerms { quota_bytes, compacts: !handle.auto_compaction().is_off(), ..self.terms }
    }

    /// The reasons why the member could not listen at its `--listen-takeover-urls` once the source
    /// has left them.
    pub(crate) fn obstacles(&self) -> Vec<String> {
        let mut taken = self.taken.clone();
        let mut obstacles = Vec::new();
        let mut sockets = Vec::new();
        for address in &self.takeover {
            // One socket serves an address that is named twice, also with and without TLS.
            if sockets.contains(&socket_address(address)) {
                continue;
            }
            sockets.push(socket_address(address));
            if let Some(other) = taken.iter().find(|other| overlap(address, other)) {
                obstacles.push(format!("{address}: it overlaps the member's own {other}"));
            } else if let Err(error) = try_address(address) {
                obstacles.push(format!("{address}: {error}"));
            }
            taken.push(address.clone());
        }
        obstacles
    }

    /// The `--listen-takeover-urls` that something else than the source holds, and will not leave.
    pub(crate) async fn foreign_holders(
        &self,
        runtime: &Runtime,
        record: &StandbyRecord,
    ) -> Vec<String> {
        let source = record.comparison.iter().flat_map(|it| &it.members);
        let ports: Vec<u16> = (source.flat_map(|member| &member.client_urls))
            .filter_map(|url| url.rsplit_once(':')?.1.parse().ok())
            .collect();
        let mut obstacles = Vec::new();
        for address in &self.takeover {
            let Ok(socket) = socket_address(address) else { continue };
            if !try_address(address).is_ok_and(|it| it == Use::Held) {
                continue;
            }
            let is_secure = matches!(address, ListenAddress::Tls(_));
            let holders = holders(socket);
            for holder in &holders {
                let url = format!("{}://{holder}", if is_secure { "https" } else { "http" });
                let answer = runtime.timeout(HOLDER_TIMEOUT, self.cluster_at(&url)).await;
                // The source's certificate may lack this IP, so a failed handshake proves nothing.
                // But of several holders, one that cannot be identified may be a stranger.
                let may_be_source = is_secure
                    && holders.len() == 1
                    && ports.contains(&socket.port())
                    && answer.as_ref().is_ok_and(|it| !it.as_ref().is_err_and(lacks_tls));
                match answer.context("timed out").flatten() {
                    Ok(Some(id)) if id != record.source_id => {
                        obstacles.push(format!("{address}: another cluster has it, at {holder}"));
                    }
                    Err(error) if !may_be_source => obstacles.push(format!(
                        "{address}: it is in use, and the source does not answer there ({holder}: {error:#})"
                    )),
                    Ok(_) | Err(_) => {}
                }
            }
        }
        obstacles
    }

    /// The id of the cluster that answers. `None` if it wants a login first.
    async fn cluster_at(&self, url: &str) -> Result<Option<u64>> {
        let channel = self.dialer.connect(url).await?;
        match channel.unary(StatusRequest::PATH, frame(&StatusRequest {})?).await {
            Ok(status) => Ok(decode::<StatusResponse>(status)?.header.map(|it| it.cluster_id)),
            Err(CallError::Status { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

fn lacks_tls(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(is_not_tls)
}

/// The places at which to ask who holds `socket`. A wildcard is held by each listener at its port,
/// and one that stays would keep the member from all of the source's addresses.
fn holders(socket: SocketAddr) -> Vec<SocketAddr> {
    if !socket.ip().is_unspecified() {
        return vec![socket];
    }
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, socket.port()));
    // Beside a listener with an IPv6 address, `0.0.0.0` opens for IPv4 alone.
    let is_in_the_way = |it: &SocketAddr| socket.is_ipv6() || it.is_ipv4();
    let all = listeners::at_port(socket.port()).into_iter();
    let all = all.map(|it| if it.ip().is_unspecified() { loopback } else { it });
    let mut all: Vec<_> = all.filter(is_in_the_way).collect();
    all.dedup();
    if all.is_empty() { vec![loopback] } else { all }
}

/// The state of an address that this process may bind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Free,
    Held,
}

fn socket_address(address: &ListenAddress) -> Result<SocketAddr, &Path> {
    match address {
        ListenAddress::Tcp(address) | ListenAddress::Tls(address) => Ok(*address),
        ListenAddress::Unix(path) | ListenAddress::UnixTls(path) => Err(path),
    }
}

fn overlap(one: &ListenAddress, other: &ListenAddress) -> bool {
    match (socket_address(one), socket_address(other)) {
        (Ok(one), Ok(other)) => {
            // Either wildcard takes IPv4 and IPv6.
            let is_any = one.ip().is_unspecified() || other.ip().is_unspecified();
            let shares_ip = is_any || one.ip().to_canonical() == other.ip().to_canonical();
            shares_ip && one.port() == other.port()
        }
        (one, other) => one == other,
    }
}

/// Binds without listening, which never keeps the source from starting. The system reports a
/// foreign address and a privileged port before it reports that the address is in use.
fn try_address(address: &ListenAddress) -> io::Result<Use> {
    let address = match socket_address(address) {
        Ok(address) => address,
        Err(path) => return path.with_file_name(".").metadata().map(|_| Use::Free),
    };
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    match socket.bind(address) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(Use::Held),
        bound => bound.map(|()| Use::Free),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use prost::Message;
    use quorate_dial::grpc::Code;
    use quorate_etcd_kv::standby::{Comparison, MemberHash};
    use quorate_etcd_proto::etcdserverpb::ResponseHeader;
    use quorate_etcd_server::{AutoCompaction, testing};
    use quorate_vfs::MemoryVfs;

    use super::*;
    use quorate_tasks::BoxFuture;

    use crate::{SourceCall, SourceChannel};

    const SOURCE_ID: u64 = 7;

    /// The program that listens at an address.
    #[derive(Clone, Copy, Debug)]
    enum Holder {
        Cluster(u64),
        WantsLogin,
        NoServer,
        Mute,
    }

    impl SourceDialer for Holder {
        fn connect(&self, _: &str) -> BoxFuture<'static, Result<Arc<dyn SourceChannel>>> {
            Box::pin(std::future::ready(Ok(Arc::new(*self) as _)))
        }
    }

    impl SourceChannel for Holder {
        fn with_token(&self, _: String) -> Result<Arc<dyn SourceChannel>> {
            anyhow::bail!("a rehearsal does not log in")
        }

        fn unary(&self, _: &'static str, _: Bytes) -> BoxFuture<'static, Result<Bytes, CallError>> {
            Box::pin(std::future::ready(match *self {
                Self::Cluster(cluster_id) => {
                    let header = Some(ResponseHeader { cluster_id, ..<_>::default() });
                    Ok(StatusResponse { header, ..<_>::default() }.encode_to_vec().into())
                }
                Self::WantsLogin => {
                    Err(CallError::Status { code: Code::InvalidArgument, message: String::new() })
                }
                Self::Mute => return Box::pin(std::future::pending()),
                Self::NoServer => Err(CallError::Incomplete("a response")),
            }))
        }

        fn snapshot(&self) -> BoxFuture<'static, Result<Box<dyn SourceCall>, CallError>> {
            Box::pin(std::future::ready(Err(CallError::Incomplete("a snapshot"))))
        }
    }

    async fn obstacles_at(url: &str, source_port: u16, holder: Holder) -> Vec<String> {
        let listen_takeover = vec![url.parse().unwrap()];
        let rehearsal = Rehearsal {
            dialer: Box::new(holder),
            ..Rehearsal::new(&ServerConfig { listen_takeover, ..<_>::default() })
        };
        let client_urls = vec![format!("https://db1:{source_port}")];
        let members = vec![MemberHash { client_urls, ..<_>::default() }];
        let comparison = Some(Comparison { members, ..<_>::default() });
        let record = StandbyRecord { source_id: SOURCE_ID, comparison, ..<_>::default() };
        rehearsal.foreign_holders(&Runtime::system(), &record).await
    }

    #[tokio::test(start_paused = true)]
    async fn held_address_must_be_the_sources() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let held = listener.local_addr().unwrap().port();
        let other_cluster = Some("another cluster has it");
        let silent = Some("does not answer");
        for (host, port, source_port, holder, obstacle) in [
            ("http://127.0.0.1", held, held, Holder::Cluster(SOURCE_ID), None),
            ("http://127.0.0.1", held, held, Holder::Cluster(SOURCE_ID + 1), other_cluster),
            ("http://127.0.0.1", held, held, Holder::WantsLogin, None),
            ("http://127.0.0.1", held, held, Holder::NoServer, silent),
            ("http://0.0.0.0", held, held, Holder::Cluster(SOURCE_ID), None),
            ("http://0.0.0.0", held, held, Holder::NoServer, silent),
            ("https://127.0.0.1", held, held, Holder::Mute, silent),
            // The source's certificate may lack this IP.
            ("https://127.0.0.1", held, held, Holder::NoServer, None),
            ("https://127.0.0.1", held, 1, Holder::NoServer, silent),
            // Port 0 is always free, so nothing is asked.
            ("http://127.0.0.1", 0, held, Holder::NoServer, None),
        ] {
            let found = obstacles_at(&format!("{host}:{port}"), source_port, holder).await;
            assert_eq!(found.is_empty(), obstacle.is_none(), "{host} {holder:?}: {found:?}");
            assert!(
                found.iter().zip(obstacle).all(|(text, part)| text.contains(part)),
                "{found:?}"
            );
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn each_holder_of_a_wildcard_must_be_identified() {
        // A port may be free at one IP and taken at the other.
        let bind_both = |_| {
            let source = std::net::TcpListener::bind("127.0.0.1:0").ok()?;
            let port = source.local_addr().ok()?.port();
            Some((port, source, std::net::TcpListener::bind(("127.0.0.2", port)).ok()?))
        };
        let (port, _source, _stranger) = (0..100).find_map(bind_both).unwrap();
        let url = format!("https://0.0.0.0:{port}");
        let found = obstacles_at(&url, port, Holder::NoServer).await;
        assert!(found.iter().any(|it| it.contains("127.0.0.2")), "{found:?}");
        assert_eq!(obstacles_at(&url, port, Holder::Cluster(SOURCE_ID)).await, [""; 0]);
        let holders = holders(format!("[::]:{port}").parse().unwrap());
        assert!(holders.contains(&([127, 0, 0, 2], port).into()));
    }

    #[test]
    fn terms_have_the_quota_and_the_compaction_in_force() {
        let auto_compaction = AutoCompaction::Revision(1000);
        let config =
            ServerConfig { quota_backend_bytes: 3 << 30, auto_compaction, ..<_>::default() };
        let rehearsal = Rehearsal::new(&config);
        let server = testing::started(&Arc::new(MemoryVfs::new()), &Arc::default(), config);
        let terms = rehearsal.terms(&server.handle);
        assert_eq!((terms.quota_bytes, terms.compacts), (3 << 30, true));
    }

    #[test]
    fn addresses_overlap_on_one_port_of_a_shared_ip() {
        for (one, other, overlaps) in [
            ("http://10.0.0.1:1", "https://10.0.0.1:1", true),
            ("http://10.0.0.1:1", "http://10.0.0.1:2", false),
            ("http://10.0.0.1:1", "http://10.0.0.2:1", false),
            ("http://0.0.0.0:1", "http://10.0.0.2:1", true),
            ("http://0.0.0.0:1", "http://[fd00::1]:1", true),
            ("http://[::]:1", "http://10.0.0.1:1", true),
            ("http://[::]:1", "http://10.0.0.1:2", false),
            ("unix://a", "unix://a", true),
            ("unix://a", "unix://b", false),
        ] {
            let addresses = [one, other].map(|url| url.parse::<ListenAddress>().unwrap());
            assert_eq!(overlap(&addresses[0], &addresses[1]), overlaps, "{one} {other}");
            assert_eq!(overlap(&addresses[1], &addresses[0]), overlaps, "{other} {one}");
        }
    }

    #[test]
    fn address_is_an_obstacle_unless_only_the_source_has_it() {
        let obstacles = |urls: &[&str]| {
            let listen_takeover = urls.iter().map(|url| url.parse().unwrap()).collect();
            Rehearsal::new(&ServerConfig { listen_takeover, ..<_>::default() }).obstacles()
        };
        let source = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = source.local_addr().unwrap().port();
        let held = format!("http://127.0.0.1:{port}");
        assert_eq!(obstacles(&[&held, &held.replace("http", "https"), "unix://socket"]), [""; 0]);
        assert!(obstacles(&[&held, &format!("http://0.0.0.0:{port}")])[0].contains("overlaps"));
        assert!(obstacles(&["https://127.0.0.1:2379"])[0].contains("overlaps"));
        // An address for documentation, which no host has.
        assert_eq!(obstacles(&["http://192.0.2.1:1"]).len(), 1);
        assert_eq!(obstacles(&["unix:///no/such/directory/socket"]).len(), 1);
    }
}
