//! Adds etcd's two proxies: the commands `quorate grpc-proxy` and `quorate gateway`.

mod commands;

use quorate_assembly::Extension;
use quorate_daemon::{Command, DaemonExtension};

/// The extension `proxy`.
#[derive(Debug)]
pub struct Proxy;

impl Extension for Proxy {
    fn name(&self) -> &'static str {
        "proxy"
    }
}

impl DaemonExtension for Proxy {
    fn commands(&self) -> &'static [Command] {
        &[
            Command {
                name: "grpc-proxy",
                is_in_etcd: true,
                grammar: commands::grpc_grammar,
                run: commands::run_grpc,
            },
            Command {
                name: "gateway",
                is_in_etcd: true,
                grammar: commands::gateway_grammar,
                run: commands::run_gateway,
            },
        ]
    }
}
