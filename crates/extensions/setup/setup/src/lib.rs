//! Adds the set-up of a cluster: `quorate init`, which writes each host's files, and `quorate pki`,
//! which makes keys and certificates.

mod init;
mod pki;

use quorate_assembly::Extension;
use quorate_daemon::{Command, DaemonExtension};

/// The extension `setup`.
#[derive(Debug)]
pub struct Setup;

impl Extension for Setup {
    fn name(&self) -> &'static str {
        "setup"
    }
}

impl DaemonExtension for Setup {
    fn commands(&self) -> &'static [Command] {
        &[
            Command {
                name: "init",
                is_in_etcd: false,
                grammar: init::grammar,
                run: |_, arguments| init::run(arguments),
            },
            Command {
                name: "install-host",
                is_in_etcd: false,
                grammar: init::install::grammar,
                run: |_, arguments| init::install::run(arguments),
            },
            Command {
                name: "pki",
                is_in_etcd: false,
                grammar: pki::grammar,
                run: |_, arguments| pki::run(arguments),
            },
        ]
    }
}
