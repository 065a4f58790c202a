//! `settings`: the values that change while a cluster runs.
//!
//! A member's health report has the values in force in every mode. The key space stores the quota
//! and automatic compaction ([`storage`]), and placement those of TiKV's API. With
//! `--consensus bft` a change goes to each member ([`MemberSettings`]).

mod safety;
pub mod storage;
mod tikv_auth;
pub mod unfinished_restore;

use anyhow::{Context, anyhow};
use clap::{Args, Subcommand};
use quorate_cli_common::{
    CliError,
    flags::{sizes, suggestion, values},
    output,
};
use quorate_duties::{BackupPart, ProcessHealth, SettingOrigin};
use quorate_etcd_kv::{SettingRequest, UNFINISHED_RESTORE_SETTING};
use serde::{Deserialize, Serialize};
use serde_json::json;

use self::storage::StorageFlag;
use crate::{
    Work,
    args::bad_arguments,
    client::{
        channel::Channel,
        health,
        pd_http::{PdError, PdHttp},
        session::{CallError, Session},
    },
    print::{PdListing, shown_text},
    slot::Slot,
};

const HEAD: &[&str] = &["NAME", "VALUE", "FROM"];
const PD_ROUTE: &str = "quorate/settings";
const ARCHIVE_RETENTION: &str = "The archive's retention changes with --archive-retention: restart \
    the members one at a time. A longer one counts at once, a shorter one when all have it; see \
    `quorate ctl archive status`.";

pub(crate) const BFT_FLAG: &str = "--consensus bft";

pub(crate) static MEMBER_SETTINGS: Slot<MemberSettings> = Slot::new();

/// The settings of a cluster whose members each store their own.
#[derive(Clone, Copy, Debug)]
pub struct MemberSettings {
    /// Warns of each setting in which the members differ.
    pub warn_of_differences: fn(&Session) -> Work<'_>,
    /// Changes a setting on every member.
    pub change: ChangeSetting,
    /// Raises the feature level by a signed request.
    pub raise_level: fn(&Session, u32) -> Work<'_>,
}

/// Sets a flag's value, or resets it for `None`, with or without `--force`. Returns the report of
/// a member that has taken the change.
pub type ChangeSetting =
    for<'a> fn(&'a Session, StorageFlag, Option<&'a str>, bool) -> Work<'a, ProcessHealth>;

/// `settings`
#[derive(Debug, Args)]
pub(crate) struct SettingsArgs {
    #[command(subcommand)]
    verb: Option<SettingsVerb>,
}

#[derive(Debug, Subcommand)]
enum SettingsVerb {
    /// Change a setting in the whole cluster
    Set {
        /// The setting: the name of its flag, without the leading dashes
        name: String,
        /// As for the flag, such as 8GiB or 12h; a rate of 0 means no limit
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Accept a value that lowers safety: fewer replicas, less history, a quota that stops puts
        #[arg(long)]
        force: bool,
    },
    /// Remove a cluster-wide setting, so that each member's own flag applies again
    Reset {
        /// The setting: the name of its flag, without the leading dashes
        name: String,
        /// Reset even if the flags' quota stops puts, or the flags' retention can delete history
        #[arg(long)]
        force: bool,
    },
}

#[derive(Deserialize, Serialize)]
struct SettingRows {
    settings: Vec<SettingRow>,
}

#[derive(Deserialize, Serialize)]
struct SettingRow {
    name: String,
    /// In bytes, milliseconds or a count; `None` for a word.
    value: Option<u64>,
    text: String,
    #[serde(default)]
    from: SettingOrigin,
    /// The flag of the member that answered, if it is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    flag: Option<String>,
}

