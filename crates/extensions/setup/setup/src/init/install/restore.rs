//! Runs `quorate backup restore` on a host: as a dry run, into scratch space, or in place of the
//! host's data, which is set aside and never deleted.

use std::{
    fs::{self, File, Permissions},
    io::{BufRead, BufReader, Read, Seek},
    os::unix::{fs::PermissionsExt, process::CommandExt},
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
    CONFIGURATION, DESCRIPTION, ETC, HAS_SERVED, PROGRAM,
    commands::{Reported, command, id_of, printed, require_success, run, status, succeeds},
    guards::with_data_directory,
    observation::Observation,
    request::RestoreArguments,
    share::Share,
};
use crate::init::{files, target::directory_of_drop_in};

const ASIDE_PREFIX: &str = ".before-restore-";
/// The bytes at the start of a file that show whether it is encrypted.
const HEAD_BYTES: u64 = 64;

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
        if needs_key(&Path::new("/").join(source)) {
            restore.arg("--decrypt-with").arg(write("backup.key", self.seen.file("backup.key")?)?);
        }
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

/// Whether a restore from this source takes the backups' key.
pub(in crate::init) fn needs_key(source: &Path) -> bool {
    takes_key(head_of(source).as_deref())
}

/// The first bytes of a source that is a readable file.
fn head_of(source: &Path) -> Option<Vec<u8>> {
    let mut head = Vec::new();
    let file = source.is_file().then(|| File::open(source).ok())??;
    file.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    Some(head)
}

/// Whether a source with this head needs the key. A plain file, such as a snapshot, takes none.
pub(super) fn takes_key(head: Option<&[u8]>) -> bool {
    let has = |head: &[u8], mark: &[u8]| head.windows(mark.len()).any(|it| it == mark);
    head.is_none_or(|head| head.starts_with(b"age-encryption.org/") || has(head, b"BEGIN AGE"))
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
    let program = std::env::current_exe().context("find this program")?;
    let invocation = Invocation::new(arguments, seen, program, member)?;
    let empty = private_directory("data-", invocation.private.path())?;
    require_success(status(invocation.restore_command(empty.path())?.arg("--dry-run"))?)
}

/// Restores into scratch space on the data's disk, and shows the output only after a failure.
pub(super) fn rehearse(
    arguments: &RestoreArguments,
    data: &Path,
    seen: &Observation,
) -> Result<()> {
    let invocation = Invocation::new(arguments, seen, PROGRAM.into(), User::Member)?;
    create_data_directory(data)?;
    let scratch = new_aside(data)?;
    let mut said = tempfile::tempfile_in(invocation.private.path()).context("write to /run")?;
    let mut restore = invocation.restore_command(scratch.path())?;
    if status(restore.stdout(said.try_clone()?).stderr(said.try_clone()?))?.success() {
        return Ok(());
    }
    said.rewind()?;
    // The lines of the log are JSON.
    let lines = BufReader::new(said).lines().map_while(Result::ok);
    lines.filter(|it| !it.starts_with('{')).for_each(output::complain);
    bail!("the rehearsal has failed, and no member was stopped")
}

pub(super) fn restore(arguments: &RestoreArguments, data: &Path, seen: &Observation) -> Result<()> {
    let invocation = Invocation::new(arguments, seen, PROGRAM.into(), User::Member)?;
    // From here on, an empty directory bootstraps no cluster.
    files::put(Path::new(HAS_SERVED), b"", 0o644)?;
    files::sync(Path::new(ETC))?;
    create_data_directory(data)?;
    let shown = data.to_string_lossy();
    replace_data(data, || {
        let restored = invocation.restore_command(data).and_then(|mut it| status(&mut it));
        // The former data needs its owner back too.
        run(&["chown", "-R", "-h", "quorate:quorate", &shown])?;
        require_success(restored?)
    })?;
    run(&["sync", "-f", &shown])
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

/// The entries of a data directory that belong to the member.
fn content(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("read {}", directory.display()))? {
        let name = entry?.file_name();
        if name != "lost+found" && !name.to_string_lossy().starts_with(ASIDE_PREFIX) {
            paths.push(directory.join(name));
        }
    }
    Ok(paths)
}

fn move_content(from: &Path, to: &Path) -> Result<()> {
    for path in content(from)? {
        let moved = fs::rename(&path, to.join(path.strip_prefix(from)?));
        moved.with_context(|| format!("move {}", path.display()))?;
    }
    files::sync(to)?;
    files::sync(from)
}

fn create_data_directory(data: &Path) -> Result<()> {
    run(&["install", "-d", "-m", "700", "-o", "quorate", "-g", "quorate", &data.to_string_lossy()])
}

fn new_aside(data: &Path) -> Result<TempDir> {
    let now = printed(&["date", "-u", "+%Y%m%dT%H%M%SZ"]).context("run date")?;
    private_directory(&format!("{ASIDE_PREFIX}{now}-"), data)
}

fn private_directory(prefix: &str, parent: &Path) -> Result<TempDir> {
    let private = Permissions::from_mode(0o700);
    let made = tempfile::Builder::new().prefix(prefix).permissions(private).tempdir_in(parent);
    made.with_context(|| format!("create a directory in {}", parent.display()))
}
