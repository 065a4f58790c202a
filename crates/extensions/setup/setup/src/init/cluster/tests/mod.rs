//! The files and the steps of each act. The members' answers are given, so no test dials a host.

mod drill;
mod first_release;
mod record;
mod restore;
mod tenants;
mod typos;
mod untaken_steps;

use std::{fs, path::PathBuf, process::Command};

use quorate_age::{BackupIdentities, BackupRecipients};
use quorate_description::Access;
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory, certified_hosts};

use super::{
    configuration::Configuration,
    probe::{Answer, Cluster},
    *,
};
use crate::init::hosts::Host;

/// `a` is at 10.0.0.1, and so on.
fn host(text: &str) -> Host {
    let usual = format!("{text}=10.0.0.{}", text.as_bytes()[0] - b'a' + 1);
    Host::parse(if text.contains('=') { text } else { &usual }).unwrap()
}

fn hosts(text: &str) -> Vec<Host> {
    text.split_whitespace().map(host).collect()
}

/// A cluster of these members, with the ids 1 and up. `-` marks one that is silent, and `?` one that
/// has never started.
fn running(text: &str) -> Observation {
    let mut seen = Observation::default();
    let mut members = Vec::new();
    for (id, word) in (1..).zip(text.split(' ')) {
        let host = host(word.trim_end_matches(['-', '?']));
        let name = if word.ends_with('?') { String::new() } else { host.name.clone() };
        members.push(Member { id, name, peer_ur_ls: vec![host.peer_url()], ..Member::default() });
        let serves = Answer::Member { cluster_id: 9, shows: 1, accepts: 1 };
        seen.answers.push((
            host,
            if word.ends_with(['-', '?']) { Answer::Silent("refused\nrm".into()) } else { serves },
        ));
    }
    let access = Access { is_enabled: true, ..Access::default() };
    Observation { cluster: Some(Cluster { id: 9, members, access, quota_bytes: None }), ..seen }
}

fn with_cas(mut seen: Observation, shows: u64, accepts: u64) -> Observation {
    seen.answers[0].1 = Answer::Member { cluster_id: 9, shows, accepts };
    for (_, answer) in &mut seen.answers[1..] {
        *answer = Answer::Member { cluster_id: 9, shows: accepts, accepts };
    }
    seen
}

/// `init --restore SOURCE -- GOAL`
fn restore(source: &str, goal: &str) -> Act {
    let goal = goal.split_whitespace().map(str::to_owned).collect();
    Act::Restore { source: source.into(), goal, mark: "M".into() }
}

struct Directory {
    path: PathBuf,
    _home: tempfile::TempDir,
}

impl Directory {
    fn new(names: &str, mode: Mode) -> Self {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("prod");
        let wanted = Description::new(hosts(names), "/mnt/b".into());
        create(&path, Description { mode, ..wanted }, false).unwrap();
        fs::write(path.join(BOOTSTRAPPED), "").unwrap();
        Self { path, _home: home }
    }

    /// The directory in `testdata` that this release wrote.
    fn of_release(version: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let fixture = format!("{}/testdata/init-{version}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let status = Command::new("tar").args(["-xzf", &fixture]).current_dir(&home).status();
        assert!(status.unwrap().success());
        Self { path: home.path().join("prod"), _home: home }
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path.join(name)).unwrap()
    }

    fn replace(&self, name: &str, from: &str, to: &str) {
        assert!(self.read(name).contains(from), "{from}");
        fs::write(self.path.join(name), self.read(name).replace(from, to)).unwrap();
    }

    fn edit(&self, change: impl FnOnce(&mut Description)) -> &Self {
        let mut wanted = Written::read(&self.path.join(WRITTEN)).unwrap().wanted;
        change(&mut wanted);
        fs::write(self.path.join(DESCRIPTION), wanted.to_yaml()).unwrap();
        self
    }

    fn with_hosts(&self, names: &str) -> &Self {
        self.edit(|it| it.hosts = hosts(names))
    }

    fn script(&self, act: &Act, seen: Observation) -> Result<String, String> {
        let mut seen = Some(seen);
        let script = update_by(&self.path, act, None, &mut |_, _, _| Ok(seen.take().unwrap()));
        script.map_err(|error| format!("{error:?}"))
    }

