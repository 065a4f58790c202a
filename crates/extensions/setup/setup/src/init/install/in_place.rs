//! The steps of a restore for a member that runs from `init`'s own directory. No unit supervises
//! it, so the operator stops it, and its lock shows whether that is done.

use std::{path::Path, process::Command};

use anyhow::{Context, Result, bail, ensure};
use quorate_cli_common::datadir::member_dir::check_unused;

use super::{
    CONFIGURATION, DESCRIPTION,
    plan::NOT_STAGED,
    request::{Request, RestoreArguments},
    staging,
};
use crate::init::{cluster::Configuration, files};

/// `directory` is `init`'s, and `name` is the member's.
pub(super) fn perform(directory: &Path, name: &str, request: &Request) -> Result<()> {
    let configuration =
        Configuration::read(&directory.join("hosts").join(name).join(CONFIGURATION))?;
    let data = configuration.setting("data-dir")?.context("write data-dir in quorate.yaml")?;
    let data = Path::new(&data);
    let private = tempfile::tempdir().context("create a temporary directory")?;
    let program = || Ok(Command::new(std::env::current_exe().context("find this program")?));
    let restore = |arguments: &RestoreArguments, into: &Path| -> Result<Command> {
        let mut own = configuration.clone();
        own.set("data-dir", into.to_string_lossy())?;
        own.set("initial-cluster-state", "new")?;
        let path = private.path().join(CONFIGURATION);
        files::put(&path, own.content.as_bytes(), 0o600)?;
        let mut restore: Command = program()?;
        restore.args(["backup", "restore", &arguments.source]).args(&arguments.flags);
        restore.arg("--config-file").arg(path);
        restore.arg("--decrypt-with").arg(directory.join("backup.key"));
        restore.arg("--description").arg(directory.join(DESCRIPTION));
        Ok(restore)
    };
    if let Request::Stage(request) = request {
        return staging::stage(request, data, &program, &|it| restore(&request.arguments, it));
    }
    if let Request::Check(Some(arguments)) = request {
        return staging::rehearse(data, &|it| restore(arguments, it));
    }
    check_unused(data).context("stop all members, and repeat the steps")?;
    if let Request::Swap { mark } = request {
        ensure!(staging::staged_mark(data)?.as_ref() == Some(mark), NOT_STAGED);
        staging::set_aside(data)?;
        staging::move_in(data)
    } else if *request == (Request::Vacate { is_check: false }) {
        staging::set_aside(data)
    } else if *request == Request::Stop {
        Ok(())
    } else {
        bail!("a member in place takes only the steps of a restore: run init for them")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_vacate_or_a_swap_with_the_staged_mark_moves_the_data() {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        let host = home.path().join("hosts/a");
        fs::create_dir_all(data.join(".restored")).unwrap();
        fs::create_dir_all(&host).unwrap();
        fs::write(host.join(CONFIGURATION), format!("data-dir: {}\n", data.display())).unwrap();
        for (file, text) in [("file", "old"), (".restored/file", "new"), (".restored/.staged", "M")]
        {
            fs::write(data.join(file), text).unwrap();
        }
        let after = |request| {
            let is_ok = perform(home.path(), "a", &request).is_ok();
            (is_ok, fs::read_to_string(data.join("file")).unwrap_or_default())
        };
        assert_eq!(after(Request::Stop), (true, "old".into()));
        assert_eq!(after(Request::Renew), (false, "old".into()));
        assert_eq!(after(Request::Vacate { is_check: true }).1, "old");
        assert_eq!(after(Request::Swap { mark: "other".into() }), (false, "old".into()));
        assert_eq!(after(Request::Swap { mark: "M".into() }), (true, "new".into()));
        assert_eq!(after(Request::Vacate { is_check: false }), (true, String::new()));
    }
}
