//! `ctl audit`: the verbs of accountable mode. They use the console's calls on the client port.
//! [`verify`] is `quorate audit verify`, which needs no cluster.

mod status;
pub(crate) mod verify;

use std::{
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail};
use base64::{Engine, prelude::BASE64_STANDARD};
use clap::{Args, Subcommand};
use hyper::StatusCode;
use quorate_accountable::{Auditor, MisdeedProof};
use quorate_accountable_keys::JOURNAL_FILE;
use quorate_cli_common::{CliError, datadir::member_dir, output};
use quorate_ctl::{
    args::{bad_arguments, coded},
    backup_file,
    client::{channel::Channel, console, session::Session},
    exit,
    verbs::keys::kv::PutArgs,
};
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::etcdserverpb::{MemberListRequest, MemberRemoveRequest};
use quorate_keys::signing::KeyRevocation;
use serde_json::{Value, json};

use self::status::ModeStatus;

/// The size limit of a member's response, and of a file that is checked.
const EVIDENCE_BYTES_MAX: usize = 256 << 20;
/// The most JSON values in a response.
const ANSWER_VALUES_MAX: usize = 1 << 17;
/// The largest proof or receipt. Decoding one can take 24 times its size.
const PROOF_BYTES_MAX: usize = 32 << 20;

/// `audit`
#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct AuditArgs {
    #[command(subcommand)]
    verb: Option<AuditVerb>,
    /// The root public key, with its revocations: root.pub
    #[arg(long, required = true)]
    trusted_root_file: Option<PathBuf>,
    /// Read this member's data directory; may be repeated. Running members are then skipped unless
    /// --cluster is given
    #[arg(long)]
    data_dir: Vec<PathBuf>,
    /// Read the running members too
    #[arg(long)]
    cluster: bool,
    /// File to write the proof to, if misbehaviour is found
    #[arg(long, default_value = "misdeed.proof")]
    proof: PathBuf,
}

#[derive(Debug, Subcommand)]
enum AuditVerb {
    /// Show a member's mode, committed and attested index, evidence, counters and keys
    Status,
    /// Put a key and save the receipt for the write
    Put {
        #[command(flatten)]
        put: PutArgs,
        /// File to write the receipt to
        #[arg(long)]
        receipt: PathBuf,
    },
    /// Fetch the receipt for a recent write from the member that served it
    Receipt {
        /// The revision of the write
        revision: i64,
        /// File to write the receipt to
        #[arg(long)]
        receipt: PathBuf,
    },
    /// Confirm the proposed removal of a member that is proved to have misbehaved
    Confirm {
        /// Member ID in hexadecimal, or member name
        member: String,
    },
    /// Serve only writes that a majority has signed, from now on; this cannot be undone
    CertifyCommits,
    /// Make the endpoint's member sign with the new key in its key files
    RotateKey,
    /// Register a revocation that `quorate pki revoke` wrote
    RevokeKey {
        /// The revocation's file, or root.pub for all of them
        file: PathBuf,
    },
}

/// Runs the audit, or one of its verbs.
pub(crate) async fn run(session: &Session, mut args: AuditArgs) -> Result<(), CliError> {
    let Some(verb) = args.verb.take() else { return audit_members(session, &args).await };
    if matches!(verb, AuditVerb::RotateKey) && session.endpoints().len() != 1 {
        return Err(bad_arguments("rotate-key needs exactly one endpoint"));
    }
    let channel = session.connect().await?;
    let request = match verb {
        AuditVerb::Status => json!("status"),
        AuditVerb::CertifyCommits => json!("certify_commits"),
        AuditVerb::RotateKey => json!("rotate_key"),
        AuditVerb::RevokeKey { file } => {
            let text = quorate_text::decode_lossy(&read_file(&file)?);
            let all = KeyRevocation::all_from_pem(&text).context("read the revocations")?;
            // A member takes only the first revocation of a call.
            for revocation in all.iter().skip(1) {
                call(session, &channel, json!({ "revoke_key": revocation.to_pem() })).await?;
            }
            json!({ "revoke_key": all.first().map_or(text, KeyRevocation::to_pem) })
        }
        AuditVerb::Confirm { member } => return confirm(session, channel, &member).await,
        AuditVerb::Receipt { revision, receipt } => {
            let file = fetch(session, &channel, json!({ "receipt": revision })).await?;
            return Ok(write_file(&receipt, &file)?);
        }
        AuditVerb::Put { put, receipt } => return put_with(session, channel, put, &receipt).await,
    };
    session.show(&ModeStatus::of(call(session, &channel, request).await?)?)
}