    /// The commands in short and without the checks of other members and `apply`, or the refusal.
    fn run(&self, act: &Act, seen: Observation) -> String {
        let script = match self.script(act, seen) {
            Ok(script) => script.replace(&format!("{}/", self.path.display()), ""),
            Err(refusal) => return refusal,
        };
        let lines = script.lines().filter(|it| !it.is_empty() && !it.starts_with('#')).skip(3);
        let lines = lines.filter(|it| !it.ends_with("--is-serving") && !it.contains("ctl apply"));
        let short = |line: &str| {
            let noise = [
                "retry ",
                "quorate ctl ",
                " >/dev/null",
                "000000000000000",
                "https://10.0.0.",
                "export ETCDCTL_",
                ":2379",
                ":2380",
                "'",
            ];
            noise.iter().fold(line.to_owned(), |line, it| line.replace(it, ""))
        };
        lines.map(short).collect::<Vec<_>>().join("; ")
    }

    fn steps(&self, seen: &str) -> String {
        self.run(&Act::Update, running(seen))
    }
}

/// The scripts of one directory, with the mark `M` and without the directory's path.
pub(in crate::init) struct Scripts {
    /// It holds the hosts' files.
    pub(in crate::init) directory: PathBuf,
    pub(in crate::init) to_latest: String,
    pub(in crate::init) to_earlier: String,
    /// The steps without `--restore`, while no majority answers.
    pub(in crate::init) start: String,
    _files: Directory,
}

impl Scripts {
    /// For a cluster of the hosts `old` that is restored onto the hosts `new`.
    pub(in crate::init) fn of(old: &str, new: &str) -> Self {
        let prod = Directory::new(old, Mode::Raft);
        prod.with_hosts(new);
        let script = |act: &Act| {
            let script = prod.script(act, Observation::default()).unwrap();
            script.replace(&format!("{}/", prod.path.display()), "")
        };
        Self {
            directory: prod.path.clone(),
            to_latest: script(&restore("", "")),
            to_earlier: script(&restore("", "--to-revision 2")),
            start: script(&Act::Update),
            _files: prod,
        }
    }
}

#[track_caller]
fn assert_has(text: &str, words: &str) {
    assert!(text.contains(words), "{words:?} in {text}");
}

#[test]
fn new_host_joins_with_the_operators_settings_and_a_repeat_goes_on_where_the_cluster_is() {
    let prod = Directory::new("a b c", Mode::Raft);
    prod.replace(
        "hosts/a/quorate.yaml",
        "8GiB",
        "9GiB # ours\nlisten-metrics-urls: http://10.0.0.1:2381",
    );
    prod.replace("hosts/a/ca.crt", "-----BEGIN", "ours\n-----BEGIN");
    let joins = "on d --start; member wait d; on d --update --no-restart";
    assert_eq!(
        prod.with_hosts("a b c d=10.0.0.4:3000").steps("a b c"),
        format!(
            "ENDPOINTS=1,2,3; on a --update; on b --update; on c --update; \
             on d --join a=1,b=2,c=3,d=4:3001; member add d --peer-urls 4:3001; {joins}"
        )
    );
    let own = prod.read("hosts/d/quorate.yaml");
    for words in [
        "9GiB # ours",
        "//10.0.0.4:2381",
        "0.0.0.0:3000",
        "0.0.0.0:3001",
        "name: \"d\"",
        "state: new",
    ] {
        assert_has(&own, words);
    }
    assert_has(&prod.read("hosts/b/quorate.yaml"), "d=https://10.0.0.4:3001");
    assert_has(&prod.read("hosts/d/ca.crt"), "ours");
    let resumed = prod.steps("a b c d=10.0.0.4:3000?");
    assert!(resumed.contains("on d --join") && !resumed.contains("member add"), "{resumed}");
    let done = prod.script(&Act::Update, running("a b c d=10.0.0.4:3000")).unwrap();
    assert!(done.contains("No file in") && !done.contains("ctl member"), "{done}");
}

#[test]
fn dead_host_leaves_before_another_joins_and_a_live_one_after() {
    let prod = Directory::new("a b c", Mode::Tikv);
    let steps = prod.with_hosts("a b d").steps("a b c-");
    assert_has(&steps, "on b --update --no-restart; member remove 3; on d --join a=1,b=2,d=4;");
    assert!(steps.ends_with("on a --update; on b --update"), "{steps}");
    let steps = prod.steps("a b c");
    assert_has(&steps, "on d --join a=1,b=2,c=3,d=4;");
    assert!(steps.ends_with("ENDPOINTS=4,1,2,3; store drain c; member remove 3"), "{steps}");
    assert!(
        !prod.with_hosts("a b").steps("a b d").contains("drain"),
        "no store could take its replicas"
    );
}

