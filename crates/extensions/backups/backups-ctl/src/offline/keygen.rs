//! `backup keygen`, also named `snapshot keygen`: generates a key pair for encrypted backups.

use std::{io::Write, path::PathBuf, time::Duration};

use anyhow::{Context, bail, ensure};
use clap::Args;
use quorate_age::{BackupKeyPair, BackupKeySuite};
use quorate_cli_common::output;
use quorate_ctl::backup_file::{draft_of, publish};
use quorate_keys::entropy::{EntropyPool, EntropySource, MinEntropy};

/// The time that an entropy source has to supply a block for each of the two seeds.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);
const SEEDS: usize = 2;

#[derive(Debug, Args)]
pub(crate) struct KeygenArgs {
    /// Write the public key to NAME.pub and the private key to NAME.key; neither may exist
    name: PathBuf,
    /// Use Classic `McEliece` in addition to ML-KEM-768 and X25519
    #[arg(long, help = "Use Classic McEliece in addition to ML-KEM-768 and X25519")]
    mceliece: bool,
    /// Entropy to mix into the system's: a device, a file, `unix://PATH` or `tcp://HOST:PORT`
    #[arg(long, value_name = "SOURCE")]
    entropy_source: Option<EntropySource>,
    /// The source's claimed min-entropy per byte
    #[arg(long, default_value = "4", value_name = "BITS")]
    entropy_bits_per_byte: MinEntropy,
}

pub(crate) fn run(args: KeygenArgs) -> anyhow::Result<()> {
    let [private, public] = ["key", "pub"].map(|it| args.name.with_added_extension(it));
    for path in [&private, &public] {
        ensure!(!path.exists(), "{} exists, and backups may need it", path.display());
    }
    let mut private_draft = draft_of(&private)?;
    let mut public_draft = draft_of(&public)?;
    if let Some(source) = args.entropy_source {
        let pool = EntropyPool::start(source.clone(), args.entropy_bits_per_byte)?;
        let status = quorate_keys::entropy::install(pool).wait_for(SEEDS, SOURCE_TIMEOUT);
        if status.blocks < SEEDS {
            let why = status.dropped.unwrap_or_else(|| "it gives too few bytes".to_owned());
            bail!("the entropy source {source} cannot be used: {why}");
        }
    }
    let suite = if args.mceliece { BackupKeySuite::HybridMcEliece } else { BackupKeySuite::Hybrid };
    let pair = BackupKeyPair::generate(suite).context("generate a key")?;
    private_draft.write_all(pair.private.as_bytes())?;
    public_draft.write_all(pair.public.as_bytes())?;
    let readable = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    public_draft.as_file().set_permissions(readable)?;
    // A public key must never exist without its private one.
    publish(private_draft, &private)?;
    publish(public_draft, &public)?;
    output::line(format_args!("Public key: {} ({})", public.display(), suite.name()))?;
    Ok(output::line(format_args!("Private key: {} (keep it off the members)", private.display()))?)
}
