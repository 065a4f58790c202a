//! Runs `quorate backup restore` on a host: as a dry run, into scratch space, beside the host's
//! data, or in place of that data, which is set aside and never deleted.

use std::{
    fs,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use anyhow::{Context, Result, bail, ensure};
use quorate_cli_common::output;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use tempfile::TempDir;

use super::{
    CONFIGURATION, DESCRIPTION, PROGRAM,
    commands::{Reported, command, id_of, require_success, run, status, succeeds},
    guards::with_data_directory,
    observation::Observation,
    request::{RestoreArguments, Staging},
    share::Share,
    staging::{self, content, move_content, new_aside, private_directory},
};
use crate::init::{files, target::directory_of_drop_in};

/// The user that reads the backups.
#[derive(Clone, Copy, Debug)]
enum User {
    Root,
    Member,
    /// The id that a new host's member is going to have.
    Id(u32),
}

/// One run of `backup restore`, with private copies of its key and files in memory.
struct Invocation<'a> {
    arguments: &'a RestoreArguments,
    seen: &'a Observation,
    program: PathBuf,
    user: User,
    private: TempDir,
    is_interrupted: Arc<AtomicBool>,
}

impl<'a> Invocation<'a> {
    /// `member` is the user for a share that refuses root.
    fn new(
        arguments: &'a RestoreArguments,
        seen: &'a Observation,
        program: PathBuf,
        member: User,
    ) -> Result<Self> {
        // This process must outlive its child, to remove the key and to put the data back.
        let is_interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&is_interrupted))?;
        }
        let private = private_directory("quorate-restore-", Path::new("/run"))?;
        let mut invocation =
            Self { arguments, seen, program, user: User::Root, private, is_interrupted };
        // Root reads every user's backups, unless the share squashes it.
        if !succeeds(invocation.command()?.args(["backup", "list", &arguments.source])) {
            invocation.user = member;
        }
        Ok(invocation)
    }

    fn command(&self) -> Result<Command> {
        let mut started = Command::new(&self.program);
        match self.user {
            User::Root => {}
            User::Member => {
                started = command(&["runuser", "-u", "quorate", "--"]);
                started.arg(&self.program);
            }
            User::Id(id) => {
                started.uid(id).gid(id_of("group", "quorate").unwrap_or(id));
            }
        }
        started.envs(self.seen.bucket_variables()?).current_dir("/");
        Ok(started)
    }

    /// The command that restores into `directory`, which exists.
    fn restore_command(&self, directory: &Path) -> Result<Command> {
        let private = self.private.path();
        let write = |name: &str, text: &str| -> Result<PathBuf> {
            let path = private.join(name);
            files::put(&path, text.as_bytes(), 0o600)?;
            Ok(path)
        };
        let RestoreArguments { source, flags } = self.arguments;
        let mut restore = self.command()?;
        restore.args(["backup", "restore", source]).args(flags);
        restore.arg("--decrypt-with").arg(write("backup.key", self.seen.file("backup.key")?)?);
        if let Some(description) = self.seen.delivered.get(DESCRIPTION) {
            restore.arg("--description").arg(write(DESCRIPTION, description)?);
        }
        let configuration = with_data_directory(self.seen, directory)?;
        restore.arg("--config-file").arg(write(CONFIGURATION, &configuration)?);
        let owner = match self.user {
            User::Root => "root".to_owned(),
            User::Member => "quorate".to_owned(),
            User::Id(id) => id.to_string(),
        };
        run(&["chown", "-R", &owner, &private.to_string_lossy()])?;
        // Otherwise the restore warns that the service cannot open its files.
        run(&["chown", &owner, &directory.to_string_lossy()])?;
        ensure!(!self.is_interrupted.load(Ordering::Relaxed), "a signal has stopped the restore");
        Ok(restore)
    }
}