/// Shows the settings, optionally after changing one.
pub(crate) async fn run(session: &Session, args: SettingsArgs) -> Result<(), CliError> {
    let (name, value, is_forced) = match args.verb {
        None => {
            let report = ask(session).await;
            if report.as_ref().is_ok_and(storage::is_of_bft) {
                (MEMBER_SETTINGS.require(BFT_FLAG)?.warn_of_differences)(session).await?;
            }
            return show(session, report, None).await;
        }
        Some(SettingsVerb::Set { name, value, force }) => (name, Some(value), force),
        Some(SettingsVerb::Reset { name, force }) => (name, None, force),
    };
    if name == "archive-retention" {
        return Err(bad_arguments(ARCHIVE_RETENTION));
    }
    if name == UNFINISHED_RESTORE_SETTING {
        return unfinished_restore::change(session, value.as_deref(), is_forced).await;
    }
    if name == tikv_auth::NAME {
        tikv_auth::change(session, value.as_deref()).await?;
        // The change is made, so placement's trouble must not fail the command.
        let of_tikv = of_placement(session).await.unwrap_or_default();
        return show(session, ask(session).await, Some(of_tikv)).await;
    }
    let Some(flag) = StorageFlag::named(&name) else {
        return change_in_placement(session, &name, value.as_deref(), is_forced).await;
    };
    let channel = session.connect().await?;
    let mut before = report(&channel).await?;
    if before.is_codes_only {
        // Unlike the report, this call waits for a member that is catching up.
        channel.unary(&SettingRequest { name: flag.setting().to_owned(), replace: None }).await?;
        before = report(&channel).await?;
    }
    if storage::is_of_bft(&before) || session.signer.is_some() {
        let change = MEMBER_SETTINGS.require(BFT_FLAG)?.change;
        let after = change(session, flag, value.as_deref(), is_forced).await?;
        return show(session, Ok(after), Some(Vec::new())).await;
    }
    storage::change(&channel, &before, flag, value.as_deref(), is_forced).await?;
    let report = report(&channel).await;
    // The change is made, so placement's trouble must not fail the command.
    let of_tikv = if report.as_ref().is_ok_and(has_regions) {
        of_placement(session).await.unwrap_or_default()
    } else {
        Vec::new()
    };
    show(session, report, Some(of_tikv)).await
}

async fn ask(session: &Session) -> Result<ProcessHealth, CallError> {
    report(&session.connect().await?).await
}

/// The report of the member behind `channel`, which has its settings.
pub async fn report(channel: &Channel) -> Result<ProcessHealth, CallError> {
    Ok(health::report(channel, None).await?.0)
}

fn has_regions(report: &ProcessHealth) -> bool {
    report.backup_parts.contains(&BackupPart::Regions)
}

async fn of_placement(session: &Session) -> anyhow::Result<Vec<SettingRow>> {
    Ok(PdHttp::connect(session).await?.get::<SettingRows>(PD_ROUTE).await?.settings)
}

async fn change_in_placement(
    session: &Session,
    name: &str,
    text: Option<&str>,
    is_forced: bool,
) -> Result<(), CliError> {
    let Some(text) = text else {
        let way_out = "Flags only seed the settings of TiKV's API: use `quorate ctl settings set`.";
        let hint = if name.starts_with("tikv-") { format!("\n{way_out}") } else { String::new() };
        return Err(bad_arguments(unknown(name, &[]) + &hint));
    };
    // TiKV's settings may be named without their prefix.
    if !name.starts_with("tikv-") {
        let known = match of_placement(session).await {
            Ok(rows) => rows,
            Err(error) if matches!(error.downcast_ref(), Some(PdError::NotServed)) => Vec::new(),
            Err(error) => {
                let unknown = unknown(name, &[]);
                return Err(anyhow!("{unknown}\nNo other names could be read: {error:#}").into());
            }
        };
        if known.iter().all(|row| row.name.strip_prefix("tikv-") != Some(name)) {
            return Err(bad_arguments(unknown(name, &known)));
        }
    }
    let (name, value) = placement_change(name, text).map_err(bad_arguments)?;
    let known = of_placement(session).await?;
    let before = known.iter().find(|row| row.name == name).and_then(|row| row.value);
    let before = before.ok_or_else(|| bad_arguments(unknown(&name, &known)))?;
    safety::confirm(safety::of_placement(&name, before, value), is_forced)?;
    let change = json!({ "name": name, "value": value });
    let answer = PdHttp::connect(session).await?.post(PD_ROUTE, &change).await?;
    let rows = SettingRows::deserialize(&answer).context("read the settings")?.settings;
    show(session, ask(session).await, Some(rows)).await
}

