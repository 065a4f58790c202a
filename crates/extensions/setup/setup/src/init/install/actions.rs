//! Carries out the actions of a plan.

use std::{
    fs::{self, DirBuilder, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, PermissionsExt, chown, fchown},
    path::Path,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_cli_common::output;
use quorate_daemon::check_config::TARGET_FAILS;

use super::{
    CONFIGURATION, DEFAULT_DATA_DIRECTORY, DROP_IN_DIRECTORY, ETC, HAS_SERVED, INSTALLED, PACKAGE,
    PROGRAM, RESTART_DUE,
    bucket::BUCKET_FILE,
    commands::{command, id_of, require_success, run, status, succeeds},
    handshake,
    observation::{Observation, runs_systemd},
    plan::{Action, Readers},
    restore, room, share, staging,
};
use crate::init::files;

/// The time for a member to catch up with a majority after a restart.
const RESTART_SECONDS_MAX: &str = "300";
const UNIT_DIRECTORY: &str = "/etc/systemd/system";
const ROOT_GROUP: u32 = 0;

pub(super) fn perform(action: &Action, seen: &Observation) -> Result<()> {
    match action {
        Action::InstallPackage => run(&["dpkg", "--install", PACKAGE])?,
        Action::CreateUser => create_user()?,
        Action::Put { name, text, readers } => put(name, text, *readers)?,
        Action::Remember { name, text } => {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(INSTALLED);
            created.with_context(|| format!("create {INSTALLED}"))?;
            write(&Path::new(INSTALLED).join(name), text, 0o600, ROOT_GROUP)?;
        }
        Action::ProtectBucketFile => {
            let path = Path::new(ETC).join(BUCKET_FILE);
            chown(&path, Some(0), None)
                .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o600)))
                .with_context(|| format!("protect {}", path.display()))?;
        }
        Action::InstallUnit => install_unit(seen)?,
        Action::AdoptShareOwner(directory) => share::adopt_owner(directory)?,
        Action::CreateShareDirectory(directory) => share::create_directory(directory),
        Action::CopyEtcdKeys => {
            copy(seen, "copy-keys", ETC, 0o755)?;
            run(&["/etc/quorate/copy-keys"])?;
        }
        Action::WatchEtcdKeys => {
            copy(seen, "quorate-keys.path", UNIT_DIRECTORY, 0o644)?;
            copy(seen, "quorate-keys.service", UNIT_DIRECTORY, 0o644)?;
            run(&["systemctl", "enable", "--now", "quorate-keys.path"])?;
        }
        Action::CheckFile(path) => check_configuration(path, seen)?,
        Action::CheckDraft(text) => {
            let draft = format!("{ETC}/{CONFIGURATION}.new");
            write(Path::new(&draft), text, 0o644, ROOT_GROUP)?;
            let verdict = check_configuration(&draft, seen);
            remove(Path::new(&draft))?;
            verdict?;
        }
        Action::SetRestartDue(true) => write(Path::new(RESTART_DUE), "", 0o644, ROOT_GROUP)?,
        Action::SetRestartDue(false) => remove(Path::new(RESTART_DUE))?,
        Action::Enable { waits } => {
            // This fails for a unit that has never been loaded.
            succeeds(&mut command(&["systemctl", "reset-failed", "quorate"]));
            let flags: &[&str] = if *waits { &[] } else { &["--no-block"] };
            run(&[&["systemctl", "enable", "--now"], flags, &["quorate"]].concat())?;
        }
        Action::Disable => run(&["systemctl", "disable", "--now", "quorate"])?,
        Action::AwaitMember { restarts } => {
            let verb = if *restarts { "restart" } else { "start" };
            ensure!(
                run(&["timeout", RESTART_SECONDS_MAX, "systemctl", verb, "quorate"]).is_ok(),
                "the member has not come back, so leave the others as they are: see journalctl \
                 --unit quorate"
            );
        }
        Action::AwaitCertificate(urls) => handshake::await_new_certificate(urls)?,
        Action::Resolve(arguments) => restore::resolve(arguments, seen)?,
        Action::Rehearse { arguments, data, uses_installed } => {
            restore::rehearse(arguments, data, *uses_installed, seen)?;
        }
        Action::Restore { arguments, data } => restore::restore(arguments, data, seen)?,
        Action::Stage { staging, data } => restore::stage(staging, data, seen)?,
        Action::PrintStagedBytes(data) => {
            output::line(format_args!("{}", room::bytes_below(&data.join(staging::STAGED))?))?;
        }
        Action::CheckRoom { data, bytes } => room::check(data, *bytes, &seen.configuration()?)?,
        Action::SetAside(data) => {
            restore::create_data_directory(data)?;
            staging::set_aside(data)?;
        }
        Action::MoveStagedIn(data) => {
            // The restore may have run as root.
            restore::give_to_member(data)?;
            staging::move_in(data)?;
        }
        Action::SetHasServed(true) => write(Path::new(HAS_SERVED), "", 0o644, ROOT_GROUP)?,
        Action::SetHasServed(false) => remove(Path::new(HAS_SERVED))?,
        Action::Note(text) => output::complain(text),
        Action::Fail(text) => bail!("{text}"),
    }
    Ok(())
}