/// Prints what a restore would choose. It installs nothing, so it runs this very program, and on a
/// new host it cannot rely on the user `quorate`.
pub(super) fn resolve(arguments: &RestoreArguments, seen: &Observation) -> Result<()> {
    let share = directory_of_drop_in(seen.file("backups.conf")?);
    let adopted = if seen.is_member()? { None } else { share.map(Share::observe) };
    let member = match adopted.and_then(|it| it.id_to_adopt()) {
        Some(id) => User::Id(id),
        None if id_of("passwd", "quorate").is_some() => User::Member,
        None => User::Root,
    };
    let invocation = Invocation::new(arguments, seen, this_program()?, member)?;
    let empty = private_directory("data-", invocation.private.path())?;
    require_success(status(invocation.restore_command(empty.path())?.arg("--dry-run"))?)
}

/// Restores into scratch space on the data's disk, with the installed program or with this one.
pub(super) fn rehearse(
    arguments: &RestoreArguments,
    data: &Path,
    uses_installed: bool,
    seen: &Observation,
) -> Result<()> {
    let program = if uses_installed { PROGRAM.into() } else { this_program()? };
    let invocation = Invocation::new(arguments, seen, program, User::Member)?;
    create_data_directory(data)?;
    staging::rehearse(data, &|it| invocation.restore_command(it))
}

fn this_program() -> Result<PathBuf> {
    std::env::current_exe().context("find this program")
}

/// Restores beside the host's data, while its member may serve.
pub(super) fn stage(staging: &Staging, data: &Path, seen: &Observation) -> Result<()> {
    let invocation = Invocation::new(&staging.arguments, seen, PROGRAM.into(), User::Member)?;
    create_data_directory(data)?;
    staging::stage(staging, data, &|| invocation.command(), &|it| invocation.restore_command(it))
}

pub(super) fn restore(arguments: &RestoreArguments, data: &Path, seen: &Observation) -> Result<()> {
    let invocation = Invocation::new(arguments, seen, PROGRAM.into(), User::Member)?;
    create_data_directory(data)?;
    replace_data(data, || {
        let restored = invocation.restore_command(data).and_then(|mut it| status(&mut it));
        // The former data needs its owner back too.
        give_to_member(data)?;
        require_success(restored?)
    })
}

/// Sets the content of `data` aside, and has `fill` write the new one. If that fails, it deletes
/// what `fill` has written, and puts the former content back.
pub(super) fn replace_data(data: &Path, fill: impl FnOnce() -> Result<()>) -> Result<()> {
    let shown = data.display();
    let aside = new_aside(data)?.keep();
    let split = || format!("former files are in {}: move them back into {shown}", aside.display());
    move_content(data, &aside).with_context(split)?;
    let Err(error) = fill() else {
        // It goes only if it is empty.
        let _ = fs::remove_dir(&aside);
        return Ok(());
    };
    if !error.is::<Reported>() {
        output::complain(format_args!("{error:#}"));
    }
    let put_back = || -> Result<()> {
        for path in content(data)? {
            let is_directory = path.symlink_metadata()?.is_dir();
            if is_directory { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
        move_content(&aside, data)?;
        Ok(fs::remove_dir(&aside)?)
    };
    put_back().with_context(|| format!("the restore has failed, and {}", split()))?;
    bail!(
        "the restore has failed, and this host has its former data. Repair the cause, and repeat the steps.
To give up instead, on each host that was restored: move the restored files out of {shown}, and move those of the
first .before-restore-* of this restore into it. Then run init without --restore"
    )
}

pub(super) fn give_to_member(data: &Path) -> Result<()> {
    run(&["chown", "-R", "-h", "quorate:quorate", &data.to_string_lossy()])?;
    run(&["sync", "-f", &data.to_string_lossy()])
}

pub(super) fn create_data_directory(data: &Path) -> Result<()> {
    run(&["install", "-d", "-m", "700", "-o", "quorate", "-g", "quorate", &data.to_string_lossy()])
}