/// The error's text for a name that no setting has.
fn unknown(name: &str, of_tikv: &[SettingRow]) -> String {
    let mut names = StorageFlag::ALL.map(|flag| flag.name().to_owned()).to_vec();
    names.extend(of_tikv.iter().map(|row| shown_text(row.name.as_bytes())));
    let containing: Vec<_> = names.iter().filter(|known| known.contains(name)).collect();
    let hint = match containing.as_slice() {
        [only] => format!("; did you mean {only}?"),
        _ => suggestion(name, names.iter().cloned()),
    };
    format!("{name:?} is none of {}{hint}", names.join(", "))
}

/// The full name and the value of a change. The route takes durations in milliseconds.
fn placement_change(name: &str, text: &str) -> Result<(String, u64), String> {
    let name = format!("tikv-{}", name.strip_prefix("tikv-").unwrap_or(name));
    let value = if name.ends_with("-time") {
        values::duration(text).map(|time| time.as_millis().try_into().unwrap_or(u64::MAX))
    } else if name.ends_with("-size") {
        sizes::bytes(text)
    } else {
        values::number::<u64>(text)
    };
    let value = value.map_err(|why| format!("{text:?} for {name}: {why}"))?;
    Ok((name, value))
}

/// Prints the settings of both APIs. Each API admits callers by its own rules, so one that refuses
/// this caller is left out, with a warning.
async fn show(
    session: &Session,
    report: Result<ProcessHealth, CallError>,
    of_tikv: Option<Vec<SettingRow>>,
) -> Result<(), CliError> {
    let own = report.as_ref().map_or_default(storage::rows);
    let of_tikv = match of_tikv {
        Some(rows) => Ok(rows),
        None if !own.is_empty() && !report.as_ref().is_ok_and(has_regions) => Ok(Vec::new()),
        None => of_placement(session).await,
    };
    let mut settings = match of_tikv {
        Ok(rows) => rows,
        Err(error) => match error.downcast_ref() {
            Some(PdError::NotServed) if own.is_empty() => {
                return Err(storage::none_reported(&report?));
            }
            Some(PdError::NotServed) => Vec::new(),
            Some(PdError::Rejected { status: 403, .. }) if !own.is_empty() => {
                output::complain(format_args!("Warning: TiKV's settings are left out: {error}"));
                Vec::new()
            }
            Some(PdError::Rejected { .. }) | None => return Err(error.into()),
        },
    };
    if report.as_ref().is_ok_and(has_regions) {
        settings.extend(tikv_auth::row(session).await);
    }
    settings.extend(own);
    let report = report.unwrap_or_else(|error| {
        output::complain(format_args!("Warning: etcd's settings are left out: {}", error.text));
        ProcessHealth::default()
    });
    let member = report.members.iter().find(|it| it.id == report.member);
    let member = shown_text(member.map_or("", |it| &it.name).as_bytes());
    let is_own = storage::is_of_bft(&report) && !storage::are_replicated(&report);
    let rows = settings.iter().map(|row| row.cells(&member, is_own)).collect();
    session.show(&PdListing { head: HEAD, rows, json: json!(SettingRows { settings }) })?;
    if report.health.checked.iter().any(|subject| subject == "the archive") {
        output::complain(format_args!("{ARCHIVE_RETENTION}"));
    }
    Ok(())
}

impl SettingRow {
    fn cells(&self, member: &str, is_own: bool) -> Vec<String> {
        let from = match self.from {
            SettingOrigin::Cluster if is_own => format!("the setting of {member}"),
            SettingOrigin::Cluster => "the cluster".to_owned(),
            SettingOrigin::Flag => format!("the flag of {member}"),
            SettingOrigin::Default => format!("the default of {member}"),
            SettingOrigin::Members => "the members".to_owned(),
            SettingOrigin::Fallback => "a fallback: the stored value is unreadable".to_owned(),
        };
        vec![shown_text(self.name.as_bytes()), shown_text(self.text.as_bytes()), from]
    }
}
