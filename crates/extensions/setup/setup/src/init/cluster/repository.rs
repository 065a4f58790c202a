//! Checks that `backup-to` names the repository that the members write to.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use quorate_archive_target::TargetUrl;

use super::{Act, Mode, configuration::Configuration, description::Written};

/// The keys of a configuration that name a repository. The one that `init` writes comes first.
fn keys(mode: Mode) -> [&'static str; 2] {
    if mode.signs() { ["backup-dir", "archive-to"] } else { ["archive-to", "backup-dir"] }
}

/// One text for all spellings of a target. Of a bucket's settings, only two choose the place.
pub(super) fn place(target: &str) -> Result<String, String> {
    Ok(match TargetUrl::parse(target)? {
        TargetUrl::Directory(path) => path.components().collect::<PathBuf>().display().to_string(),
        TargetUrl::Bucket(bucket) => {
            let settings = target.split_once('?').map_or("", |it| it.1).split('&');
            let last = |name| settings.clone().rfind(|it| it.starts_with(name));
            let kept = ["account=", "endpoint="].into_iter().filter_map(last);
            let kept: Vec<_> = kept.map(|it| it.trim_end_matches('/')).collect();
            format!("{bucket}?{}", kept.join("&")).trim_end_matches('?').to_owned()
        }
    })
}

/// Refuses a restore from a `backup-to` that may have stale data. Other acts read no backup, so
/// they only get the warnings that this returns.
pub(super) fn check(
    directory: &Path,
    before: &Written,
    next: &Written,
    act: &Act,
) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    if matches!(act, Act::Renew { .. }) {
        return Ok(warnings);
    }
    let named = place(&next.wanted.backup_to).map_err(|why| anyhow!(why))?;
    let is_named = |target: &str| place(target).is_ok_and(|it| it == named);
    if !is_named(&before.wanted.backup_to) {
        ensure!(
            !act.restores_own_backups(),
            "backup-to was {:?} until now, so {named:?} may lack the newest backups. Name the one \
             to restore from: --restore SOURCE. If the members never got the former value, that is \
             the present one",
            before.wanted.backup_to
        );
        // This run gives every host the new target.
        return Ok(warnings);
    }
    for host in &before.wanted.hosts {
        let path = directory.join(format!("hosts/{}/quorate.yaml", host.name));
        if !path.exists() && !next.wanted.hosts.contains(host) {
            continue;
        }
        let own = Configuration::read(&path)?;
        let [key, other_key] = keys(before.wanted.mode);
        match own.setting(key)?.as_deref().filter(|it| !it.is_empty()) {
            Some(target) if is_named(target) => {}
            Some(target) => {
                let problem = format!(
                    "{} has {key}: {:?}, but backup-to is {named:?}, so a restore could return \
                     stale data: give both the place that the members write to",
                    path.display(),
                    place(target).unwrap_or_default()
                );
                ensure!(!act.restores_own_backups(), "{problem}, or name it: --restore SOURCE");
                warnings.push(problem);
            }
            None => ensure!(
                !act.restores_own_backups()
                    || own.setting(other_key)?.as_deref().is_some_and(is_named),
                "{} has no {key}, so {named:?} may lack the newest backups. Name the one to \
                 restore from: --restore SOURCE",
                path.display()
            ),
        }
    }
    Ok(warnings)
}
