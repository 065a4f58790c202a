//! `undo`: gives the keys of a prefix the values that they had, by writing new revisions.
//!
//! [`difference`] merges two [scans](scan), of the past and the present, into a [`plan`] on disk.
//! Once that is confirmed, [`mod@write`] carries it out. The plan has the old values and each key's
//! revision as it was shown, so writing needs neither history nor backup, and no compaction can
//! strand an undo.
//!
//! Left out: atomicity. Clients see the keys return batch by batch.

mod difference;
mod past;
mod plan;
mod scan;
mod write;

use std::{
    ffi::OsString,
    io::{self, IsTerminal, Write as _},
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::Args;
use quorate_cli_common::{CliError, output};

use self::plan::Plan;
use super::moment::Moment;
use crate::{
    args::{bad_arguments, coded},
    backup_source::SourceArgs,
    client::{credentials::input_line, session::Session},
    exit,
    print::Format,
    signals::StopSignals,
};

/// The flags that a plan has settled.
const PLANNED: [&str; 8] =
    ["prefix", "all_keys", "to", "only_deleted", "limit", "from", "decrypt_with", "scratch_dir"];

/// `undo`
#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// Undo the changes of the keys with this prefix
    #[arg(long, conflicts_with = "all_keys")]
    prefix: Option<OsString>,
    /// Undo the changes of all keys
    #[arg(long)]
    all_keys: bool,
    /// Go back to this revision or time, such as "10m ago"; a single backup needs none
    #[arg(long, value_name = "REVISION|TIME", value_parser = Moment::parse)]
    to: Option<Moment>,
    /// Only bring back deleted keys; change and delete none
    #[arg(long)]
    only_deleted: bool,
    /// Write keys whose lease is gone without a lease, so that they never expire
    #[arg(long)]
    without_lease: bool,
    /// Maximum number of keys to list for each action; all are counted
    #[arg(long, default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u32).range(..=i64::from(difference::UNDO_LISTED_KEYS_MAX)))]
    limit: u32,
    /// Write the difference that an earlier run has shown, or resume that
    #[arg(long, value_name = "PLAN", conflicts_with_all = PLANNED)]
    apply: Option<PathBuf>,
    #[command(flatten)]
    source: SourceArgs,
}

/// Shows the difference, or writes one, or on a terminal does both.
pub(crate) async fn run(session: &Session, args: UndoArgs) -> Result<(), CliError> {
    if matches!(session.format, Format::Table | Format::Protobuf) {
        return Err(coded(exit::FEATURE, "undo prints the formats simple, json and fields"));
    }
    // Files with plaintext are removed when the work is dropped.
    let mut stop = StopSignals::listen()?;
    let path = match &args.apply {
        Some(path) => path.clone(),
        None => match stop.cancels(show(session, &args)).await? {
            Some(confirmed) => confirmed,
            None => return Ok(()),
        },
    };
    let plan = Plan::open(&path)?;
    let writer = write::Writer::connect(session, plan, args.without_lease).await?;
    let command = apply_command(session, &path, args.without_lease);
    let outcome = stop.cancels(writer.run()).await.inspect_err(|_| {
        output::complain(format_args!("The undo is not complete. To resume it, run\n  {command}"));
    })?;
    session.show(&outcome)?;
    if outcome.refused > 0 {
        let text = format!(
            "some keys were refused, and the others are written. For a new difference, run undo \
             again. {} still has the old values: remove it when you are done",
            path.display()
        );
        return Err(coded(1, text));
    }
    Ok(std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?)
}

/// Shows the difference. Returns its plan if the user has confirmed it on a terminal.
async fn show(session: &Session, args: &UndoArgs) -> Result<Option<PathBuf>, CliError> {
    let prefix = args.prefix.clone().unwrap_or_default();
    if prefix.is_empty() && !args.all_keys {
        return Err(bad_arguments("give a --prefix that is not empty, or --all-keys"));
    }
    let (mut difference, file) =
        difference::find(session, crate::args::bytes(prefix), args).await?;
    if difference.is_empty() {
        return session.show(&difference).map(|()| None);
    }
    let command = apply_command(session, file.path(), args.without_lease);
    let asks =
        session.format == Format::Simple && io::stdin().is_terminal() && io::stdout().is_terminal();
    if !asks {
        difference.offer(file.path(), command.clone());
    }
    session.show(&difference)?;
    if asks && !is_confirmed().await? {
        output::line("Nothing was written.")?;
        return Ok(None);
    }
    let path = file.into_temp_path().keep().context("keep the plan")?;
    if asks {
        output::line(format_args!("If this is interrupted, resume it with\n  {command}"))?;
    }
    Ok(asks.then_some(path))
}

async fn is_confirmed() -> Result<bool, CliError> {
    write!(io::stdout(), "Write these changes? Type yes: ")?;
    io::stdout().flush()?;
    let answer = tokio::task::spawn_blocking(input_line).await.context("read the answer")??;
    Ok(answer.trim() == "yes")
}

/// The command that writes a plan over this session's connection, and no less safely. It has no
/// password or token.
fn apply_command(session: &Session, plan: &Path, without_lease: bool) -> String {
    let global = &session.global;
    let name = match global.user.split_once(':') {
        Some((name, _)) if global.password.is_empty() => name,
        Some(_) | None => &global.user,
    };
    let endpoints = global.endpoints.join(",");
    let path = |it: &Option<PathBuf>| it.as_ref().map(|it| it.to_string_lossy().into_owned());
    let [signing_key, signing_cert, trusted_root, session_file] = [
        &global.signing_key_file,
        &global.signing_cert_file,
        &global.trusted_root_file,
        &global.session_file,
    ]
    .map(path);
    let request_bytes =
        (global.max_request_bytes > 0).then(|| global.max_request_bytes.to_string());
    let flags = [
        ("endpoints", Some(endpoints.as_str())),
        ("cacert", global.cacert.as_deref()),
        ("cert", global.cert.as_deref()),
        ("key", global.key.as_deref()),
        ("discovery-srv", Some(global.discovery_srv.as_str())),
        ("discovery-srv-name", Some(global.discovery_srv_name.as_str())),
        ("signing-key-file", signing_key.as_deref()),
        ("signing-cert-file", signing_cert.as_deref()),
        ("trusted-root-file", trusted_root.as_deref()),
        ("consistency-level", global.consistency_level.as_deref()),
        ("session-file", session_file.as_deref()),
        ("max-request-bytes", request_bytes.as_deref()),
        // A flag would hide the password in the variable.
        ("user", Some(name).filter(|_| std::env::var("ETCDCTL_USER").as_ref() != Ok(&global.user))),
    ];
    let mut words = vec![session.program.name().to_owned()];
    for (flag, value) in flags {
        words.extend(value.filter(|it| !it.is_empty()).map(|it| format!("--{flag} {}", word(it))));
    }
    let switches = [
        ("--insecure-skip-tls-verify", global.insecure_skip_tls_verify),
        ("--insecure-transport=false", !global.insecure_transport),
        ("--insecure-discovery=false", !global.insecure_discovery),
    ];
    words.extend(switches.into_iter().filter(|it| it.1).map(|it| it.0.to_owned()));
    words.push(format!("undo --apply {}", word(&plan.to_string_lossy())));
    words.extend(without_lease.then(|| "--without-lease".to_owned()));
    words.join(" ")
}

/// Text as one word of a shell.
fn word(text: &str) -> String {
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:,".contains(c)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
