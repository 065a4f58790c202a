//! The steps of a restore or a drill.
//!
//! The first host restores beside its data, while the old cluster may serve. Only then do the steps
//! stop all members, set the other hosts' data aside, swap the first host's, and start all. The swap
//! comes last, so the new cluster exists only when no described host can serve the old one.
//!
//! In BFT mode, and for an earlier feature level, every host rehearses and then restores by itself.
//! Release 0.5.0 can only do that, so the steps first ask the hosts for their release.

use quorate_cli_common::output::listed;

use super::{Situation, Writer, at_address};
use crate::init::{
    cluster::{BOOTSTRAPPED, DECLARATION, Mode, OLD_FEATURE_LEVEL, OLD_STEPS, RESTORE},
    hosts::Host,
    install::{IN_PLACE, INTERFACE},
    texts::shell,
};

const LATEST: &str = "--to-latest";
const CHECK_REPOSITORY: &str = "--check-repository";
/// The flags that name an earlier restore point. Each has a value.
const EARLIER_FLAGS: [&str; 3] = ["--to-time", "--to-revision", "--copy"];
/// The other flags with a value that `backup restore --dry-run` resolves.
const RESOLVED_FLAGS: [&str; 3] = ["--history", "--until-index", "--bump-revision"];
/// It follows the mark once all hosts are ready to start.
const RESTORED: &str = "restored";

/// The arguments of `backup restore`, as words of the shell.
#[derive(Default)]
struct Goal {
    source: String,
    /// The flags that a resolved restore point replaces.
    point: Vec<String>,
    others: Vec<String>,
    is_earlier: bool,
}

impl Goal {
    fn parse(source: &str, words: &[String]) -> Self {
        let mut goal = Self { source: shell(source), ..Self::default() };
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let flag = word.split_once('=').map_or(word.as_str(), |it| it.0);
            goal.is_earlier |= EARLIER_FLAGS.contains(&flag);
            let has_value = EARLIER_FLAGS.contains(&flag) || RESOLVED_FLAGS.contains(&flag);
            let list = if has_value || flag == LATEST { &mut goal.point } else { &mut goal.others };
            list.push(shell(word));
            if has_value && flag == word {
                list.extend(words.next().map(|it| shell(it)));
            }
        }
        if !goal.is_earlier && !goal.point.iter().any(|it| it == LATEST) {
            goal.point.insert(0, LATEST.to_owned());
        }
        goal
    }

    fn wanted(&self) -> String {
        self.with_point(&self.point.join(" "))
    }

    fn with_point(&self, point: &str) -> String {
        let others = self.others.iter().map(String::as_str);
        [self.source.as_str(), point].into_iter().chain(others).collect::<Vec<_>>().join(" ")
    }
}