#[test]
fn silent_host_is_replaced_only_by_name_and_no_other_restarts_meanwhile() {
    let prod = Directory::new("a b c", Mode::Raft);
    let replace = Act::Replace("c".into());
    assert_eq!(
        prod.steps("a b c-"),
        "ENDPOINTS=1,2; on a --update --no-restart; on b --update --no-restart"
    );
    assert_has(
        &prod.run(&replace, running("a b c-")),
        "on c --join a=1,b=2,c=3; member replace 3; on c --start",
    );
    assert_has(&prod.run(&replace, running("a b c")), "c serves");
    assert_has(&prod.run(&Act::Replace("x".into()), running("a b c")), "has no host");
    assert_has(&prod.run(&replace, Observation::default()), "no majority");
    let five = Directory::new("a b c d e", Mode::Raft);
    assert!(
        !five.steps("a b c d e-").contains("--no-restart")
            && five.steps("a b c d- e-").contains("--no-restart")
    );
}

#[test]
fn byzantine_member_starts_before_it_is_added_and_no_name_returns() {
    let prod = Directory::new("a b c d", Mode::Bft);
    assert_has(&prod.run(&Act::Replace("d".into()), running("a b c d-")), "no name returns");
    assert_has(&prod.with_hosts("a b c d=10.0.0.9").steps("a b c d-"), "no name returns");
    assert_has(
        &prod.with_hosts("a b c e=10.0.0.4").steps("a b c d-"),
        "cannot have its name or address",
    );
    assert_has(&prod.with_hosts("a b c").steps("a b c d"), "4 or more hosts");
    let steps = prod.with_hosts("a b c e").steps("a b c d-");
    assert_has(
        &steps,
        "on c --update --no-restart; on e --join a=1,b=2,c=3,d=4,e=5; on e --start --no-block; member add e",
    );
    assert_has(&steps, "ENDPOINTS=5,1,2,3; member remove 4");
    assert_ne!(prod.read("hosts/e/signing.key"), prod.read("hosts/a/signing.key"));
    assert_has(&prod.with_hosts("a b c d e").steps("a b c e"), "no name returns");
    assert!(
        Directory::new("a b c d e f", Mode::Bft).steps("a b c d e f-").contains("--no-restart")
    );
}

#[test]
fn contradiction_is_refused_before_a_file_changes() {
    let prod = Directory::new("a b c", Mode::Raft);
    let before = prod.read(WRITTEN);
    let answering = |answer| {
        let mut seen = running("a b c");
        seen.answers[2].1 = answer;
        prod.with_hosts("a b c").run(&Act::Update, seen)
    };
    assert_has(&answering(Answer::Stranger), "CA that this directory lacks");
    assert_has(
        &answering(Answer::Member { cluster_id: 8, shows: 1, accepts: 1 }),
        "serves the cluster 8",
    );
    assert_has(&prod.steps("a b c d"), "member remove 0000000000000004");
    assert_has(&prod.steps("a b x=10.0.0.3"), "no such name and address");
    assert_has(
        &prod.with_hosts("a b c=10.0.0.9").steps("a b c"),
        "cannot have its name or address",
    );
    assert_has(
        &prod.with_hosts("a b d=10.0.0.3").steps("a b c"),
        "cannot have its name or address",
    );
    for names in ["a b", "a b d", "a b c d"] {
        assert_has(
            &prod.with_hosts(names).run(&Act::Update, Observation::default()),
            "no majority",
        );
    }
    assert_has(
        &prod.edit(|it| it.authorities = 1..=2).run(&Act::Update, Observation::default()),
        "no majority",
    );
    assert_has(
        &prod.edit(|it| it.mode = Mode::Accountable).steps("a b c"),
        "only raft can become tikv",
    );
    assert_has(&prod.edit(|it| it.authorities = 2..=2).steps("a b c"), "would refuse each other");
    assert_has(&prod.edit(|it| it.authorities = 2..=3).steps("a b c"), "newest CA is 1");
    assert_eq!(prod.read(WRITTEN), before);
    assert!(!prod.path.join("hosts/d").exists() && !prod.path.join("pki-2").exists());
    assert_has(
        &prod.with_hosts("a b c=10.0.0.9").steps("a b c-"),
        "member remove 3; on c --join a=1,b=2,c=9",
    );
}

#[test]
fn cluster_that_has_run_is_never_bootstrapped_again() {
    let prod = Directory::new("a b c", Mode::Raft);
    let unseen = || prod.run(&Act::Update, Observation::default());
    assert!(unseen().starts_with("on a --update --no-restart"));
    assert_has(&unseen(), "on c --update --no-restart; on a --start --no-block");
    fs::remove_file(prod.path.join(BOOTSTRAPPED)).unwrap();
    assert!(unseen().starts_with("on a; on b; on c; touch founded; on a --start --no-block"));
    prod.steps("a b c");
    assert!(unseen().starts_with("on a --update"));
}

