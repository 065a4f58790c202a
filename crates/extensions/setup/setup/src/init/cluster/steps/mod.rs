//! The steps that take the hosts and the cluster to the description, as a shell script.
//!
//! Members are named by their ids, and `install.sh` refuses a host that is not as a step expects.
//! So a script that is run late, or twice, stops before it does harm.

mod restore;

use quorate_cli_common::output::listed;
use quorate_description::{Access, Declaration, reconcile, summary};
use quorate_etcd_kv::auth::AuthChange;
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_sorted::SharedSort;

use super::{
    Act, BOOTSTRAPPED, DECLARATION, DESCRIPTION, Mode,
    configuration::initial_cluster,
    description::Written,
    probe::{Answer, Cluster, Observation},
};
use crate::init::{hosts::Host, texts::shell};

/// A cluster refuses changes for a few seconds after each.
const RETRY: &str =
    r#"retry() { for _ in $(seq 60); do "$@" 2>/dev/null && return; sleep 1; done; "$@"; }"#;
/// The stores that a drain needs beside its own, with the default number of replicas.
const DRAIN_HOSTS_MIN: usize = 3;

/// All that one run knows.
#[derive(Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) before: &'a Written,
    pub(super) next: &'a Written,
    pub(super) act: &'a Act,
    pub(super) seen: &'a Observation,
    pub(super) declared: &'a Declaration,
    /// The cluster may have run.
    pub(super) is_bootstrapped: bool,
    /// `next` is a drill, and `declared` is production's.
    pub(super) is_drill: bool,
}

impl<'a> Situation<'a> {
    /// The described or retired host of a member. One that has never started has no name yet.
    pub(super) fn host_of(&self, member: &Member) -> Option<&'a Host> {
        let is_own = |host: &&Host| {
            member.peer_ur_ls.contains(&host.peer_url())
                && (member.name.is_empty() || member.name == host.name)
        };
        self.next.wanted.hosts.iter().chain(&self.next.retired_hosts).find(is_own)
    }

    pub(super) fn member_of<'c>(&self, host: &Host, cluster: &'c Cluster) -> Option<&'c Member> {
        cluster.members.iter().find(|it| self.host_of(it) == Some(host))
    }

    /// The retired hosts that are still members.
    pub(super) fn leavers<'c>(
        &self,
        cluster: &'c Cluster,
    ) -> impl Iterator<Item = (&'a Host, &'c Member)> {
        self.next
            .retired_hosts
            .iter()
            .filter_map(|host| Some((host, self.member_of(host, cluster)?)))
    }

    /// Whether the cluster keeps its quorum while one more member is down, or never could.
    fn can_spare_one(&self, cluster: &Cluster) -> bool {
        let voters = || cluster.members.iter().filter(|it| !it.is_learner);
        let down =
            voters().filter(|it| self.host_of(it).is_none_or(|host| !self.seen.serves(host)));
        let share = if self.next.wanted.mode == Mode::Bft { 3 } else { 2 };
        down.count() < (voters().count().saturating_sub(1) / share).max(1)
    }
}

pub(super) struct Script {
    pub(super) text: String,
    /// The comments that the operator must not miss.
    pub(super) warnings: Vec<String>,
}

struct Writer<'a> {
    /// The directory, as a word of the shell that is never searched on its path.
    at: String,
    situation: &'a Situation<'a>,
    lines: Vec<String>,
    warnings: Vec<String>,
    /// The members that `ctl` is to ask, and those that it was last given.
    serving: Vec<&'a Host>,
    endpoints: String,
}

/// `directory` is as it was typed, and `changed` has the files that this run has written.
pub(super) fn script(directory: &str, situation: &Situation<'_>, changed: &[String]) -> Script {
    let hosts = &situation.next.wanted.hosts;
    let here = if directory.starts_with(['/', '.']) { "" } else { "./" };
    let mut writer = Writer {
        at: shell(&format!("{here}{directory}")),
        situation,
        lines: Vec::new(),
        warnings: Vec::new(),
        serving: hosts.iter().collect(),
        endpoints: listed(hosts.iter().map(Host::client_url)),
    };
    writer.begin(changed);
    match (situation.act, &situation.seen.cluster) {
        (Act::Restore { source, goal, mark }, _) => writer.restore(source, goal, mark),
        (Act::Renew { .. }, _) => writer.install_certificates(),
        (_, Some(cluster)) => writer.converge(cluster),
        (_, None) if situation.is_bootstrapped => writer.update_unseen(),
        (_, None) => writer.bootstrap(),
    }
    writer.end(changed);
    Script { text: writer.lines.join("\n"), warnings: writer.warnings }
}

