//! The system resolver's settings (`man resolv.conf`), and the names that it tries for a lookup.

use std::{
    env, fs,
    net::{SocketAddr, ToSocketAddrs},
    time::Duration,
};

use resolv_conf::Config;

const PORT: u16 = 53;
/// These four are glibc's limits.
const SERVERS_MAX: usize = 3;
const ATTEMPTS_MAX: u32 = 5;
const TIMEOUT_SECONDS_MAX: u32 = 30;
const NDOTS_MAX: u32 = 15;

/// The name servers, their timeouts and the search list.
#[derive(Debug)]
pub(super) struct Resolver {
    pub(super) servers: Vec<SocketAddr>,
    /// The timeout of one query to one server.
    pub(super) timeout: Duration,
    /// The number of passes over the servers.
    pub(super) attempts: u32,
    pub(super) is_tcp_only: bool,
    search: Vec<String>,
    /// A name with fewer dots is tried in the search domains first.
    ndots: usize,
}

impl Resolver {
    /// From `/etc/resolv.conf`, `LOCALDOMAIN` and `RES_OPTIONS`.
    pub(super) fn of_system() -> Self {
        let mut settings = fs::read("/etc/resolv.conf").unwrap_or_default();
        for (variable, keyword) in [("LOCALDOMAIN", "search"), ("RES_OPTIONS", "options")] {
            if let Ok(value) = env::var(variable) {
                settings.extend(format!("\n{keyword} {value}").bytes());
            }
        }
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        Self::new(&settings, host.trim())
    }

    /// Lines of `settings` that can't be read are skipped, as by the system. Without search domains,
    /// that of `host` is searched.
    pub(super) fn new(settings: &[u8], host: &str) -> Self {
        let (config, _) = Config::parse_with_errors(settings);
        let address = |server: &resolv_conf::ScopedIp| {
            // This also finds the interface in `fe80::1%eth0`.
            (server.to_string(), PORT).to_socket_addrs().ok()?.next()
        };
        let servers = config.get_nameservers_or_local();
        let mut search: Vec<_> = config.get_last_search_or_domain().cloned().collect();
        if search.is_empty() {
            search.extend(host.split_once('.').map(|(_, domain)| domain.to_owned()));
        }
        Self {
            servers: servers.iter().filter_map(address).take(SERVERS_MAX).collect(),
            timeout: Duration::from_secs(config.timeout.clamp(1, TIMEOUT_SECONDS_MAX).into()),
            attempts: config.attempts.clamp(1, ATTEMPTS_MAX),
            is_tcp_only: config.use_vc,
            search,
            ndots: config.ndots.min(NDOTS_MAX) as usize,
        }
    }

    /// The suffixes to try for `name`, in order. A final dot disables the search.
    pub(super) fn endings(&self, name: &str) -> Vec<String> {
        let domains = self.search.iter().map(|domain| domain.trim_matches('.'));
        let domains = domains.filter(|domain| !domain.is_empty() && !name.ends_with('.'));
        let mut endings: Vec<_> = domains.map(|domain| format!(".{domain}")).collect();
        let place = if name.matches('.').count() < self.ndots { endings.len() } else { 0 };
        endings.insert(place, String::new());
        endings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_tried_in_the_order_of_the_system() {
        for (settings, name, expected) in [
            ("search a b.", "x.y", &["", ".a", ".b"][..]),
            ("search a b\noptions ndots:5", "x.y", &[".a", ".b", ""]),
            ("search a b\noptions ndots:5", "x.y.", &[""]),
            ("search a\nsearch b # c", "x.y", &["", ".b"]),
            ("search a\ndomain b", "x.y", &["", ".b"]),
            ("search .", "x.y", &[""]),
            ("odd line\n", "x.y", &["", ".site"]),
        ] {
            let resolver = Resolver::new(settings.as_bytes(), "host.site");
            assert_eq!(resolver.endings(name), expected, "{settings}");
        }
    }

    #[test]
    fn the_default_server_is_local() {
        let first = |settings: &str| Resolver::new(settings.as_bytes(), "").servers[0].to_string();
        assert_eq!(first(""), "127.0.0.1:53");
        assert_eq!(first("#nameserver 127.0.0.2\nnameserver\t::1 ; ours"), "[::1]:53");
    }
}