#[test]
fn mistakes_in_the_description_are_named() {
    let prod = Directory::new("a", Mode::Raft);
    for (from, to, words) in [
        ("users: []\n", "", "users is missing"),
        ("users: []", "users:", "give a list"),
        ("users: []", "users: [007]", "in quotes"),
        ("users: []", "users: [x, x=/x/]", "given twice"),
        ("users: []", "users: [../x]", "no slash"),
        ("users: []", "users: [x=]", "NAME=PREFIX"),
        ("[a=10.0.0.1]", "[a=10.0.0.1 b=10.0.0.2]", "not a host name"),
        ("shared-hosts: []", "shared-hosts: [h；i]", "not a host name"),
        ("authorities: [1]", "authorities: [1 2]", "it and the next"),
        ("users: []", "users: []\nusers: [x]", "users is given twice"),
        ("users: []", "users: []\nusers : [x]", "users is given twice"),
        ("users: []", "users: []\n\"users\": [x]", "users is given twice"),
        ("users: []", "users: []\nquota: 1", "not known here"),
        ("shared-hosts: []", "shared-hosts: [\"h:1\"]", "not a host name"),
        ("days: 365", "days: 3651", "from 1 to 3650"),
        ("authorities: [1]", "authorities: [1, 3]", "it and the next"),
        ("/mnt/b", "/tmp/b", "would not last"),
    ] {
        prod.edit(|_| {}).replace(DESCRIPTION, from, to);
        assert_has(&prod.steps("a"), words);
    }
    prod.edit(|_| {}).replace(WRITTEN, "format: 1", "format: 2");
    assert_has(&prod.steps("a"), "later format");
}

#[test]
fn ca_is_trusted_by_all_before_it_is_shown_and_shown_by_all_before_the_old_one_goes() {
    let prod = Directory::new("a b c", Mode::Raft);
    let files = || {
        ["hosts/a/tls.crt", "clients/root/tls.crt", "hosts/a/ca.crt", "clients/root/ca.crt"]
            .map(|it| prod.read(it))
    };
    let seen = |shows, accepts| with_cas(running("a b c"), shows, accepts);
    let first = files();
    assert_has(&prod.edit(|it| it.authorities = 1..=2).steps("a b c-"), "c does not answer");
    assert!(!prod.steps("a b c").contains("--keep-trust"));
    let both = files();
    let second = prod.read("pki-2/ca.crt");
    assert!(both[0] == first[0] && both[1] != first[1]);
    assert_eq!([&both[2], &both[3]], [&format!("{}{second}", first[2]); 2]);
    assert_has(&prod.edit(|it| it.authorities = 1..=1).steps("a b c"), "newest CA is 2");
    assert_has(
        &prod.edit(|it| it.authorities = 2..=2).steps("a b c"),
        "has not taken the last steps",
    );
    for _ in 0..2 {
        assert!(
            prod.run(&Act::Update, seen(1, 2)).starts_with(
                "on a --keep-trust; on b --keep-trust; on c --keep-trust; on a --update"
            )
        );
    }
    let last = files();
    assert!(last[0] != both[0] && last[1] == both[1] && last[2] == second && last[3] == second);
    assert!(!prod.run(&Act::Update, seen(2, 2)).contains("--keep-trust"));
    assert_has(
        &prod.edit(|it| it.authorities = 2..=3).run(&Act::Update, seen(1, 2)),
        "a does not answer, or has not",
    );
    prod.edit(|it| (it.authorities, it.hosts) = (2..=3, hosts("a b")));
    assert_has(&prod.run(&Act::Update, seen(2, 2)), "c does not answer, or has not");
    assert_has(
        &prod.edit(|it| it.authorities = 1..=2).run(&Act::Update, seen(2, 2)),
        "newest CA is 2",
    );
}