async fn put_with(
    session: &Session,
    channel: Channel,
    put: PutArgs,
    receipt: &Path,
) -> Result<(), CliError> {
    let request = put.request(|| {
        let mut input = Vec::new();
        io::stdin().lock().read_to_end(&mut input).map(|_| input)
    })?;
    // Nothing is written if no receipt can follow.
    backup_file::draft_of(receipt)?;
    call(session, &channel, json!("ready")).await?;
    let answer = channel.unary(&request).await?;
    let revision = answer.header.map_or(0, |header| header.revision);
    let file = fetch(session, &channel, json!({ "receipt": revision })).await;
    let file =
        file.with_context(|| format!("the put made revision {revision}, without a receipt"))?;
    write_file(receipt, &file)?;
    session.show(&answer)
}

async fn confirm(session: &Session, channel: Channel, member: &str) -> Result<(), CliError> {
    let status = ModeStatus::of(call(session, &channel, json!("status")).await?)?;
    let Some((id, name)) = status.accused(member) else {
        return Err(coded(1, format!("this member holds no proof against {member:?}")));
    };
    channel.unary(&MemberRemoveRequest { id }).await?;
    Ok(output::line(format_args!("Member {id:x} ({}) removed", name.escape_debug()))?)
}

async fn audit_members(session: &Session, args: &AuditArgs) -> Result<(), CliError> {
    let root = args.trusted_root_file.as_ref().context("--trusted-root-file is missing")?;
    let root = verify::read_root(root)?;
    let mut auditor = Auditor::new(&verify::verifier(&root));
    for revocation in root.revocations() {
        auditor.revoke(revocation.as_bytes());
    }
    let mut asked = 0;
    let mut read = 0;
    // One journal is in memory at a time.
    let mut take = |source: String, journal: anyhow::Result<Vec<u8>>| {
        asked += 1;
        match journal.and_then(|bytes| Ok(auditor.read(&bytes)?)) {
            Ok(()) => read += 1,
            Err(error) => output::complain(format_args!("{source}: not read: {error:#}")),
        }
    };
    for dir in &args.data_dir {
        take(dir.display().to_string(), read_file(&member_dir::find(dir, JOURNAL_FILE)));
    }
    if args.cluster || args.data_dir.is_empty() {
        for endpoint in endpoints(session).await? {
            let read = async {
                let channel = session.connect_to(&endpoint).await.map_err(|it| anyhow!(it.text))?;
                fetch(session, &channel, json!("statements")).await
            };
            let journal = read.await;
            take(endpoint, journal);
        }
    }
    let found = auditor.finish();
    let signers = output::listed(found.signers.iter().map(|name| name.escape_debug()));
    let by = if signers.is_empty() { "" } else { " by " };
    output::line(format_args!(
        "read {read} of {asked} journals: {} statements{by}{signers}",
        found.statements
    ))?;
    if found.revoked > 0 {
        output::line(format_args!("left out: {} records of revoked keys", found.revoked))?;
    }
    if let Some(index) = found.fork {
        output::line(format_args!("members have signed different logs up to index {index}"))?;
    }
    if !found.proofs.is_empty() {
        let (convictions, proofs): (Vec<_>, Vec<_>) = found.proofs.into_iter().unzip();
        convictions.iter().try_for_each(verify::print_conviction)?;
        write_file(&args.proof, &MisdeedProof::encode_file(&proofs))?;
        return Err(coded(1, format!("a misdeed is proved: see {}", args.proof.display())));
    }
    if found.skipped > 0 {
        let text = format!(
            "nothing is proved, and {} statements were not compared: a member has signed too many",
            found.skipped
        );
        return Err(coded(exit::UNKNOWN, text));
    }
    let gaps = [
        (read < asked, format!("{} of {asked} journals were not read", asked - read)),
        (found.invalid > 0, format!("{} statements do not verify under this root", found.invalid)),
        (found.fork.is_some(), "the logs differ".to_owned()),
        (found.statements == 0, "no statement was found".to_owned()),
    ];
    if let Some((_, gap)) = gaps.into_iter().find(|(is_there, _)| *is_there) {
        let text = format!("nothing is proved, and the audit is incomplete: {gap}");
        return Err(coded(exit::UNKNOWN, text));
    }
    Ok(output::line("no misdeed found")?)
}

