//! Decides what `install.sh` does. All refusals come before the first action.

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};

use super::{
    CONFIGURATION, DESCRIPTION, ETC,
    bucket::BUCKET_FILE,
    guards::{
        check_cluster, check_current, check_empty, check_host, check_joining_program,
        check_program, check_replaceable, check_restore, check_unedited, differs, is_current,
    },
    observation::{Observation, Program, UnitState},
    request::{MovePart, Request, RestoreArguments, Staging},
};
use crate::init::target::directory_of_drop_in;

const NOT_SERVING: &str = "the member does not serve, so no other may restart: start it with \
                           --start, or run init again";

pub(super) const NOT_STAGED: &str =
    "these steps have no restored data here: repeat them from their beginning";

/// The users that may read a file in `/etc/quorate`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readers {
    All,
    /// Root and the group `quorate`.
    Member,
    Root,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    InstallPackage,
    /// Creates the user, the group and `/etc/quorate`, unless they exist.
    CreateUser,
    /// Replaces a file in `/etc/quorate` whole if it differs, and keeps the former one as `NAME~`.
    Put {
        name: &'static str,
        text: String,
        readers: Readers,
    },
    /// Records a file's text as the installed one.
    Remember {
        name: &'static str,
        text: String,
    },
    /// Leaves the host's `bucket.env` to root alone.
    ProtectBucketFile,
    InstallUnit,
    /// Gives the user the id of this directory's owner, if that is free.
    AdoptShareOwner(String),
    /// Creates the backups' directory, if its share is mounted.
    CreateShareDirectory(String),
    /// Copies etcd's keys to where the member may read them.
    CopyEtcdKeys,
    /// Has systemd copy them again whenever they change.
    WatchEtcdKeys,
    /// Runs `check-config` on this file.
    CheckFile(String),
    /// Runs `check-config` on a configuration that is not installed yet.
    CheckDraft(String),
    SetRestartDue(bool),
    Enable {
        waits: bool,
    },
    Disable,
    /// Waits until the member serves. A start also waits for a restart that the package has begun.
    AwaitMember {
        restarts: bool,
    },
    /// Waits until no listener at these URLs shows the certificate that was replaced.
    AwaitCertificate(Vec<String>),
    Resolve(RestoreArguments),
    Rehearse {
        arguments: RestoreArguments,
        data: PathBuf,
        /// Otherwise this very program rehearses.
        uses_installed: bool,
    },
    Restore {
        arguments: RestoreArguments,
        data: PathBuf,
    },
    /// Restores into a folder of the data directory.
    Stage {
        staging: Staging,
        data: PathBuf,
    },
    /// Prints the size of the staged files in this data directory.
    PrintStagedBytes(PathBuf),
    CheckRoom {
        data: PathBuf,
        bytes: u64,
    },
    /// Moves the member's files in this data directory into a new `.before-restore-*`.
    SetAside(PathBuf),
    /// Moves the staged files to the top of this data directory.
    MoveStagedIn(PathBuf),
    /// Creates or removes the marker with which an empty directory bootstraps no cluster.
    SetHasServed(bool),
    Note(&'static str),
    Fail(String),
}

/// The actions for a request, in order, or the reason to refuse it.
pub(super) fn plan(request: &Request, seen: &Observation) -> Result<Vec<Action>> {
    ensure!(
        !seen.is_owned_by_kubeadm,
        "kubeadm owns this host's member now: use its commands, or move {ETC} aside"
    );
    if seen.delivered.contains_key(BUCKET_FILE) {
        seen.bucket_variables()?;
    }
    let mut plan = Planner { seen, actions: Vec::new(), is_restart_due: seen.is_restart_due };
    match request {
        Request::Bootstrap => plan.new_member(false, None)?,
        Request::Join { members } => plan.new_member(true, members.as_deref())?,
        Request::Start { waits } => plan.start(*waits)?,
        Request::Stop => plan.stop()?,
        Request::Update { may_restart } => plan.update(*may_restart)?,
        Request::IsServing => ensure!(seen.unit == UnitState::Serving, NOT_SERVING),
        Request::Renew => plan.renew()?,
        Request::KeepTrust => plan.keep_trust()?,
        Request::Resolve(arguments) => {
            check_restore(seen)?;
            seen.bucket_variables()?;
            plan.actions.push(Action::Resolve(arguments.clone()));
        }
        Request::Check(arguments) => plan.check(arguments.as_ref())?,
        Request::Restore(arguments) => plan.restore(arguments)?,
        Request::Stage(staging) => plan.stage(staging)?,
        Request::StagedBytes => {
            plan.actions.push(Action::PrintStagedBytes(check_replaceable(seen)?));
        }
        Request::Room { bytes } => {
            plan.actions.push(Action::CheckRoom { data: check_replaceable(seen)?, bytes: *bytes });
        }
        Request::Swap { mark } => plan.swap(mark)?,
        Request::Vacate { is_check } => plan.vacate(*is_check)?,
        Request::OnlyForMove { option, origin } => bail!("{option} is for a move from {origin}"),
        Request::Move(part) => plan.part_of_move(part)?,
    }
    Ok(plan.actions)
}