#[test]
fn raised_numbers_replace_keys_once_and_keep_what_earlier_backups_need() {
    let prod = Directory::new("a", Mode::Raft);
    let files = || {
        ["hosts/a/tls.crt", "clients/root/tls.crt", "backup.key", "hosts/a/backup.pub"]
            .map(|it| prod.read(it))
    };
    let changes = |change: fn(&mut Description)| {
        let before = files();
        prod.edit(change).steps("a");
        let after = files();
        prod.steps("a");
        assert_eq!(files(), after);
        [0, 1, 2, 3].map(|at| before[at] != after[at])
    };
    assert_eq!(changes(|it| it.certificates = 2), [true, true, false, false]);
    assert_eq!(
        changes(|it| it.shared_hosts.push("kv.example".into())),
        [true, false, false, false]
    );
    let private = prod.read("backup.key");
    let public = prod.read("backup.pub");
    let escrow = Directory::new("a", Mode::Raft).read("backup.pub");
    fs::write(prod.path.join("backup.pub"), format!("# ours\n{public}{escrow}")).unwrap();
    assert_eq!(changes(|it| it.backup_key = 2), [false, false, true, true]);
    let [.., privates, publics] = files();
    assert!(
        privates.ends_with(&private) && publics.ends_with(&escrow) && !publics.contains(&public)
    );
    assert!(
        BackupIdentities::parse(&privates).is_ok() && BackupRecipients::parse(&publics).is_ok()
    );
    assert_has(&prod.edit(|it| it.backup_key = 1).steps("a"), "neither goes back");
    assert_has(&prod.edit(|it| it.certificates = 1).steps("a"), "neither goes back");
    fs::write(prod.path.join("backup.key"), private.repeat(16)).unwrap();
    assert_has(&prod.edit(|it| it.backup_key = 3).steps("a"), "the oldest keys");
    assert_eq!(prod.read("backup.pub"), publics);
}

#[test]
fn each_change_leaves_a_mark_that_an_older_copy_lacks() {
    let prod = Directory::new("a", Mode::Raft);
    let first = prod.read("hosts/a/changes");
    prod.steps("a");
    assert_eq!(prod.read("hosts/a/changes"), first);
    prod.edit(|it| it.days = 30).steps("a");
    prod.run(&Act::Renew { days: None }, running("a"));
    let later = prod.read("hosts/a/changes");
    assert!(later.starts_with(&first) && later.lines().count() == 3, "{later}");
}

#[test]
fn no_member_can_act_as_a_user() {
    let prod = Directory::new("a b", Mode::Raft);
    let steps = prod
        .edit(|it| (it.hosts, it.users) = (hosts("a"), vec![User::parse("b").unwrap()]))
        .steps("a b");
    assert_has(&steps, "could act as that user");
    let mut seen = running("a b");
    seen.cluster.as_mut().unwrap().access.users.insert("c".into(), Vec::new());
    assert_has(
        &prod.with_hosts("a b c").run(&Act::Update, seen),
        "could act as the cluster's user",
    );
}

#[test]
fn certificate_binds_its_id_until_the_member_gets_another() {
    let prod = Directory::new("a b c", Mode::Raft);
    let name = "c".to_owned();
    let validity = std::time::Duration::from_hours(1);
    let bound = Applicant {
        role: HolderRole::Member,
        name,
        member_id: Some(3),
        hosts: vec!["ours".into()],
        validity,
        suite: None,
    };
    for act in [Act::Replace("c".into()), restore("", "")] {
        let issued = PkiDirectory::open(&prod.path.join("pki")).unwrap().reissue(&bound).unwrap();
        fs::copy(issued, prod.path.join("hosts/c/tls.crt")).unwrap();
        for (act, id) in [(Act::Renew { days: None }, Some(3)), (act, None)] {
            prod.script(&act, running("a b c-")).unwrap();
            assert_eq!(
                certified_hosts(&prod.path.join("hosts/c/tls.crt")).unwrap(),
                (bound.hosts.clone(), id)
            );
        }
    }
}

#[test]
fn described_keys_reach_the_hosts_and_the_operators_lines_stay() {
    let prod = Directory::new("a", Mode::Raft);
    prod.replace("ctl.env", "export ETCDCTL_KEY", "export OURS=1\nexport ETCDCTL_KEY");
    prod.edit(|it| (it.mode, it.backup_to) = (Mode::Tikv, "s3://b?region=r".into())).steps("a");
    let own = Configuration::read(&prod.path.join("hosts/a/quorate.yaml")).unwrap();
    assert!(own.is_on("tikv") && own.text("archive-to") == Some("s3://b?region=r"));
    assert!(
        prod.read("ctl.env").ends_with("export OURS=1\n")
            && !prod.path.join("hosts/a/bucket.env").exists()
    );
    prod.replace("bucket.env", "# AWS_", "AWS_");
    prod.steps("a");
    for name in ["bucket.env", "hosts/a/bucket.env", "backup.key", "hosts/a/tls.key"] {
        assert_eq!(
            std::os::unix::fs::MetadataExt::mode(&prod.path.join(name).metadata().unwrap()) & 0o077,
            0
        );
    }
    prod.replace("hosts/a/quorate.yaml", "initial-cluster: ", "initial-cluster:\n  ");
    assert_has(&prod.with_hosts("a b").steps("a"), "one line of its own");
}