/// One client URL of each member that has started.
async fn endpoints(session: &Session) -> Result<Vec<String>, CliError> {
    let list = session.unary(&MemberListRequest { linearizable: false }).await?;
    Ok(list.members.into_iter().filter_map(|it| it.client_ur_ls.into_iter().next()).collect())
}

async fn call(session: &Session, channel: &Channel, request: Value) -> anyhow::Result<Value> {
    let request = json!({ "consensus": request });
    let timeout = session.global.command_timeout;
    let (status, body) = console::post(channel, &request, timeout, EVIDENCE_BYTES_MAX).await?;
    check_values(&body)?;
    let Ok(answer) = serde_json::from_slice::<Value>(&body) else {
        bail!("this endpoint serves no console (HTTP status {status}), which `ctl audit` needs");
    };
    if status != StatusCode::OK {
        let message = answer.get("message").and_then(Value::as_str).unwrap_or("the call failed");
        if Cause::of_text(message) == Some(Cause::Etcd(EtcdError::UserEmpty)) {
            bail!(
                "`ctl audit` needs --user, since a certificate names no user at the console. If \
                 root has no password, run `ctl user add NAME` and `ctl user grant-role NAME root`"
            );
        }
        bail!("{message}");
    }
    Ok(answer)
}

/// Refuses JSON that would take far more memory than its bytes.
fn check_values(json: &[u8]) -> anyhow::Result<()> {
    let values = json.iter().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count();
    anyhow::ensure!(values <= ANSWER_VALUES_MAX, "the answer has over {ANSWER_VALUES_MAX} values");
    Ok(())
}

/// Makes a call that returns a file.
async fn fetch(session: &Session, channel: &Channel, request: Value) -> anyhow::Result<Vec<u8>> {
    let answer = call(session, channel, request).await?;
    let file = answer.get("file").and_then(Value::as_str).context("the answer has no file")?;
    Ok(BASE64_STANDARD.decode(file)?)
}

fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    read_up_to(path, EVIDENCE_BYTES_MAX).with_context(|| format!("read {}", path.display()))
}

fn read_up_to(path: &Path, bytes_max: usize) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    anyhow::ensure!(bytes.len() <= bytes_max, "it is larger than {bytes_max} bytes");
    Ok(bytes)
}

fn write_file(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let mut draft = backup_file::draft_of(path)?;
    draft.write_all(bytes).with_context(|| format!("write {}", path.display()))?;
    backup_file::publish(draft, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evidence_over_the_limit_is_refused() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"1234").unwrap();
        assert_eq!(read_up_to(file.path(), 4).unwrap(), b"1234");
        assert!(read_up_to(file.path(), 3).is_err());
        assert!(check_values(&vec![b','; ANSWER_VALUES_MAX]).is_ok());
        assert!(check_values(&vec![b'['; ANSWER_VALUES_MAX + 1]).is_err());
    }
}
