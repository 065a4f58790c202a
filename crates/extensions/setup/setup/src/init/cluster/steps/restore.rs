//! The steps of a restore or a drill: rehearse, stop all members, restore each, and start them.

use std::path::Path;

use quorate_cli_common::output::listed;
use quorate_description::Refusal;

use super::{Situation, Writer, at_address};
use crate::init::{
    cluster::{BOOTSTRAPPED, DECLARATION, Mode, REHEARSAL, RESTORE},
    hosts::Host,
    install::needs_key,
    texts::shell,
};

const LATEST: &str = "--to-latest";
const CHECK_REPOSITORY: &str = "--check-repository";
/// The flags that name an earlier restore point. Each has a value.
const EARLIER_FLAGS: [&str; 3] = ["--to-time", "--to-revision", "--copy"];
/// The other flags with a value that `backup restore --dry-run` resolves.
const RESOLVED_FLAGS: [&str; 3] = ["--history", "--until-index", "--bump-revision"];
/// The start of the error for a backup that no key in `backup.key` decrypts.
const WRONG_KEY: &str = "wrong key:";
const LACKS_KEY: &str = "Error: backup.key does not decrypt the newest backup, so this directory is an \
    older copy, and may let in retired users and replaced keys. Use the newer one. If it is lost, \
    review users, hosts and mode, raise backup-key, give the next number in authorities, and delete \
    this check from the steps";
const OUTDATED_KEY: &str = "backup.key does not decrypt this backup, so this directory may be an \
    older copy. Use the newer one. If it is lost, give a --to-time before the key was replaced";
const UNREADABLE: &str = "warning: the newest backup cannot be restored, so nothing shows that this directory is current";

/// The operator's flags of `backup restore`, as words of the shell.
#[derive(Default)]
struct Goal {
    /// Those that the resolved restore point replaces.
    point: Vec<String>,
    others: Vec<String>,
    is_earlier: bool,
    names_history: bool,
    /// For members in place, the flag that names the key. A host adds its own.
    key: Option<String>,
}

impl Goal {
    fn parse(words: &[String]) -> Self {
        let mut goal = Self::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let flag = word.split_once('=').map_or(word.as_str(), |it| it.0);
            goal.is_earlier |= EARLIER_FLAGS.contains(&flag);
            goal.names_history |= flag == "--history";
            let has_value = EARLIER_FLAGS.contains(&flag) || RESOLVED_FLAGS.contains(&flag);
            let list = if has_value || flag == LATEST { &mut goal.point } else { &mut goal.others };
            list.push(shell(word));
            if has_value && flag == word {
                list.extend(words.next().map(|it| shell(it)));
            }
        }
        goal
    }

    /// The arguments of `backup restore`, with `point` as the restore point.
    fn arguments(&self, source: &str, point: &[&str]) -> String {
        let key = self.key.iter().filter(|_| needs_key(Path::new(source)));
        let source = shell(source);
        let others = self.others.iter().chain(key).map(String::as_str);
        let words = [source.as_str()].into_iter().chain(point.iter().copied()).chain(others);
        words.filter(|it| !it.is_empty()).collect::<Vec<_>>().join(" ")
    }
}