fn create_user() -> Result<()> {
    run(&["install", "-d", "-m", "755", ETC])?;
    if id_of("group", "quorate").is_none() {
        run(&["groupadd", "--system", "quorate"])?;
    }
    if id_of("passwd", "quorate").is_none() {
        let login = ["--home-dir", DEFAULT_DATA_DIRECTORY, "--shell", "/usr/sbin/nologin"];
        run(&[&["useradd", "--system", "--gid", "quorate"][..], &login, &["quorate"]].concat())?;
    }
    Ok(())
}

fn install_unit(seen: &Observation) -> Result<()> {
    run(&["install", "-d", "-m", "755", DROP_IN_DIRECTORY])?;
    copy(seen, "backups.conf", DROP_IN_DIRECTORY, 0o644)?;
    // The package's own unit gets the package's upgrades.
    let packaged =
        ["/usr/lib/systemd/system/quorate.service", "/lib/systemd/system/quorate.service"];
    if !packaged.iter().any(|it| Path::new(it).exists()) {
        copy(seen, "quorate.service", UNIT_DIRECTORY, 0o644)?;
    }
    if runs_systemd() {
        run(&["systemctl", "daemon-reload"])?;
    }
    Ok(())
}

/// Checks a file as the member's user. A failing target must not keep a member from serving.
fn check_configuration(path: &str, seen: &Observation) -> Result<()> {
    let mut check = command(&["runuser", "-u", "quorate", "--", PROGRAM, "check-config", path]);
    let verdict = status(check.envs(seen.bucket_variables()?).current_dir("/"))?;
    if verdict.code() != Some(TARGET_FAILS.into()) {
        return require_success(verdict);
    }
    output::complain(
        "warning: going on without backups; the doctor reports it until the target is repaired",
    );
    Ok(())
}

fn put(name: &str, text: &str, readers: Readers) -> Result<()> {
    let path = Path::new(ETC).join(name);
    if fs::read(&path).is_ok_and(|it| it == text.as_bytes()) {
        return Ok(());
    }
    let (mode, group) = match readers {
        Readers::All => (0o644, ROOT_GROUP),
        Readers::Member => {
            (0o640, id_of("group", "quorate").context("the group quorate is missing: add it")?)
        }
        Readers::Root => (0o600, ROOT_GROUP),
    };
    if path.exists() {
        let former = Path::new(ETC).join(format!("{name}~"));
        remove(&former)?;
        fs::hard_link(&path, &former).with_context(|| format!("create {}", former.display()))?;
    }
    write(&path, text, mode, group)
}

fn copy(seen: &Observation, name: &str, directory: &str, mode: u32) -> Result<()> {
    write(&Path::new(directory).join(name), seen.file(name)?, mode, ROOT_GROUP)
}

/// Replaces a file whole and durably. Its mode does not depend on the umask.
fn write(path: &Path, text: &str, mode: u32, group: u32) -> Result<()> {
    let directory = path.parent().context("a file has no directory")?;
    let replace = || -> io::Result<()> {
        let mut draft = tempfile::NamedTempFile::new_in(directory)?;
        draft.write_all(text.as_bytes())?;
        fchown(draft.as_file(), None, Some(group))?;
        draft.as_file().set_permissions(Permissions::from_mode(mode))?;
        draft.as_file().sync_all()?;
        draft.persist(path)?;
        Ok(())
    };
    replace().with_context(|| format!("write {}", path.display()))?;
    files::sync(directory)
}

fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("remove {}", path.display())),
    }
}
