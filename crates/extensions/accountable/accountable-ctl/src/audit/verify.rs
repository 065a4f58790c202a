//! `quorate audit verify`: verifies a proof or a receipt, given only the root public key.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, bail, ensure};
use clap::{CommandFactory, FromArgMatches, Parser};
use quorate_accountable::{
    Conviction, MisdeedProof, PROOF_MAGIC, RECEIPT_MAGIC, StatementVerifier, WriteReceipt,
};
use quorate_accountable_keys::RootVerifier;
use quorate_cli_common::{CliError, go, output};
use quorate_ctl::{Program, log, not_run};
use quorate_etcd_kv::Command;
use quorate_etcd_signed::{LIE_MAGIC, ProvedLie, verify_lie};
use quorate_keys::signing::RootPublicKey;
use quorate_node::Envelope;

use super::{PROOF_BYTES_MAX, read_file, read_up_to};

/// Verify proofs and receipts of the accountable and bft modes offline
#[derive(Debug, Parser)]
enum Task {
    /// Verify a proof or a receipt
    Verify {
        /// The proof or receipt file
        file: PathBuf,
        /// The root public key
        #[arg(long)]
        trusted_root_file: PathBuf,
        /// Signatures that a receipt needs: a majority of the cluster's voters. For the proof of a
        /// false reply: f+1
        #[arg(long, default_value_t = 2)]
        signers: usize,
    },
}

/// The grammar of `quorate audit`.
pub(crate) fn grammar() -> clap::Command {
    Task::command().name("audit")
}

/// Runs `quorate audit`.
///
/// # Errors
/// The file does not verify.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let matches =
        grammar().bin_name("quorate audit").no_binary_name(true).try_get_matches_from(arguments);
    let Task::Verify { file, trusted_root_file, signers } =
        match matches.and_then(|matches| Task::from_arg_matches(&matches)) {
            Ok(task) => task,
            Err(error) => return not_run(Program::Quorate, &error),
        };
    let root = root_key(&trusted_root_file)?;
    let bytes = read_up_to(&file, PROOF_BYTES_MAX);
    let bytes = bytes.with_context(|| format!("read {}", file.display()))?;
    Ok(verify(&bytes, root, signers).with_context(|| format!("{} is not valid", file.display()))?)
}

pub(super) fn root(path: &Path) -> anyhow::Result<Arc<dyn StatementVerifier>> {
    Ok(Arc::new(RootVerifier::Offline(root_key(path)?)))
}

fn root_key(path: &Path) -> anyhow::Result<RootPublicKey> {
    let root = RootPublicKey::from_pem(&quorate_text::decode_lossy(&read_file(path)?));
    root.with_context(|| format!("--trusted-root-file {}", path.display()))
}

fn verify(bytes: &[u8], root: RootPublicKey, signers: usize) -> anyhow::Result<()> {
    if bytes.starts_with(LIE_MAGIC) {
        return verify_false_reply(bytes, &root, signers);
    }
    let root: &Arc<dyn StatementVerifier> = &(Arc::new(RootVerifier::Offline(root)) as _);
    if bytes.starts_with(PROOF_MAGIC) {
        let proofs = MisdeedProof::decode_file(bytes)?;
        let found = proofs.iter().map(|proof| proof.verify(root)).collect::<Result<Vec<_>, _>>()?;
        return Ok(found.iter().try_for_each(print_conviction)?);
    }
    if !bytes.starts_with(RECEIPT_MAGIC) {
        bail!("it is neither a proof nor a receipt");
    }
    let receipt = WriteReceipt::decode_file(bytes)?;
    let (cluster, names) = receipt.verify(root)?;
    ensure!(
        names.len() >= signers,
        "{} members signed it, and --signers is {signers}",
        names.len()
    );
    let command = Command::decode(Envelope::open(&receipt.content)?.command)?;
    let index = receipt.at.index;
    let term = receipt.at.term;
    output::line(format_args!("valid receipt: index {index}, term {term}, cluster {cluster:?}"))?;
    output::line(format_args!(
        "signed by {}",
        output::listed(
            names
                .iter()
                .map(|(name, serial)| format!("{} (key serial {serial})", name.escape_debug()))
        )
    ))?;
    Ok(output::line(describe(&command))?)
}

fn verify_false_reply(bytes: &[u8], root: &RootPublicKey, signers: usize) -> anyhow::Result<()> {
    let ProvedLie { cluster, member, contradicted, members, .. } =
        verify_lie(bytes, root).map_err(anyhow::Error::msg)?;
    let count = contradicted.len();
    ensure!(count >= signers, "{count} members contradict the reply, and --signers is {signers}");
    Ok(output::line(format_args!(
        "valid proof: member {member:x} of cluster {cluster:?} signed a reply that {count} of its \
         {members} members contradict ({})",
        output::listed(contradicted.iter().map(|id| format!("{id:x}")))
    ))?)
}

fn describe(command: &Command) -> String {
    if let Command::By(caller, inner) = command {
        format!("user {:?}: {}", caller.user, describe(inner))
    } else if let Command::Put(put) = command {
        format!("put {} {}", go::quoted(&put.key), go::quoted(&put.value))
    } else {
        log::protojson::request(command).to_string()
    }
}

pub(super) fn print_conviction(found: &Conviction) -> io::Result<()> {
    let [first, second] = &found.keys;
    output::line(format_args!(
        "valid proof: member {:?} of cluster {:?} {} (term {}, key serials {} and {})",
        first.name,
        first.cluster,
        found.misdeed.description(),
        found.term,
        first.serial,
        second.serial
    ))
}