impl Writer<'_> {
    pub(super) fn restore(&mut self, named_source: &str, words: &[String], mark: &str) {
        let Situation { next, act, is_drill, .. } = *self.situation;
        let at = self.at.clone();
        let source = if named_source.is_empty() { &next.wanted.backup_to } else { named_source };
        let mut goal = Goal::parse(source, words);
        // An earlier restore point may be from before the repository was moved.
        if act.restores_own_backups() && !goal.is_earlier {
            goal.others.push(CHECK_REPOSITORY.to_owned());
        }
        goal.others.extend(is_drill.then(|| "--drill".to_owned()));
        let Some((first, others)) = self.hosts().split_first() else { return };

        self.warn_of_losses();
        if is_drill && !next.is_in_place {
            self.heading("The drill's hosts get production's package.");
            self.lines.push(format!("[ ! -e {at}/../quorate.deb ] || ln -sf ../quorate.deb {at}/"));
        }
        if act.for_old_hosts(next).is_some() {
            self.hand_over_to_old_steps(mark);
        }
        self.heading("A second restore would lose the writes since the first.");
        if !next.is_in_place {
            self.lines.push(format!("if grep -qsx '{mark} {RESTORED}' {at}/{RESTORE}; then"));
            let start = self.lines.len();
            self.start_restored();
            self.lines.push("exit".to_owned());
            self.lines.iter_mut().skip(start).for_each(|line| line.insert_str(0, "  "));
            self.lines.push("fi".to_owned());
        }
        self.lines.push(format!(
            "grep -qsx {mark} {at}/{RESTORE} || \
             {{ echo 'these steps were taken, or init has run since: run init again, and without --restore if the members were restored' >&2; exit 1; }}"
        ));
        if act.restores_once(self.mode()) {
            self.restore_once(first, others, &goal, mark);
        } else {
            self.restore_each(first, &goal);
        }
        self.heading("Start the members, and wait until all serve clients.");
        // Members in place start in the background, where no failure ends the steps.
        let state =
            if next.is_in_place { ":".to_owned() } else { format!("echo '{mark} {RESTORED}'") };
        self.lines.push(format!("touch {at}/{BOOTSTRAPPED}; {state} >{at}/{RESTORE}"));
        self.start_restored();
        if is_drill {
            self.warn(&format!(
                "After the steps, check the data with {at}/ctl.env. Then stop the drill's members \
                 and wipe their hosts, which hold production's data."
            ));
        }
    }

    /// The hosts of a lost cluster do not answer `init`, so the steps ask them. One host with a
    /// later release keeps the usual steps, since the backups may then be of a later feature level.
    fn hand_over_to_old_steps(&mut self, mark: &str) {
        self.heading("If all hosts stay at release 0.5.0, take the steps that it can run.");
        let at = &self.at;
        // `set -e` does not apply in a condition, and a host that fails has not told its release.
        let is_old = |host: &Host| {
            let asked = format!("release=$({at}/on {} --old-release) || exit", host.name);
            format!("{{ {asked}; [ \"$release\" = 0.5.0 ]; }}")
        };
        let are_old = self.hosts().iter().map(is_old).collect::<Vec<_>>().join(" && ");
        self.lines.extend([
            format!("if grep -qsw {mark} {at}/{RESTORE} && {are_old}; then"),
            format!(
                "  echo 'warning: the hosts stay at release 0.5.0, so each restores by itself, at \
                 feature level {OLD_FEATURE_LEVEL}, even if the backups are of a higher one. Keep \
                 clients away until the steps end' >&2"
            ),
            format!("  exec sh {at}/{OLD_STEPS}"),
            "fi".to_owned(),
        ]);
    }

    fn restore_once(&mut self, first: &Host, others: &[Host], goal: &Goal, mark: &str) {
        let name = &first.name;
        let wanted = goal.wanted();
        self.heading(&format!(
            "Restore {name} beside its data, and show the restore point. Nothing stops before that."
        ));
        for host in others {
            self.on(host, "--vacate --check");
        }
        self.step(first, &format!("--stage {mark} {wanted}"));
        if !others.is_empty() && !self.situation.next.is_in_place {
            self.lines.push(format!("bytes=$({}/on {name} --staged-bytes)", self.at));
        }
        for host in others {
            self.on(host, "--room \"$bytes\"");
        }
        self.compare_with_serving();
        self.stop_all();
        if !goal.is_earlier {
            self.heading("Restore again if the members have archived more since.");
            self.step(first, &format!("--restage {mark} {wanted}"));
        }
        self.heading("Move each member's data into .before-restore-*, in its data directory.");
        for host in others {
            self.step(host, "--vacate");
        }
        self.step(first, &format!("--swap {mark}"));
    }

    /// Runs an option of `install.sh` on a host, or its equivalent for a member in place.
    fn step(&mut self, host: &Host, arguments: &str) {
        self.on(host, arguments);
        if self.situation.next.is_in_place {
            let at = &self.at;
            let name = &host.name;
            self.lines.push(format!(
                "quorate install-host {INTERFACE} {IN_PLACE} {at} {name} {arguments}"
            ));
        }
    }

    /// Shows what a serving cluster would lose, and lets an operator at a terminal decide.
    fn compare_with_serving(&mut self) {
        if !self.situation.seen.has_answer() {
            return;
        }
        self.lines.push(
            "quorate ctl get none --consistency s -w fields 2>/dev/null | \
             sed -n 's/^\"Revision\" : /The cluster that serves now is at revision /p'"
                .to_owned(),
        );
        if !self.situation.next.is_in_place {
            self.lines.push(
                "[ ! -t 0 ] || { printf 'Stop it, and replace its data? Type yes: ' >&2; \
                 read -r answer; [ \"$answer\" = yes ]; }"
                    .to_owned(),
            );
        }
    }

    fn restore_each(&mut self, first: &Host, goal: &Goal) {
        let resolved = goal.with_point("$point");
        self.heading(
            "Rehearse on each host, and show the restore point. Nothing stops before that.",
        );
        if self.situation.next.is_in_place {
            let dry_run = self.restore_here(first, &format!("{} --dry-run", goal.wanted()));
            self.lines.push(format!("point=$({dry_run})"));
            self.step(first, &format!("--check {resolved}"));
            self.heading("Here, stop the members and move each hosts/NAME/data aside by hand.");
            for host in self.hosts() {
                self.lines.push(self.restore_here(host, &resolved));
            }
            return;
        }
        let resolution =
            format!("point=$({}/on {} --resolve {})", self.at, first.name, goal.wanted());
        self.lines.push(resolution.clone());
        self.on_all(&format!("--check {resolved}"));
        self.compare_with_serving();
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

    /// `backup restore` for a member that runs in place.
    fn restore_here(&self, host: &Host, arguments: &str) -> String {
        let at = &self.at;
        format!(
            "quorate backup restore {arguments} --decrypt-with {at}/backup.key \
             --config-file {at}/hosts/{}/quorate.yaml --description {at}/{DECLARATION}",
            host.name
        )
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

    fn stop_all(&mut self) {
        let Situation { next, seen, .. } = self.situation;
        if next.is_in_place {
            self.heading("Here, stop the members by hand. The steps end if one still runs.");
            let retired = next.retired_hosts.iter().filter(|it| seen.serves(it));
            retired.chain(self.hosts()).for_each(|host| self.step(host, "--stop"));
            return;
        }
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

    /// The wait has no limit, since its length depends on the data's size. It prints the cause
    /// after each round of attempts.
    fn start_restored(&mut self) {
        let Situation { next, act, .. } = self.situation;
        let Some((first, others)) = self.hosts().split_first() else { return };
        self.start(first, false);
        if act.restores_once(self.mode()) && !others.is_empty() {
            // A member that joins gives up if no peer answers.
            self.lines.push(format!(
                "retry env ETCDCTL_ENDPOINTS={} quorate ctl member list --consistency s >/dev/null",
                shell(&first.client_url())
            ));
        }
        for host in others {
            self.start(host, false);
        }
        self.ctl("until retry ", "endpoint health; do :; done");
        if act.restores_once(self.mode()) {
            for host in others {
                self.lines.push(format!("echo 'Waiting for {} to join.' >&2", host.name));
                self.ctl("retry ", &format!("member wait {}", host.name));
            }
        } else if self.mode() == Mode::Tikv {
            self.comment("Keep TiKV's clients away until the regions are loaded.");
            self.ctl("while ", "doctor 2>&1 | grep restore-unfinished; do sleep 2; done");
        }
        if !next.is_in_place {
            self.lines.push(format!(": >{}/{RESTORE}", self.at));
        }
    }
}
