//! This member's part of a take-over's checks: its terms for clients, and its addresses.

use std::{io, net::SocketAddr, path::Path};

use quorate_etcd_api::serve::ListenAddress;
use quorate_etcd_kv::standby::ClientTerms;
use quorate_etcd_server::{Handle, ServerConfig};
use tokio::net::TcpSocket;

/// The settings that a take-over depends on.
#[derive(Debug)]
pub(crate) struct Rehearsal {
    /// Those that only a restart changes.
    terms: ClientTerms,
    takeover: Vec<ListenAddress>,
    /// The addresses at which the member already serves clients and metrics.
    taken: Vec<ListenAddress>,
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
        Self { terms, takeover: server.listen_takeover.clone(), taken }
    }

    /// The terms in force.
    pub(crate) fn terms(&self, handle: &Handle) -> ClientTerms {
        let (_, quota_bytes) = handle.quota_use();
        ClientTerms { quota_bytes, compacts: !handle.auto_compaction().is_off(), ..self.terms }
    }

    /// The reasons why the member could not listen at its `--listen-takeover-urls` once the source
    /// has left them.
    pub(crate) fn obstacles(&self) -> Vec<String> {
        let (mut taken, mut obstacles) = (self.taken.clone(), Vec::new());
        for address in &self.takeover {
            if let Some(other) = taken.iter().find(|other| overlap(address, other)) {
                obstacles.push(format!("{address}: it overlaps the member's own {other}"));
            } else if let Err(error) = try_address(address) {
                obstacles.push(format!("{address}: {error}"));
            }
            taken.push(address.clone());
        }
        obstacles
    }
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
            let is_any = one.ip().is_unspecified() || other.ip().is_unspecified();
            let shares_ip = one.ip() == other.ip() || is_any && one.is_ipv4() == other.is_ipv4();
            shares_ip && one.port() == other.port()
        }
        (one, other) => one == other,
    }
}

/// Binds without listening, which never keeps the source from starting. The system reports a
/// foreign address and a privileged port before it reports that the address is in use.
fn try_address(address: &ListenAddress) -> io::Result<()> {
    let address = match socket_address(address) {
        Ok(address) => address,
        Err(path) => return path.with_file_name(".").metadata().map(drop),
    };
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    match socket.bind(address) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(()),
        bound => bound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_an_obstacle_unless_only_the_source_has_it() {
        let obstacles = |urls: &[&str]| {
            let listen_takeover = urls.iter().map(|url| url.parse().unwrap()).collect();
            Rehearsal::new(&ServerConfig { listen_takeover, ..<_>::default() }).obstacles()
        };
        let source = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = source.local_addr().unwrap().port();
        let held = format!("http://127.0.0.1:{port}");
        assert_eq!(obstacles(&[&held, "unix://socket"]), [""; 0]);
        assert!(obstacles(&[&held, &format!("http://0.0.0.0:{port}")])[0].contains("overlaps"));
        assert!(obstacles(&["https://127.0.0.1:2379"])[0].contains("overlaps"));
        assert_eq!(obstacles(&["unix:///no/such/directory/socket"]).len(), 1);
    }
}