impl<'a> Writer<'a> {
    /// Text from the cluster must not end the comment.
    fn comment(&mut self, text: &str) {
        self.lines.push(format!("# {}", text.replace(char::is_control, " ")));
    }

    fn heading(&mut self, text: &str) {
        self.lines.push(String::new());
        self.comment(text);
    }

    fn warn(&mut self, text: &str) {
        self.heading(text);
        self.warnings.push(text.replace(char::is_control, " "));
    }

    fn hosts(&self) -> &'a [Host] {
        &self.situation.next.wanted.hosts
    }

    fn mode(&self) -> Mode {
        self.situation.next.wanted.mode
    }

    /// Runs `install.sh` on a host. Members in place read the directory's own files.
    fn on(&mut self, host: &Host, arguments: &str) {
        if !self.situation.next.is_in_place {
            self.lines
                .push(format!("{}/on {} {arguments}", self.at, host.name).trim_end().to_owned());
        }
    }

    fn on_all(&mut self, arguments: &str) {
        self.hosts().iter().for_each(|host| self.on(host, arguments));
    }

    fn start(&mut self, host: &Host, waits: bool) {
        self.on(host, if waits { "--start" } else { "--start --no-block" });
        if self.situation.next.is_in_place {
            let home = format!("{}/hosts/{}", self.at, host.name);
            self.lines.push(format!(
                "quorate server --config-file {home}/quorate.yaml >>{home}/log 2>&1 &"
            ));
        }
    }

    fn ctl(&mut self, prefix: &str, arguments: &str) {
        let endpoints = listed(self.serving.iter().map(|it| it.client_url()));
        if endpoints != self.endpoints {
            self.lines.push(format!("export ETCDCTL_ENDPOINTS={}", shell(&endpoints)));
            self.endpoints = endpoints;
        }
        self.lines.push(format!("{prefix}quorate ctl {arguments}"));
    }

    fn begin(&mut self, changed: &[String]) {
        let mut places: Vec<_> =
            changed.iter().map(|it| it.rsplit_once('/').map_or(&**it, |it| it.0)).collect();
        places.retain(|it| !it.starts_with('.') && *it != BOOTSTRAPPED && !it.ends_with("/first"));
        places.shared_sort();
        places.dedup();
        let at = self.at.clone();
        if places.is_empty() {
            self.comment(&format!("No file in {at} has changed."));
        } else {
            self.comment(&format!("Wrote in {at}: {}.", places.join(", ")));
        }
        let purpose = if self.situation.is_drill {
            "restore production's backups onto the drill's hosts".to_owned()
        } else {
            format!("make the cluster what {at}/{DESCRIPTION} describes")
        };
        self.comment(&format!("These steps {purpose}. Save them, and run them with sh."));
        self.lines.extend(["set -e".to_owned(), format!(". {at}/ctl.env"), RETRY.to_owned()]);
    }

    fn end(&mut self, changed: &[String]) {
        let at = self.at.clone();
        let has = |start: &str| changed.iter().any(|it| it.starts_with(start));
        let Situation { before, next, is_bootstrapped, .. } = self.situation;
        let needs_restart =
            |it: &String| it.ends_with("/quorate.yaml") || it.ends_with("/backup.pub");
        let is_restore = matches!(self.situation.act, Act::Restore { .. });
        if next.is_in_place && *is_bootstrapped && !is_restore && changed.iter().any(needs_restart)
        {
            self.warn(
                "Restart the members whose quorate.yaml or backup.pub has changed, one at a time.",
            );
        }
        if is_restore && has("bucket.env") {
            self.warn(&format!(
                "Before the steps, put the bucket's keys into {at}/bucket.env, unless the hosts have \
                 an identity."
            ));
        }
        if has("clients") {
            self.warn(&format!("After the steps, give each user its {at}/clients/NAME."));
        }
        let shared = before.wanted.shared_hosts.iter();
        for name in shared.filter(|it| !next.wanted.shared_hosts.contains(it)) {
            self.warn(&format!(
                "The steps lock out the clients that connect to the shared host {name}."
            ));
        }
        let distrusted = before.wanted.authorities.clone();
        for serial in distrusted.filter(|it| !next.wanted.authorities.contains(it)) {
            self.warn(&format!("The steps lock out every certificate of CA {serial}."));
        }
        if let Some(last) = next.wanted.authorities.clone().nth(1) {
            self.warn(&format!("Once all users have their new files, give authorities: [{last}], and run init again."));
        }
        if has("backup.key") {
            self.warn(&format!("Keep {at} off the members, and keep a copy: no backup can be restored without its present backup.key."));
        } else if has(DECLARATION) {
            self.warn(&format!(
                "After the steps, save a new copy of {at}: a restore refuses an older one."
            ));
        }
        if next.wanted.backup_to != before.wanted.backup_to && *is_bootstrapped {
            self.warn(
                "Before the steps, copy the backups to the new target, or they count as lost.",
            );
        }
    }

    fn bootstrap(&mut self) {
        if !self.situation.next.is_in_place {
            let at = self.at.clone();
            self.heading(&format!("Install the files, and {at}/quorate.deb if that exists. The hosts need ssh and the backups' target."));
            self.on_all("");
        }
        self.heading("Start the members.");
        self.lines.push(format!("touch {}/{BOOTSTRAPPED}", self.at));
        self.start_all();
        // A new cluster raises its feature level shortly after the last initial member has started.
        self.apply(if self.situation.declared.record.has_tenants() { "retry " } else { "" });
        self.heading("Then check the cluster: quorate ctl doctor --production");
    }

    fn start_all(&mut self) {
        let seen = self.situation.seen;
        self.hosts().iter().filter(|it| !seen.serves(it)).for_each(|host| self.start(host, false));
        self.ctl("retry ", "endpoint health");
    }

    fn install_certificates(&mut self) {
        self.heading("Install the certificates. The members need no restart.");
        self.on_all("--renew");
    }

    /// No member bootstraps a cluster at such a start, unless the first day's steps were
    /// interrupted.
    fn update_unseen(&mut self) {
        let at = self.at.clone();
        self.warn(&format!(
            "No majority of the members answers, so these steps only start those that are stopped. \
             If the cluster is lost, or a restore has stopped half-way, run: quorate init {at} --restore"
        ));
        self.hosts().iter().for_each(|host| self.note_silence(host, ""));
        self.on_all("--update --no-restart");
        self.start_all();
        if self.mode().signs() {
            self.enable_authentication();
        }
        self.warn(
            "After the steps, run init again: it could not compare the members and the users.",
        );
    }

    fn note_silence(&mut self, host: &Host, advice: &str) {
        if let Some(Answer::Silent(why)) = self.situation.seen.answer(host) {
            self.warn(&format!("{} does not answer: {why}.{advice}", host.name));
        }
    }

    /// Updates the hosts, and then makes one change of members at a time.
    fn converge(&mut self, cluster: &'a Cluster) {
        let situation = self.situation;
        let seen = situation.seen;
        let is_bft = self.mode() == Mode::Bft;
        let leavers: Vec<_> = situation.leavers(cluster).collect();
        let mut members: Vec<_> =
            cluster.members.iter().filter_map(|it| situation.host_of(it)).collect();
        let is_serving = |host: &&Host| seen.serves(host) && members.contains(host);
        let staying: Vec<_> = self.hosts().iter().filter(is_serving).collect();
        self.serving = staying
            .iter()
            .copied()
            .chain(leavers.iter().map(|it| it.0).filter(is_serving))
            .collect();
        for (host, answer) in &seen.answers {
            if matches!(answer, Answer::Member { cluster_id, .. } if *cluster_id != cluster.id) {
                let at = &self.at;
                let Host { name, address, .. } = host;
                self.warn(&format!("The retired host {name} serves another cluster. Stop it: {at}/on {name}@{address} --stop"));
            }
        }
        let may_restart = situation.can_spare_one(cluster);
        // The former repository must get the record that names the new one. But while the CAs
        // change, root's files open the members only after their update.
        let admits_root = self.serving.iter().all(|it| self.admits_root(it));
        if admits_root {
            self.give_rights(&cluster.access);
        }
        self.update(&staying, may_restart);
        if !admits_root {
            self.ctl("retry ", "endpoint health");
            self.give_rights(&cluster.access);
        }
        // A dead voter would keep the cluster from taking a new one. Under bft it counts towards four.
        let (first, last): (Vec<_>, Vec<_>) =
            leavers.into_iter().partition(|it| !seen.serves(it.0) && !is_bft);
        for (host, member) in first {
            self.retire(host, member);
            members.retain(|it| *it != host);
        }
        let mut others: Vec<_> = self.hosts().iter().filter(|it| !staying.contains(it)).collect();
        // Likewise, a lost member is replaced before another is added.
        others.shared_sort_by_key(|it| !members.contains(it));
        let mut is_whole = true;
        for host in others {
            let member = situation.member_of(host, cluster);
            let is_lost = *situation.act == Act::Replace(host.name.clone());
            if member.is_some_and(|it| !it.name.is_empty()) && !is_lost {
                self.advise_on_silence(host);
                is_whole = false;
                continue;
            }
            members.extend(member.is_none().then_some(host));
            self.join(host, member, &members);
        }
        for (host, member) in last {
            self.retire(host, member);
        }
        if is_whole && !may_restart {
            self.update(&staying, true);
        }
    }

    /// Whether the member and root's present files trust each other.
    fn admits_root(&self, host: &Host) -> bool {
        let trusted = &self.situation.next.wanted.authorities;
        matches!(self.situation.seen.answer(host), Some(Answer::Member { shows, accepts, .. })
            if trusted.contains(shows) && accepts == trusted.end())
    }

    fn advise_on_silence(&mut self, host: &Host) {
        let at = &self.at;
        let name = &host.name;
        let if_lost = if self.mode() == Mode::Bft {
            "add another host, and retire it".to_owned()
        } else {
            format!("run: quorate init {at} --replace {name}")
        };
        self.note_silence(
            host,
            &format!(
                " It is left out. Run {at}/on {name} with --update --no-restart and then with --start, and init again; if its machine is lost, {if_lost}. If a restore has stopped half-way, give --restore again"
            ),
        );
    }

    fn update(&mut self, hosts: &[&Host], may_restart: bool) {
        let Situation { next, seen, .. } = self.situation;
        if next.is_in_place {
            return;
        }
        let is_old = |host: &&Host| matches!(seen.answer(host), Some(Answer::Member { shows, .. }) if shows < next.wanted.authorities.start());
        if hosts.iter().any(is_old) {
            self.heading(
                "All members must present certificates of the new CA before any member distrusts \
                 the old CA.",
            );
            for host in hosts {
                self.on(host, "--keep-trust");
            }
        }
        if may_restart {
            self.check_serving(hosts.first().copied());
        }
        self.heading(if may_restart {
            "Update the hosts. A member restarts if it must, and the next waits for it."
        } else {
            "Update the hosts. None restarts yet, since the cluster cannot spare another member."
        });
        for host in hosts {
            self.on(host, if may_restart { "--update" } else { "--update --no-restart" });
        }
        if self.situation.before.wanted.authorities != next.wanted.authorities {
            self.comment("A member reloads its CAs once a second.");
            self.lines.push("sleep 1".to_owned());
        }
    }

    /// A member may have stopped since this run, as by an earlier run of its steps. The update of
    /// `first` checks that one.
    fn check_serving(&mut self, first: Option<&Host>) {
        let others: Vec<_> = self.serving.iter().copied().filter(|it| Some(*it) != first).collect();
        if !others.is_empty() {
            self.heading("The other members still serve.");
        }
        for host in others {
            let is_wanted = self.hosts().contains(host);
            self.on(&if is_wanted { host.clone() } else { at_address(host) }, "--is-serving");
        }
    }

    /// `member` is the lost one, or one that was added and has never started.
    fn join(&mut self, host: &'a Host, member: Option<&Member>, members: &[&Host]) {
        let name = &host.name;
        let is_bft = self.mode() == Mode::Bft;
        let lost = member.filter(|it| !it.name.is_empty());
        self.heading(&format!(
            "{} {name}. Its machine must hold no data.",
            if lost.is_some() { "Replace" } else { "Add" }
        ));
        self.on(host, &format!("--join {}", shell(&initial_cluster(members.iter().copied()))));
        // Under bft, the others fetch its key before they add it.
        if is_bft {
            self.start(host, false);
        }
        if let Some(lost) = lost {
            self.warn(&format!("The steps remove the present member of {name} for good."));
            self.ctl("retry ", &format!("member replace {:016x} >/dev/null", lost.id));
        } else if member.is_none() {
            self.ctl(
                "retry ",
                &format!("member add {name} --peer-urls {} >/dev/null", shell(&host.peer_url())),
            );
        }
        if is_bft {
            self.lines.push(format!(
                "retry env ETCDCTL_ENDPOINTS={} quorate ctl endpoint health",
                shell(&host.client_url())
            ));
        } else {
            self.start(host, true);
            self.ctl("retry ", &format!("member wait {name}"));
        }
        self.on(host, "--update --no-restart");
        self.serving.insert(0, host);
    }

    fn retire(&mut self, host: &Host, member: &Member) {
        let seen = self.situation.seen;
        self.warn(&format!(
            "The steps retire the host {}. Its member stops for good, but its disk keeps the data and a valid key.",
            host.text()
        ));
        if self.mode() == Mode::Tikv && seen.serves(host) && self.hosts().len() >= DRAIN_HOSTS_MIN {
            self.ctl("retry ", &format!("store drain {}", host.name));
        }
        self.ctl("retry ", &format!("member remove {:016x}", member.id));
        self.serving.retain(|it| *it != host);
    }

    fn enable_authentication(&mut self) {
        self.heading("Turn authentication on, with root identified by its certificate.");
        self.ctl("", "user get root >/dev/null 2>&1 || quorate ctl user add root --no-password");
        self.ctl("", "user grant-role root root");
        self.ctl("", "auth enable");
    }

    fn apply(&mut self, prefix: &str) {
        self.heading("Give the users their rights, and record the description in the cluster.");
        self.ctl(prefix, &format!("apply {}/{DECLARATION}", self.at));
    }

    /// Applies the description unless it is in force, and warns of all that this takes away.
    fn give_rights(&mut self, access: &Access) {
        let Situation { next, declared, .. } = *self.situation;
        if !access.is_enabled {
            self.warn("Authentication is off, so any certificate may have added users: read `quorate ctl user list`.");
        }
        let is_enforced = access.limits.as_ref().is_some_and(|it| it.tikv_auth);
        if self.mode() == Mode::Tikv && next.wanted.tikv_auth.is_none() && !is_enforced {
            self.warn(&format!(
                "Any certificate may use all of TiKV's API. To enforce users and roles there, add \
                 `tikv-auth: true` to {DESCRIPTION}."
            ));
        }
        // A refusal has ended this run already, and `ctl apply` would repeat it.
        let changes = reconcile(declared, access);
        for change in changes.iter().flatten() {
            match (change, summary(change)) {
                (AuthChange::UserDelete(name), _) => self.warn_of_retired_user(name, access),
                (
                    AuthChange::UserRevokeRole(_)
                    | AuthChange::RoleRevokePermission(_)
                    | AuthChange::RoleDelete(_),
                    Some(line),
                ) => {
                    self.warn(&format!(
                        "The steps take away a right that is not described: {line}"
                    ));
                }
                (AuthChange::TikvAuth(true), _) => self.warn(
                    "The steps close TiKV's API to all but root and the users with rights there.",
                ),
                (AuthChange::TikvAuth(false), _) => {
                    self.warn("The steps open all of TiKV's API to every certificate.");
                }
                (_, Some(line))
                    if access.limits.as_ref().is_some_and(|it| it.is_lifted_by(change)) =>
                {
                    self.warn(&format!(
                        "The steps lift a limit that is no longer described: {line}"
                    ));
                }
                (_, Some(line)) => self.comment(&line),
                (_, None) => {}
            }
        }
        if !changes.is_ok_and(|it| it.is_empty()) {
            self.apply("");
        }
    }

    fn warn_of_retired_user(&mut self, name: &str, access: &Access) {
        self.warn(&format!("The steps delete the user {name}."));
        if self.mode() == Mode::Tikv && access.limits.is_none() {
            self.warn(&format!(
                "At this feature level, {name}'s certificate still opens TiKV's API: first run \
                 `quorate ctl upgrade finalize LEVEL`, or replace the CA."
            ));
        }
    }
}

/// A retired host for `on`. Its name may stand for another address by now.
fn at_address(host: &Host) -> Host {
    Host { name: format!("{}@{}", host.name, host.address), ..host.clone() }
}
