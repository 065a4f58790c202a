//! Serves the playground from the process of `quorate demo`, on a loopback port of its own. No
//! member serves it, and it reaches no member.

mod server;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    sync::OnceLock,
};

use quorate_assembly::Extension;
use quorate_daemon::DaemonExtension;

/// The first endpoint of a demo without `--port`.
const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
/// The playground's port beside that endpoint.
const DEFAULT_PORT: u16 = 2378;

/// The extension `playground`.
#[derive(Debug)]
pub struct Playground;

impl Extension for Playground {
    fn name(&self) -> &'static str {
        "playground"
    }
}

impl DaemonExtension for Playground {
    /// Starts the server, which runs until the demo exits. The demo goes on if that fails.
    fn announce_demo(&self, endpoint: &str, _: bool) -> Option<String> {
        static ADDRESS: OnceLock<io::Result<SocketAddr>> = OnceLock::new();
        Some(match ADDRESS.get_or_init(|| start(endpoint)) {
            Ok(address) => format!("playground http://{address}/"),
            Err(error) => format!("the playground is not served: {error}"),
        })
    }
}

/// A fixed port keeps the URLs of runs valid from one demo to the next. A demo that was given other
/// ports takes no further fixed one.
fn start(endpoint: &str) -> io::Result<SocketAddr> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let port = if endpoint == DEFAULT_ENDPOINT { DEFAULT_PORT } else { 0 };
    server::spawn(bind(port).or_else(|_| bind(0))?, &format!("http://{endpoint}/ui"))
}