struct Planner<'a> {
    seen: &'a Observation,
    actions: Vec<Action>,
    /// The state of the mark after the actions so far.
    is_restart_due: bool,
}

impl Planner<'_> {
    fn new_member(&mut self, joins: bool, members: Option<&str>) -> Result<()> {
        let seen = self.seen;
        if members.is_some() && self.waits_to_be_added()? {
            check_host(seen)?;
            self.actions.push(Action::Note("the member runs already, and waits to be added"));
            return Ok(());
        }
        check_empty(seen, joins)?;
        if seen.is_member()? {
            check_host(seen)?;
            check_unedited(seen)?;
        }
        check_program(seen)?;
        self.prepare();
        self.install(joins, members)
    }

    /// Under bft, a new member starts before it is added.
    fn waits_to_be_added(&self) -> Result<bool> {
        Ok(self.seen.configuration()?.setting("consensus")?.as_deref() == Some("bft")
            && self.seen.is_member()?
            && self.has_joined()?
            && self.seen.has_process)
    }

    fn has_joined(&self) -> Result<bool> {
        Ok(self.seen.present_setting("initial-cluster-state")?.as_deref() == Some("existing"))
    }

    fn prepare(&mut self) {
        self.package();
        self.actions.push(Action::CreateUser);
    }

    /// Installs the files for a first start.
    fn install(&mut self, joins: bool, members: Option<&str>) -> Result<()> {
        let mut configuration = self.seen.configuration()?;
        configuration.set("initial-cluster-state", if joins { "existing" } else { "new" })?;
        if let Some(members) = members {
            configuration.set("initial-cluster", members)?;
        }
        self.settings(configuration.content)?;
        if self.seen.delivered.contains_key("signing.key") {
            self.put("signing.key", Readers::Member)?;
            self.put("signing.crt", Readers::All)?;
            self.put("root.pub", Readers::All)?;
        }
        self.unit()?;
        self.share(!self.seen.is_member()?)?;
        self.certificates()?;
        self.check_installed();
        Ok(())
    }

    fn start(&mut self, waits: bool) -> Result<()> {
        ensure!(self.seen.is_member()?, "this host has no member: run init again");
        check_host(self.seen)?;
        check_current(self.seen)?;
        if self.seen.unit != UnitState::Serving {
            self.set_restart_due(false);
        }
        self.actions.push(Action::Enable { waits });
        Ok(())
    }

    fn stop(&mut self) -> Result<()> {
        // A retired host may have been wiped, and run another server by now.
        if !self.seen.is_member()? {
            self.actions.extend((self.seen.unit != UnitState::Stopped).then_some(Action::Note(
                "this host's server has no initial-cluster-token, so it is not of this cluster, and \
                 is left as it is",
            )));
            return Ok(());
        }
        check_cluster(self.seen)?;
        // An older copy must not start the member again beside its successor.
        if is_current(self.seen) {
            self.remember("changes");
        }
        self.disable();
        Ok(())
    }

    fn disable(&mut self) {
        self.actions.extend(self.seen.has_unit.then_some(Action::Disable));
    }

    fn update(&mut self, may_restart: bool) -> Result<()> {
        let seen = self.seen;
        ensure!(
            seen.is_member()?,
            "this host has no member: run init again, with --replace if it is a new machine or \
             --restore if all are"
        );
        check_host(seen)?;
        check_unedited(seen)?;
        // The package restarts the member.
        if may_restart {
            self.package();
        }
        let mut configuration = seen.configuration()?;
        // A member that has not served yet keeps the state of its first start.
        if !seen.has_served && self.has_joined()? {
            configuration.set("initial-cluster-state", "existing")?;
        }
        self.share(false)?;
        self.actions.push(Action::CheckDraft(configuration.content.clone()));
        let is_changed = |name: &str| {
            let present = seen.present.get(name).map_or("", String::as_str);
            seen.delivered.get(name).is_some_and(|new| differs(name, new, present))
        };
        if is_changed(CONFIGURATION)
            || is_changed("backup.pub")
            || (is_changed(BUCKET_FILE) && seen.unit_reads_bucket_file())
            || seen.drop_in.as_ref() != seen.delivered.get("backups.conf")
        {
            self.set_restart_due(true);
        }
        self.settings(configuration.content)?;
        self.unit()?;
        self.certificates()?;
        match (seen.unit == UnitState::Serving, may_restart) {
            (true, true) => {
                self.actions.push(Action::AwaitMember { restarts: self.is_restart_due });
                self.set_restart_due(false);
            }
            (true, false) => self.actions.extend(self.is_restart_due.then_some(Action::Note(
                "the member needs a restart, which the next --update makes",
            ))),
            (false, true) => {
                self.actions
                    .push(Action::Fail(format!("the files are installed, but {NOT_SERVING}")));
            }
            (false, false) => self.actions.push(Action::Note(
                "the member does not serve, and is left as it is: see systemctl status quorate",
            )),
        }
        Ok(())
    }

    fn renew(&mut self) -> Result<()> {
        check_host(self.seen)?;
        check_current(self.seen)?;
        if !self.seen.is_move() {
            self.certificates()?;
        } else if self.seen.delivered.contains_key("copy-keys") {
            self.actions.push(Action::CopyEtcdKeys);
        }
        self.check_installed();
        Ok(())
    }

    fn keep_trust(&mut self) -> Result<()> {
        check_host(self.seen)?;
        check_current(self.seen)?;
        self.own_certificate()?;
        let mut urls = Vec::new();
        for key in ["listen-client-urls", "listen-peer-urls"] {
            let listed = self.seen.present_setting(key)?.unwrap_or_default();
            let secure = listed.split(',').map(str::trim).filter(|it| it.starts_with("https://"));
            urls.extend(secure.map(str::to_owned));
        }
        self.actions.push(Action::AwaitCertificate(urls));
        Ok(())
    }

    fn check(&mut self, arguments: Option<&RestoreArguments>) -> Result<()> {
        let data = check_restore(self.seen)?;
        let Some(arguments) = arguments else { return Ok(()) };
        self.prepare_reader()?;
        // Release 0.5.0 compares the description only with the backup that it restores.
        let uses_installed = self.seen.program == Program::Current || self.seen.has_newer_package;
        let rehearse = |uses_installed| Action::Rehearse {
            arguments: arguments.clone(),
            data: data.clone(),
            uses_installed,
        };
        self.actions.push(rehearse(uses_installed));
        // That release makes the restore, and may be unable to read the backups of a later one.
        if !uses_installed && self.seen.program == Program::FirstInterface {
            self.actions.push(rehearse(true));
        }
        Ok(())
    }

    /// Lets a host read the backups before it is a member.
    fn prepare_reader(&mut self) -> Result<()> {
        self.seen.bucket_variables()?;
        self.package();
        if !self.seen.is_member()? {
            self.actions.push(Action::CreateUser);
            self.actions.extend(self.share_directory()?.map(Action::AdoptShareOwner));
        }
        Ok(())
    }

    fn restore(&mut self, arguments: &RestoreArguments) -> Result<()> {
        let data = check_restore(self.seen)?;
        self.install_for_restore(false)?;
        self.actions.push(Action::Restore { arguments: arguments.clone(), data });
        Ok(())
    }

    fn stage(&mut self, staging: &Staging) -> Result<()> {
        let data = check_restore(self.seen)?;
        check_joining_program(self.seen)?;
        self.prepare_reader()?;
        self.actions.push(Action::Stage { staging: staging.clone(), data });
        Ok(())
    }

    fn swap(&mut self, mark: &str) -> Result<()> {
        let data = check_replaceable(self.seen)?;
        ensure!(self.seen.staged_mark.as_deref() == Some(mark), NOT_STAGED);
        self.install_for_restore(false)?;
        self.actions.extend([Action::SetAside(data.clone()), Action::MoveStagedIn(data)]);
        Ok(())
    }

    fn vacate(&mut self, is_check: bool) -> Result<()> {
        let data = check_replaceable(self.seen)?;
        check_joining_program(self.seen)?;
        if !is_check {
            self.install_for_restore(true)?;
            // Like any member that has yet to join, it then keeps its state through an update.
            self.actions.extend([Action::SetHasServed(false), Action::SetAside(data)]);
        }
        Ok(())
    }

    /// Installs a stopped host's files. After a crash at any point, neither a boot nor a start
    /// bootstraps an empty cluster there.
    fn install_for_restore(&mut self, joins: bool) -> Result<()> {
        ensure!(self.seen.unit == UnitState::Stopped, "the member runs: stop all members first");
        self.disable();
        self.prepare();
        self.actions.extend((!joins).then_some(Action::SetHasServed(true)));
        self.install(joins, None)
    }

    /// The move's script has made the checks of a new member.
    fn part_of_move(&mut self, part: &MovePart) -> Result<()> {
        ensure!(self.seen.is_move(), "this option is for the install.sh of a move from etcd");
        match part {
            MovePart::Unit { is_new } => {
                self.actions.push(Action::CreateUser);
                for name in [CONFIGURATION, "backup.pub"] {
                    let text = self.seen.present.get(name).cloned();
                    self.actions.extend(text.map(|text| Action::Remember { name, text }));
                }
                self.unit()?;
                self.share(*is_new)?;
                if self.seen.delivered.contains_key("copy-keys") {
                    self.actions.extend([Action::CopyEtcdKeys, Action::WatchEtcdKeys]);
                }
                self.check_installed();
            }
            MovePart::CheckConfiguration(path) => {
                self.actions.push(Action::CheckFile(path.clone()));
            }
        }
        Ok(())
    }

    fn package(&mut self) {
        self.actions.extend(self.seen.has_newer_package.then_some(Action::InstallPackage));
    }

    /// Installs the configuration, the backups' public key and the description.
    fn settings(&mut self, text: String) -> Result<()> {
        let name = CONFIGURATION;
        self.actions.push(Action::Put { name, text: text.clone(), readers: Readers::All });
        self.actions.push(Action::Remember { name, text });
        self.put("backup.pub", Readers::All)?;
        self.remember("backup.pub");
        if self.seen.delivered.contains_key(DESCRIPTION) {
            self.put(DESCRIPTION, Readers::All)?;
        }
        Ok(())
    }

    /// Installs the unit, and the bucket's keys if the unit reads them.
    fn unit(&mut self) -> Result<()> {
        let seen = self.seen;
        seen.bucket_variables()?;
        if seen.unit_reads_bucket_file() {
            // The operator may have put the keys on the host alone.
            let empty = (!seen.present.contains_key(BUCKET_FILE)).then(String::new);
            if let Some(text) = seen.delivered.get(BUCKET_FILE).cloned().or(empty) {
                let name = BUCKET_FILE;
                self.actions.push(Action::Put { name, text: text.clone(), readers: Readers::Root });
                self.actions.push(Action::Remember { name, text });
            }
            self.actions.push(Action::ProtectBucketFile);
        }
        self.actions.push(Action::InstallUnit);
        Ok(())
    }

    fn share_directory(&self) -> Result<Option<String>> {
        Ok(directory_of_drop_in(self.seen.file("backups.conf")?).map(str::to_owned))
    }

    /// All hosts must write as one user, but the id of a member's user must stay.
    fn share(&mut self, is_new_host: bool) -> Result<()> {
        if let Some(directory) = self.share_directory()? {
            self.actions.extend(is_new_host.then(|| Action::AdoptShareOwner(directory.clone())));
            self.actions.push(Action::CreateShareDirectory(directory));
        }
        Ok(())
    }

    fn own_certificate(&mut self) -> Result<()> {
        self.put("tls.key", Readers::Member)?;
        self.put("tls.crt", Readers::All)
    }

    fn certificates(&mut self) -> Result<()> {
        self.own_certificate()?;
        let present = self.seen.present.get("ca.crt").map_or("", String::as_str);
        if drops_ca(present, self.seen.file("ca.crt")?) {
            self.set_restart_due(true);
        }
        self.put("ca.crt", Readers::All)?;
        self.remember("ca.crt");
        self.remember("changes");
        Ok(())
    }

    fn check_installed(&mut self) {
        self.actions.push(Action::CheckFile(format!("{ETC}/{CONFIGURATION}")));
    }

    fn put(&mut self, name: &'static str, readers: Readers) -> Result<()> {
        self.actions.push(Action::Put { name, text: self.seen.file(name)?.to_owned(), readers });
        Ok(())
    }

    fn remember(&mut self, name: &'static str) {
        let text = self.seen.delivered.get(name).cloned();
        self.actions.extend(text.map(|text| Action::Remember { name, text }));
    }

    fn set_restart_due(&mut self, is_due: bool) {
        if self.is_restart_due != is_due {
            self.is_restart_due = is_due;
            self.actions.push(Action::SetRestartDue(is_due));
        }
    }
}

/// Whether the new file lacks a trusted CA, whose open connections only a restart ends. A sole CA
/// that changes was only extended.
fn drops_ca(present: &str, new: &str) -> bool {
    present.matches("-----BEGIN").count() > 1
        && present.lines().any(|line| new.lines().all(|it| it != line))
}
