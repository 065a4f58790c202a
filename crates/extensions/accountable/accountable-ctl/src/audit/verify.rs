//! `quorate audit verify`: verifies a proof or a receipt, given only the root's file.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, bail, ensure};
use clap::{CommandFactory, FromArgMatches, Parser};
use quorate_accountable::{
    Conviction, KeyHolder, MisdeedProof, PROOF_MAGIC, RECEIPT_MAGIC, StatementVerifier,
    WriteReceipt,
};
use quorate_accountable_keys::RootVerifier;
use quorate_cli_common::{CliError, go, output};
use quorate_ctl::{Program, args::coded, exit, log, not_run};
use quorate_etcd_kv::Command;
use quorate_etcd_signed::{LIE_MAGIC, ProvedLie, verify_lie};
use quorate_keys::{
    pki::read_root_file,
    signing::{RevokedKey, RootPublicKey},
};
use quorate_node::Envelope;

use super::{PROOF_BYTES_MAX, read_up_to};

/// Verify proofs and receipts of the accountable and bft modes offline
#[derive(Debug, Parser)]
enum Task {
    /// Verify a proof or a receipt
    Verify {
        /// The proof or receipt file
        file: PathBuf,
        /// The root public key, with its revocations: root.pub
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
/// The file does not verify, or rests on revoked keys.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), CliError> {
    let matches =
        grammar().bin_name("quorate audit").no_binary_name(true).try_get_matches_from(arguments);
    let Task::Verify { file, trusted_root_file, signers } =
        match matches.and_then(|matches| Task::from_arg_matches(&matches)) {
            Ok(task) => task,
            Err(error) => return not_run(Program::Quorate, &error),
        };
    let root = read_root(&trusted_root_file)?;
    let bytes = read_up_to(&file, PROOF_BYTES_MAX);
    let bytes = bytes.with_context(|| format!("read {}", file.display()))?;
    let verdict = verify(&bytes, &root, signers);
    match verdict.with_context(|| format!("{} is not valid", file.display()))? {
        Verdict::Valid => Ok(()),
        Verdict::Revoked(why) => Err(coded(
            exit::UNKNOWN,
            format!(
                "{} rests on revoked keys, so a thief may have made it: {why}. Trust it only if \
                 you have held it since before the theft",
                file.display()
            ),
        )),
    }
}

/// The result for a file whose signatures are all genuine.
enum Verdict {
    Valid,
    /// It would be valid, but for the revocations that the text names.
    Revoked(String),
}

pub(super) fn read_root(path: &Path) -> anyhow::Result<RootPublicKey> {
    read_root_file(path).context("--trusted-root-file")
}

pub(super) fn verifier(root: &RootPublicKey) -> Arc<dyn StatementVerifier> {
    Arc::new(RootVerifier::offline(root))
}

fn is_revoked(root: &RootPublicKey, key: &KeyHolder) -> bool {
    let KeyHolder { cluster, name: member, serial } = key.clone();
    let key = RevokedKey { cluster, member, serial };
    root.revocations().iter().any(|it| *it.unverified_claims() == key)
}

fn listed<'a>(keys: impl IntoIterator<Item = &'a KeyHolder>) -> String {
    let shown =
        |key: &KeyHolder| format!("{} (key serial {})", key.name.escape_debug(), key.serial);
    output::listed(keys.into_iter().map(shown))
}

fn verify(bytes: &[u8], root: &RootPublicKey, signers: usize) -> anyhow::Result<Verdict> {
    if bytes.starts_with(LIE_MAGIC) {
        verify_false_reply(bytes, root, signers)
    } else if bytes.starts_with(PROOF_MAGIC) {
        verify_proofs(bytes, root)
    } else if bytes.starts_with(RECEIPT_MAGIC) {
        verify_receipt(bytes, root, signers)
    } else {
        bail!("it is neither a proof nor a receipt")
    }
}

fn verify_proofs(bytes: &[u8], root: &RootPublicKey) -> anyhow::Result<Verdict> {
    let verifier = verifier(root);
    let proofs = MisdeedProof::decode_file(bytes)?;
    let found =
        proofs.iter().map(|proof| proof.verify(&verifier)).collect::<Result<Vec<_>, _>>()?;
    let mut revoked = BTreeSet::new();
    for conviction in &found {
        let keys: Vec<_> = conviction.keys.iter().filter(|key| is_revoked(root, key)).collect();
        if keys.is_empty() {
            print_conviction(conviction)?;
        }
        revoked.extend(keys);
    }
    Ok(if revoked.is_empty() { Verdict::Valid } else { Verdict::Revoked(listed(revoked)) })
}

fn verify_receipt(bytes: &[u8], root: &RootPublicKey, signers: usize) -> anyhow::Result<Verdict> {
    let receipt = WriteReceipt::decode_file(bytes)?;
    let (cluster, names) = receipt.verify(&verifier(root))?;
    let count = names.len();
    ensure!(count >= signers, "{count} members signed it, and --signers is {signers}");
    let keys = names.into_iter();
    let keys = keys.map(|(name, serial)| KeyHolder { cluster: cluster.clone(), name, serial });
    let (revoked, standing): (Vec<_>, Vec<_>) = keys.partition(|key| is_revoked(root, key));
    let command = describe(&Command::decode(Envelope::open(&receipt.content)?.command)?);
    if standing.len() < signers.max(1) {
        return Ok(Verdict::Revoked(format!("{} signed {command}", listed(&revoked))));
    }
    let index = receipt.at.index;
    let term = receipt.at.term;
    output::line(format_args!("valid receipt: index {index}, term {term}, cluster {cluster:?}"))?;
    output::line(format_args!("signed by {}", listed(&standing)))?;
    output::line(command)?;
    Ok(Verdict::Valid)
}

fn verify_false_reply(
    bytes: &[u8],
    root: &RootPublicKey,
    signers: usize,
) -> anyhow::Result<Verdict> {
    let ProvedLie { cluster, member, contradicted, members, .. } =
        verify_lie(bytes, &root.without_revocations()).map_err(anyhow::Error::msg)?;
    let count = contradicted.len();
    ensure!(count >= signers, "{count} members contradict the reply, and --signers is {signers}");
    if let Err(why) = verify_lie(bytes, root) {
        return Ok(Verdict::Revoked(format!("without them, {why}")));
    }
    output::line(format_args!(
        "valid proof: member {member:x} of cluster {cluster:?} signed a reply that {count} of its \
         {members} members contradict ({})",
        output::listed(contradicted.iter().map(|id| format!("{id:x}")))
    ))?;
    Ok(Verdict::Valid)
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