impl Writer<'_> {
    pub(super) fn restore(&mut self, named_source: &str, words: &[String], mark: &str) {
        let Situation { next, act, is_drill, .. } = *self.situation;
        let at = self.at.clone();
        let own = next.wanted.backup_to.as_str();
        let source = if named_source.is_empty() { own } else { named_source };
        let mut goal = Goal::parse(words);
        goal.key = next.is_in_place.then(|| format!("--decrypt-with {at}/backup.key"));
        if !goal.is_earlier && !goal.point.iter().any(|it| it == LATEST) {
            goal.point.insert(0, LATEST.to_owned());
        }
        goal.others.extend(is_drill.then(|| "--drill".to_owned()));
        // An earlier restore point may be from before the repository was moved.
        let check_newest = if act.restores_own_backups() { CHECK_REPOSITORY } else { "" };
        let check = if goal.is_earlier { "" } else { check_newest };
        let wanted = goal.point.join(" ");
        let resolved = goal.arguments(source, &["$point", check]);

        self.warn_of_losses();
        self.heading("A second restore would lose the writes since the first.");
        self.lines.push(format!(
            "grep -qs {mark} {at}/{RESTORE} || \
             {{ echo 'these steps were taken, or init has run since: run init again, and without --restore if the members were restored' >&2; exit 1; }}"
        ));
        let Some((first, others)) = self.hosts().split_first() else { return };
        self.prepare_rehearsals();
        self.heading(
            "Rehearse on each host, and show the restore point. Nothing stops before that.",
        );
        // The newest backup comes first, so that a refusal shows the last description.
        if goal.is_earlier || goal.names_history || source != own {
            self.check_newest(first, &goal.arguments(own, &[LATEST, check_newest]));
        }
        if goal.is_earlier && source != own {
            self.check_newest(first, &goal.arguments(source, &[LATEST]));
        }
        self.rehearse_first(first, &goal.arguments(source, &[&wanted, check]));
        let resolution = self.resolution(first, &goal.arguments(source, &[&wanted]));
        self.lines.push(resolution.clone());
        if next.is_in_place {
            self.heading("Here, stop the members and move each hosts/NAME/data aside by hand.");
            for host in self.hosts() {
                self.lines.push(self.restore_here(&self.configuration(host), &resolved));
            }
        } else {
            for host in others {
                self.lines.push(self.rehearsal(host, &resolved));
            }
            self.stop_all();
            if !goal.is_earlier {
                self.heading("The newest restore point is fixed only now that no member writes.");
                self.lines.push(resolution);
            }
            self.heading(
                "Restore each. Former data moves into .before-restore-*, in its data directory.",
            );
            self.on_all(&format!("--restore {resolved}"));
        }
        self.start_restored();
    }

    fn warn_of_losses(&mut self) {
        let Situation { seen, declared, is_drill, .. } = *self.situation;
        if is_drill {
            return;
        }
        if seen.has_answer() {
            self.warn(
                "Members serve. These steps stop them, and all writes after the restore point are \
                 lost.",
            );
        } else {
            self.warn(
                "These steps stop any member that runs, and all writes after the restore point are \
                 lost.",
            );
        }
        let record = &declared.record;
        if !record.retired_users.is_empty() {
            let names = listed(&record.retired_users);
            self.warn(&format!(
                "The restore deletes these retired users, if the backup has them: {names}."
            ));
        }
        let changed = listed(declared.past.names());
        if !changed.is_empty() {
            self.warn(&format!(
                "If the backup is from before these users were changed, the restore takes their \
                 former rights away, and the password of a reused name: {changed}."
            ));
        }
        let confined = listed(record.users.iter().filter(|it| it.1.is_some()).map(|it| it.0));
        if !confined.is_empty() {
            self.warn(&format!(
                "The restore leaves these users no right but the described ones and their prefixes: {confined}."
            ));
        }
    }

    fn prepare_rehearsals(&mut self) {
        let at = self.at.clone();
        if self.situation.next.is_in_place {
            let restore = self.restore_here(&format!("{at}/{REHEARSAL}.yaml"), "\"$@\"");
            self.lines.push(format!(
                "rehearse() (scratch={at}/{REHEARSAL}; trap 'rm -rf \"$scratch\"' EXIT; rm -rf \"$scratch\"; {restore} >/dev/null)"
            ));
        } else if self.situation.is_drill {
            self.lines.push(format!("[ ! -e {at}/../quorate.deb ] || ln -sf ../quorate.deb {at}/"));
        }
    }

    fn configuration(&self, host: &Host) -> String {
        format!("{}/hosts/{}/quorate.yaml", self.at, host.name)
    }

    /// `backup restore` for a member that runs in place.
    fn restore_here(&self, configuration: &str, arguments: &str) -> String {
        let at = &self.at;
        format!(
            "quorate backup restore {arguments} --config-file {configuration} \
             --description {at}/{DECLARATION}"
        )
    }

    /// The command that restores into scratch space.
    fn rehearsal(&self, host: &Host, arguments: &str) -> String {
        if self.situation.next.is_in_place {
            format!("rehearse {arguments}")
        } else {
            format!("{}/on {} --check {arguments}", self.at, host.name)
        }
    }

    /// The command that sets `point` to the flags which name exactly the restore point.
    fn resolution(&self, host: &Host, arguments: &str) -> String {
        let command = if self.situation.next.is_in_place {
            self.restore_here(&self.configuration(host), &format!("{arguments} --dry-run"))
        } else {
            format!("{}/on {} --resolve {arguments}", self.at, host.name)
        };
        format!("point=$({command})")
    }

    /// The first rehearsal, which explains a key that does not fit.
    fn rehearse_first(&mut self, host: &Host, arguments: &str) {
        let rehearsal = self.rehearsal(host, arguments);
        self.lines.push(format!(
            "failure=$({rehearsal} 2>&1) || {{ printf '%s\\n' \"$failure\" >&2\n\
             case $failure in *'{WRONG_KEY}'*) echo '{OUTDATED_KEY}' >&2 ;; esac; exit 1; }}"
        ));
    }

    /// An earlier backup cannot show that the directory is outdated, so the newest one is asked.
    /// Other failures only warn, since they may be the reason for restoring an earlier one.
    fn check_newest(&mut self, host: &Host, arguments: &str) {
        let rehearsal = self.rehearsal(host, arguments);
        let outdated = Refusal::WORDS;
        self.comment("Stop if the newest backup shows that this directory is outdated.");
        self.lines.push(format!(
            "said=$({rehearsal} 2>&1) || case $said in\n\
             *'{outdated}'*) printf '%s\\n' \"$said\" | grep -v '^{{' >&2; exit 1 ;;\n\
             *'{WRONG_KEY}'*) echo '{LACKS_KEY}' >&2; exit 1 ;;\n\
             *) echo '{UNREADABLE}' >&2 ;;\n\
             esac"
        ));
    }

    fn stop_all(&mut self) {
        let Situation { next, seen, .. } = self.situation;
        self.heading("Stop all members, and with them the archive.");
        let is_left = |old: &&Host| next.wanted.hosts.iter().all(|it| it.address != old.address);
        for host in next.retired_hosts.iter().filter(is_left) {
            let old = at_address(host);
            if seen.serves(host) {
                self.warn(&format!("The steps stop the retired host {} for good.", host.text()));
                self.on(&old, "--stop");
            } else if seen
                .cluster
                .as_ref()
                .is_none_or(|it| self.situation.member_of(host, it).is_some())
            {
                self.warn(&format!(
                    "The retired host {} does not answer. If it cannot be stopped here, make sure \
                     that its member never starts again.",
                    host.text()
                ));
                // Its machine may be up, and start the member at the next boot.
                self.on(&old, "--stop || true");
            }
        }
        self.on_all("--stop");
    }

    fn start_restored(&mut self) {
        let at = self.at.clone();
        self.heading("Start them, only now that all are restored.");
        self.lines.push(format!("touch {at}/{BOOTSTRAPPED}; : >{at}/{RESTORE}"));
        self.start_all();
        if self.mode() == Mode::Tikv {
            self.heading("Keep TiKV's clients away until the regions are loaded.");
            self.ctl("while ", "doctor 2>&1 | grep restore-unfinished; do sleep 2; done");
        }
        if self.situation.is_drill {
            self.warn(&format!(
                "After the steps, check the data with {at}/ctl.env. Then stop the drill's members \
                 and wipe their hosts, which hold production's data."
            ));
        }
    }
}
