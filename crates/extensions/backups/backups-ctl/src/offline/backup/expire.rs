//! `backup expire`: removes what a repository no longer needs.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use quorate_archive_target::{Error, Page, Target};
use quorate_cli_common::{CliError, flags::human};
use quorate_ctl::{
    args::bad_arguments,
    print::{self, Answer, Format, Lines},
};
use quorate_etcd_archive::{
    Expiry, copies,
    copy_expiry::{abandoned_copies, expired_copies},
    histories,
    removal::remove_named,
};
use quorate_host::wall_clock_ms;
use quorate_tikv_backup::RegionArchive;
use quorate_tikv_proto::LOGICAL_BITS;
use serde::Serialize;

use crate::upload::location;

/// The time between two full copies of the regions counts as this much at most, as for a member
/// with the default interval.
const REGIONS_STEP_MS_MAX: u64 = 6 * 3_600_000;

const EXAMPLES: &str = "Examples:
  quorate backup expire s3://bucket/prod --retention 30d --dry-run
  quorate backup expire backups --remove before-upgrade

A retention counts back from each cluster's newest backup, and keeps one intact backup from before
it. If it is shorter than a running cluster's --archive-retention, that cluster reports a loss.
Without --retention or --remove, only the parts of abandoned saves are removed.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::offline) struct ExpireArgs {
    /// The repository: a directory or a bucket's URL
    target: PathBuf,
    /// Remove what is not needed to restore this far back, such as 30d
    #[arg(long, value_name = "DURATION", value_parser = Retention::parse)]
    retention: Option<Retention>,
    /// Apply the retention only to this archive (a `history` line of `quorate backup list`)
    #[arg(long)]
    history: Option<String>,
    /// Remove this ended archive or this full backup. Give its id, or the name that it got from
    /// --keep
    #[arg(long, value_name = "NAME", conflicts_with_all = ["retention", "history"])]
    remove: Option<String>,
    /// With --remove, remove a backup even if it may be its cluster's last one, or is still being
    /// written. With --retention, accept the unit m, which means minutes
    #[arg(long)]
    force: bool,
    /// Print what would be removed, and remove nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Copy, Debug)]
struct Retention {
    ms: u64,
    /// Such as `6m`, which other programs for backups take for months.
    may_mean_months: bool,
}

impl Retention {
    fn parse(text: &str) -> Result<Self, String> {
        let retention = human::duration(text)?;
        if retention < Duration::from_secs(1) {
            return Err("less than 1s".to_owned());
        }
        let units: Vec<_> = text.split(|c: char| !c.is_alphabetic()).collect();
        // After hours, or before seconds, it can only mean minutes.
        let may_mean_months =
            units.iter().find(|it| ["h", "m"].contains(it)) == Some(&"m") && !units.contains(&"s");
        Ok(Self { ms: retention.as_millis().try_into().unwrap_or(u64::MAX), may_mean_months })
    }
}

pub(super) fn run(args: &ExpireArgs, format: Format) -> Result<(), CliError> {
    if args.history.is_some() && args.retention.is_none() {
        return Err(bad_arguments(
            "--history needs --retention; to remove a whole archive, give it with --remove",
        ));
    }
    if args.force && args.remove.is_none() && args.retention.is_none() {
        return Err(bad_arguments("--force needs --remove or --retention"));
    }
    if args.retention.is_some_and(|it| it.may_mean_months) && !args.force {
        return Err(bad_arguments(
            "the m of --retention means minutes, not months: give days, such as 180d, or add --force",
        ));
    }
    // A format that cannot be printed must fail before anything is removed.
    if !matches!(format, Format::Simple | Format::Fields | Format::Json) {
        return Err(bad_arguments("backup expire prints simple, fields or json: choose one by -w"));
    }
    let mut report = Report { is_dry_run: args.dry_run, ..Report::default() };
    let outcome = remove(args, &mut report);
    if outcome.is_ok() || !report.removed.is_empty() {
        print::show(format, false, &report)?;
    }
    Ok(outcome?)
}

fn remove(args: &ExpireArgs, report: &mut Report) -> Result<()> {
    let url = location(&args.target)?;
    let now_ms = wall_clock_ms();
    let deletes = Arc::new(Deletes { target: url.open()?, is_dry: args.dry_run, count: 0.into() });
    let target: &dyn Target = &*deletes;
    let is_repository = copies::is_repository(target).with_context(|| format!("list {url}"))?;
    ensure!(is_repository, "{url} holds no repository: give the target of `quorate backup save`");
    let mut note = |what: String| match deletes.count.swap(0, Relaxed) {
        0 => {}
        objects => report.removed.push(Removed { what, objects }),
    };
    if let Some(name) = &args.remove {
        note(remove_named(target, name, now_ms, args.force)?);
        return Ok(());
    }
    let mut failure = None;
    if let Some(Retention { ms: retention_ms, .. }) = args.retention {
        let mut histories = histories(target)?;
        if let Some(only) = &args.history {
            histories.retain(|history| history == only);
            ensure!(
                !histories.is_empty(),
                "{url} has no archive {only}: see `quorate backup list`"
            );
        } else {
            for name in expired_copies(target, retention_ms, now_ms)? {
                copies::remove(target, &name)
                    .with_context(|| format!("remove the full backup {name}"))?;
                note(format!("the full backup {name}"));
            }
        }
        for history in histories {
            let expired = expire_history(Arc::clone(&deletes) as _, &history, retention_ms);
            note(format!("the oldest part of the archive {history}"));
            // One damaged history must not keep the others from expiring.
            failure =
                failure.or(expired.with_context(|| format!("expire the archive {history}")).err());
        }
    }
    if args.history.is_none() {
        let (abandoned, unfinished) = abandoned_copies(target, now_ms)?;
        for name in abandoned {
            copies::remove(target, &name).with_context(|| format!("remove the parts of {name}"))?;
            note(format!("the abandoned full backup {name}"));
        }
        report.unfinished = unfinished;
    }
    failure.map_or(Ok(()), Err)
}

fn expire_history(target: Arc<dyn Target>, history: &str, retention_ms: u64) -> Result<()> {
    Expiry::plan_at_usual_pace(&*target, history, retention_ms)?.carry_out(&*target)?;
    let span = |time_ms: u64| time_ms.saturating_mul(1 << LOGICAL_BITS);
    let regions = RegionArchive::new(target, history, None);
    Ok(regions.expire(span(retention_ms), span(REGIONS_STEP_MS_MAX))?)
}

/// A target that counts deletes. In a dry run it changes nothing.
#[derive(Debug)]
struct Deletes {
    target: Arc<dyn Target>,
    is_dry: bool,
    count: AtomicU64,
}

impl Target for Deletes {
    fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        if self.is_dry { Ok(()) } else { self.target.put(name, content) }
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.target.get(name)
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, Error> {
        self.target.list(prefix, after)
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        if !self.is_dry {
            self.target.delete(name)?;
        }
        self.count.fetch_add(1, Relaxed);
        Ok(())
    }
}

#[derive(Debug, Default, Serialize)]
struct Report {
    is_dry_run: bool,
    removed: Vec<Removed>,
    /// The unfinished copies that stay.
    unfinished: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Removed {
    what: String,
    objects: u64,
}

impl Answer for Report {
    fn simple(&self, out: &mut Lines) {
        let verb = if self.is_dry_run { "Would remove" } else { "Removed" };
        for Removed { what, objects } in &self.removed {
            let unit = if *objects == 1 { "object" } else { "objects" };
            out.line(format_args!("{verb} {what}: {objects} {unit}"));
        }
        if self.removed.is_empty() {
            out.line("Nothing has expired");
        }
        for name in &self.unfinished {
            out.line(format_args!(
                "The full backup {name} is unfinished. If its save no longer runs, add --remove \
                 {name} --force"
            ));
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.field("DryRun", self.is_dry_run);
        for Removed { what, objects } in &self.removed {
            out.quoted("Removed", what.as_bytes());
            out.field("Objects", objects);
        }
        for name in &self.unfinished {
            out.quoted("Unfinished", name.as_bytes());
        }
    }

    fn json(&self) -> impl Serialize {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::FromArgMatches;
    use quorate_archive_target::Directory;
    use quorate_etcd_archive::copies::{CopyWriter, FullCopy};

    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn arguments(target: &Path, flags: &str) -> ExpireArgs {
        let words =
            ["expire", target.to_str().unwrap()].into_iter().chain(flags.split_whitespace());
        let command = ExpireArgs::augment_args(clap::Command::new("expire"));
        ExpireArgs::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
    }

    /// What a run with these flags reports as removed.
    fn removed(target: &Path, flags: &str) -> Result<Vec<(String, u64)>> {
        let mut report = Report::default();
        remove(&arguments(target, flags), &mut report)?;
        Ok(report.removed.into_iter().map(|it| (it.what, it.objects)).collect())
    }

    fn regions_base(history: &str, day: u64) -> String {
        format!("{history}/regions/bases/{0:020}-{0:020}", (day * DAY_MS) << LOGICAL_BITS)
    }

    fn save(target: &dyn Target, day: u64) -> String {
        let facts = FullCopy { cluster_id: 1, ended_ms: day * DAY_MS, ..FullCopy::default() };
        let name = copies::new_name(facts.ended_ms, 1, 0);
        CopyWriter::begin(target, name, false).finish(facts).unwrap().name
    }

    #[test]
    fn only_a_bare_m_may_mean_months() {
        let may_mean_months = |text| Retention::parse(text).unwrap().may_mean_months;
        assert_eq!(["6m", "12 m", "1m15d", "6m2h"].map(may_mean_months), [true; 4]);
        assert_eq!(["1h30m", "6m0s", "30d", "1500ms"].map(may_mean_months), [false; 4]);
    }

    #[test]
    fn retention_is_at_least_a_second() {
        assert!(Retention::parse("999ms").is_err());
        assert_eq!(Retention::parse("1s").unwrap().ms, 1000);
    }

    #[test]
    fn doubtful_flags_are_refused_before_the_target_is_read() {
        let home = tempfile::tempdir().unwrap();
        for (flags, format, words) in [
            ("--history h", Format::Simple, "--history needs --retention"),
            ("--force", Format::Simple, "--force needs"),
            ("--retention 6m", Format::Simple, "not months"),
            ("", Format::Table, "prints simple, fields or json"),
            ("", Format::Simple, "holds no repository"),
            ("--history h --retention 1d", Format::Fields, "holds no repository"),
            ("--remove c --force", Format::Json, "holds no repository"),
            ("--retention 6m --force", Format::Simple, "holds no repository"),
        ] {
            let error = format!("{:?}", run(&arguments(home.path(), flags), format).unwrap_err());
            assert!(error.contains(words), "{flags}: {error}");
        }
    }

    #[test]
    fn dry_run_reports_what_a_real_one_removes_and_changes_nothing() {
        let home = tempfile::tempdir().unwrap();
        let target = &Directory::new(home.path().into());
        let names = [3, 4, 5].map(|day| save(target, day));
        let abandoned = copies::new_name(DAY_MS, 1, 0);
        for number in 0..2 {
            target.put(&format!("copy-parts/{abandoned}-{number:06}"), "part".into()).unwrap();
        }
        let expired = [
            (format!("the full backup {}", names[0]), 1),
            (format!("the abandoned full backup {abandoned}"), 2),
        ];
        assert_eq!(removed(home.path(), "--retention 1d --dry-run").unwrap(), expired);
        assert_eq!(copies::names(target).unwrap(), names);
        assert_eq!(removed(home.path(), "--retention 1d").unwrap(), expired);
        assert_eq!(copies::names(target).unwrap(), names[1..]);
        assert!(copies::unfinished(target).unwrap().is_empty());
    }

    #[test]
    fn dry_run_writes_nothing() {
        for is_dry in [true, false] {
            let home = tempfile::tempdir().unwrap();
            let target = Arc::new(Directory::new(home.path().into()));
            let deletes = Deletes { target, is_dry, count: 0.into() };
            deletes.put("name", "content".into()).unwrap();
            assert_eq!(deletes.get("name").unwrap().is_none(), is_dry);
        }
    }

    #[test]
    fn regions_of_the_named_history_age_by_six_hours_a_base_at_most() {
        let home = tempfile::tempdir().unwrap();
        let target = &Directory::new(home.path().into());
        let [damaged, empty] = [1, 2].map(|number| copies::new_name(0, 1, number));
        let base = |day| regions_base(&damaged, day);
        let markers = [&damaged, &empty].map(|name| format!("histories/{name}"));
        for name in (1..=5).map(base).chain(markers) {
            target.put(&name, "damaged".into()).unwrap();
        }
        let expire = |name| removed(home.path(), &format!("--retention 12h --history {name}"));
        assert!(expire(&empty).unwrap().is_empty());
        // The oldest base that stays is read back, so the failure names it.
        let error = format!("{:#}", expire(&damaged).unwrap_err());
        assert!(error.contains(&base(3)), "{error}");
    }

    #[test]
    fn report_lists_each_removal_with_its_objects() {
        let removed =
            [("a", 1), ("b", 2)].map(|(it, objects)| Removed { what: it.into(), objects });
        let report = Report { is_dry_run: true, removed: removed.into(), unfinished: Vec::new() };
        let check = |write: fn(&Report, &mut Lines), text: &str| {
            let [mut written, mut expected] = [false; 2].map(Lines::new);
            write(&report, &mut written);
            expected.line(text);
            assert_eq!(format!("{written:?}"), format!("{expected:?}"), "{text}");
        };
        check(Report::simple, "Would remove a: 1 object\nWould remove b: 2 objects");
        check(
            Report::fields,
            "\"DryRun\" : true\n\"Removed\" : \"a\"\n\"Objects\" : 1\n\"Removed\" : \"b\"\n\"Objects\" : 2",
        );
    }

    /// The report goes straight to standard output, so this test reads it from a run of itself.
    #[test]
    fn report_is_printed_unless_a_failure_has_removed_nothing() {
        const TARGET: &str = "QUORATE_TEST_EXPIRE_TARGET";
        if let Some(target) = std::env::var_os(TARGET) {
            let args = arguments(Path::new(&target), "--retention 1h --dry-run");
            println!("failed: {}", run(&args, Format::Simple).is_err());
            return;
        }
        let home = tempfile::tempdir().unwrap();
        let printed = || {
            let output = std::process::Command::new(std::env::current_exe().unwrap())
                .args(["report_is_printed_unless_a_failure_has_removed_nothing", "--nocapture"])
                .env(TARGET, home.path())
                .output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };
        let target = &Directory::new(home.path().into());
        let oldest = save(target, 1);
        assert!(printed().contains("Nothing has expired\nfailed: false"));
        let history = copies::new_name(0, 1, 0);
        let bases = (1..=3).map(|day| regions_base(&history, day));
        for name in bases.chain([format!("histories/{history}")]) {
            target.put(&name, "damaged".into()).unwrap();
        }
        let text = printed();
        assert!(text.contains("failed: true") && !text.contains("Nothing has expired"), "{text}");
        save(target, 2);
        save(target, 3);
        let report = format!("Would remove the full backup {oldest}: 1 object\nfailed: true");
        assert!(printed().contains(&report));
    }
}
