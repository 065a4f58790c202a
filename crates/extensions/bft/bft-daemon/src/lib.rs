//! Adds `--consensus bft` to a server: a member that runs in place of Raft's, and the flag
//! `--require-signed-requests`.

mod console;
mod disk;
mod server;

use anyhow::Context;
use quorate_assembly::Extension;
use quorate_daemon::{
    DaemonExtension,
    consensus::ConsensusMode,
    flags::{
        Settings,
        table::{Flag, Modes, Protects, Topic, set_bool, switch},
    },
};
use quorate_etcd_server::ExtensionConfig;

const FLAGS: &[Flag] = &[switch(
    "require-signed-requests",
    "'false'",
    Modes::BFT,
    Protects::Access,
    |draft, value| set_bool(&mut draft.extensions.edit::<RequiresSignatures>().0, value),
    "Bootstrap a bft cluster that accepts only changes that a user has signed. All initial members \
     need this flag.",
)
.per_member()
.own()];

/// The value of `--require-signed-requests`.
#[derive(Clone, Debug, Default)]
struct RequiresSignatures(bool);

impl ExtensionConfig for RequiresSignatures {}

/// The extension `bft`.
#[derive(Debug)]
pub struct Bft;

impl Extension for Bft {
    fn name(&self) -> &'static str {
        "bft"
    }
}

impl DaemonExtension for Bft {
    fn flags(&self) -> &'static [Topic] {
        &[Topic { rank: 220, heading: "Consensus mode", flags: FLAGS }]
    }

    fn prepare_process(&self, settings: &Settings) -> anyhow::Result<()> {
        if settings.consensus == ConsensusMode::Bft {
            return Ok(());
        }
        server::refuse_directory(&settings.server.data_dir)
    }

    fn run_instead(&self, settings: &Settings) -> Option<anyhow::Result<()>> {
        (settings.consensus == ConsensusMode::Bft).then(|| {
            let signing =
                settings.signing_keys.as_ref().context("the member has no signing keys")?;
            let RequiresSignatures(is_signed) = settings.server.extensions.of();
            server::run(settings, &signing.keys, is_signed)
        })
    }
}
