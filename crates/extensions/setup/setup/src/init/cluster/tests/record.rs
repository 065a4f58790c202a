//! Runs of `init` against a cluster that has recorded a description.

use quorate_description::{Declaration, RECORD_ROLE, reconcile};
use quorate_etcd_kv::auth::AuthChange;
use quorate_etcd_proto::authpb::Permission;

use super::*;

fn declared(prod: &Directory) -> Declaration {
    Declaration::parse(&prod.read(DECLARATION)).unwrap()
}

/// A cluster of the host `a` with the record of `declared`, and no users.
fn recording(declared: &Declaration) -> Observation {
    let mut seen = running("a");
    let access = &mut seen.cluster.as_mut().unwrap().access;
    let record = reconcile(declared, access).unwrap().into_iter().find_map(|change| {
        let AuthChange::RoleGrantPermission(it) = change else { return None };
        it.perm
    });
    access.roles.insert(RECORD_ROLE.into(), vec![record.unwrap()]);
    seen
}

/// The warnings of a run that changes no file.
fn warnings(prod: &Directory, act: &Act, seen: &Observation) -> String {
    in_situation(prod, act, seen, |it| steps::script("prod", it, &[]).warnings)
}

pub(super) fn in_situation(
    prod: &Directory,
    act: &Act,
    seen: &Observation,
    lines: impl FnOnce(&Situation<'_>) -> Vec<String>,
) -> String {
    let Opened { before, next, .. } = open(&prod.path, act).unwrap();
    let declared = &Changes::read(&prod.path).unwrap().declare(&prod.path, &next).unwrap();
    let situation = Situation {
        before: &before,
        next: &next,
        act,
        seen,
        declared,
        is_bootstrapped: true,
        is_drill: false,
    };
    lines(&situation).join("\n")
}

#[test]
fn description_is_applied_until_it_is_in_force() {
    let prod = Directory::new("a", Mode::Raft);
    let first = declared(&prod);
    assert_eq!(prod.read("hosts/a/description.yaml"), prod.read(DECLARATION));
    assert!(!prod.script(&Act::Update, recording(&first)).unwrap().contains("quorate ctl"));
    prod.edit(|it| it.backup_to = "/mnt/second".into());
    let steps = prod.script(&Act::Update, recording(&first)).unwrap();
    assert!(steps.find("ctl apply").unwrap() < steps.find("--update").unwrap(), "{steps}");
    assert_eq!(declared(&prod).record.serial, 2);
    assert_has(&prod.run(&restore("", ""), recording(&first)), "may lack the newest");
    fs::remove_file(prod.path.join(BOOTSTRAPPED)).unwrap();
    assert_has(&prod.script(&Act::Update, Observation::default()).unwrap(), "ctl apply");
}

#[test]
fn description_is_applied_after_the_update_while_the_cas_change() {
    let prod = Directory::new("a", Mode::Raft);
    for (authorities, accepts) in [(1..=2, 1), (2..=2, 2)] {
        let seen = with_cas(running("a"), 1, accepts);
        let steps =
            prod.edit(|it| it.authorities = authorities).script(&Act::Update, seen).unwrap();
        assert!(steps.find("ctl apply").unwrap() > steps.find("--update").unwrap(), "{steps}");
    }
    let record = declared(&prod).record;
    assert_eq!(record.authorities.keys().collect::<Vec<_>>(), [&2]);
    assert_eq!(record.retired_authorities.len(), 1);
}

#[test]
fn older_copy_is_refused_until_it_supersedes_the_last_change() {
    let prod = Directory::new("a", Mode::Raft);
    let kept = [WRITTEN, DESCRIPTION, ".changes"].map(|it| (it, prod.read(it)));
    for days in [30, 31] {
        prod.edit(|it| it.days = days).steps("a");
    }
    let lost = declared(&prod);
    for (name, text) in kept {
        fs::write(prod.path.join(name), text).unwrap();
    }
    let change = &lost.record.supersede_id();
    for act in [Act::Update, restore("", ""), restore("/srv/x.db", "")] {
        assert_has(&prod.run(&act, recording(&lost)), &format!("--supersede {change}"));
    }
    update_by(&prod.path, &Act::Update, Some(change), &mut |_, _, _| Ok(recording(&lost))).unwrap();
    assert_eq!(declared(&prod).record.serial, 4);
    prod.script(&Act::Update, recording(&lost)).unwrap();
}

#[test]
fn all_that_the_steps_remove_is_a_warning() {
    let prod = Directory::new("a b c", Mode::Raft);
    let users = ["app=/app/", "guest"].map(|it| User::parse(it).unwrap());
    prod.edit(|it| it.users = users.to_vec()).steps("a b c");
    prod.edit(|it| it.shared_hosts.push("kv.example".into())).steps("a b c");
    prod.edit(|it| {
        it.shared_hosts.clear();
        it.users.pop();
        it.hosts.pop();
        it.authorities = 2..=2;
    });
    let mut seen = running("a b c");
    let access = &mut seen.cluster.as_mut().unwrap().access;
    access.users.extend([("app".into(), vec!["root".into()]), ("guest".into(), Vec::new())]);
    access.roles.insert("app".into(), vec![Permission { key: "k".into(), ..Default::default() }]);
    let said = warnings(&prod, &Act::Update, &seen);
    for words in ["user guest", "host c=", "revoke-role app root", "permission app [k", "CA 1"] {
        assert_has(&said, words);
    }
    assert_has(&said, "shared host kv.example");
    let said = warnings(&prod, &restore("", ""), &seen);
    for words in ["has them: guest", "prefixes: app", "retired host c="] {
        assert_has(&said, words);
    }
}

fn set_users(prod: &Directory, users: &str) {
    prod.edit(|it| it.users = users.split(' ').map(|it| User::parse(it).unwrap()).collect());
}

#[test]
fn only_a_description_that_agrees_supersedes_a_change_and_its_ancestors() {
    let prod = Directory::new("a", Mode::Raft);
    let kept = [WRITTEN, ".changes"].map(|it| (it, prod.read(it)));
    let [earlier, lost] = ["app=/app/ guest", "app=/app/"].map(|users| {
        set_users(&prod, users);
        prod.steps("a");
        declared(&prod)
    });
    for (name, text) in kept {
        fs::write(prod.path.join(name), text).unwrap();
    }
    let id = lost.record.supersede_id();
    let supersede = |id: &str| {
        let unseen = &mut |_: &Path, _: &Written, _: &Written| Ok(Observation::default());
        update_by(&prod.path, &restore("", ""), Some(id), unseen).map_err(|it| format!("{it:?}"))
    };
    for users in ["app=/app/ guest", "app=/", "app"] {
        set_users(&prod, users);
        assert_has(&supersede(&id).unwrap_err(), "does not agree");
    }
    set_users(&prod, "app=/app/");
    for mistyped in [&format!("9{id}"), &lost.record.change] {
        assert_has(&supersede(mistyped).unwrap_err(), "does not agree");
    }
    supersede(&id).unwrap();
    reconcile(&declared(&prod), &recording(&earlier).cluster.unwrap().access).unwrap();
}

#[test]
fn directory_remembers_reused_names_and_last_prefixes() {
    let prod = Directory::new("a", Mode::Raft);
    for users in ["bob ex=/ex/", "ex", "bob ex", "bob ex other"] {
        if users == "bob ex" {
            restore_unseen(prod.edit(|it| it.authorities = 2..=2), None).unwrap();
        }
        let ca = *declared(&prod).record.authorities.keys().next().unwrap();
        let seen = with_cas(recording(&declared(&prod)), ca, ca);
        set_users(&prod, users);
        prod.script(&Act::Update, seen).unwrap();
    }
    assert_has(&warnings(&prod, &restore("", ""), &Observation::default()), "name: bob,ex.");
}

/// Runs `init --restore` while no member answers.
fn restore_unseen(prod: &Directory, superseded: Option<&str>) -> Result<String, String> {
    let unseen = &mut |_: &Path, _: &Written, _: &Written| Ok(Observation::default());
    update_by(&prod.path, &restore("/mnt/b", ""), superseded, unseen)
        .map_err(|it| format!("{it:?}"))
}

type Edit = fn(&mut Description);

/// Makes the edits in a copy of `prod` that is then lost, and returns the copy's last declaration.
fn lose(prod: &Directory, edits: &[Edit]) -> Declaration {
    let home = tempfile::tempdir().unwrap();
    let copy = Directory { path: home.path().join("prod"), _home: home };
    assert!(
        Command::new("cp").arg("-a").args([&prod.path, &copy.path]).status().unwrap().success()
    );
    for edit in edits {
        restore_unseen(copy.edit(edit), None).unwrap();
    }
    declared(&copy)
}

#[test]
fn superseding_copy_undoes_no_key_that_guards_access_or_data() {
    // A new key needs an edit here, and a place in the record unless it is harmless.
    let edits: [(&str, Edit); 11] = [
        ("hosts", |it| it.hosts = hosts("b")),
        ("users", |it| it.users.clear()),
        ("tenants", |it| {
            it.tenants = serde_json::from_str(r#"{"app": {"quota-keys": 1}}"#).unwrap();
        }),
        ("tikv-auth", |it| it.tikv_auth = Some(true)),
        ("backup-to", |it| it.backup_to = "/mnt/second".into()),
        ("mode", |it| it.mode = Mode::Tikv),
        ("shared-hosts", |it| it.shared_hosts = vec!["kv.example".into()]),
        ("certificates", |it| it.certificates = 2),
        ("days", |it| it.days = 30),
        ("backup-key", |it| it.backup_key = 2),
        ("authorities", |it| it.authorities = 2..=2),
    ];
    // It changes no certificate that exists.
    let harmless = ["days"];

    // The fields are walked, because `cluster.yaml` leaves out an optional key.
    let fields = format!("{:#?}", Description::new(Vec::new(), String::new()));
    let fields = fields.lines().filter_map(|it| it.strip_prefix("    ")?.split_once(": "));
    for (field, _) in fields.filter(|it| !it.0.starts_with(' ')) {
        assert!(edits.iter().any(|it| it.0 == field.replace('_', "-")), "classify {field}");
    }
    for (key, edit) in edits {
        let prod = Directory::new("a", Mode::Raft);
        set_users(&prod, "app=/app/");
        if key == "tikv-auth" {
            prod.edit(|it| it.mode = Mode::Tikv);
        }
        prod.steps("a");
        let lost = lose(&prod, &[edit]);
        let id = lost.record.supersede_id();
        let undone = restore_unseen(&prod, Some(&id));
        assert_eq!(undone.is_ok(), harmless.contains(&key), "{key}: {undone:?}");
        if undone.is_err() {
            let refusal = quorate_description::Refusal::Outdated {
                own_serial: 1,
                record: Box::new(lost.record),
            };
            assert_has(&refusal.to_string(), &format!("\n  {key}: "));
            let replaced_key = prod.read("hosts/a/backup.pub");
            restore_unseen(prod.edit(edit), Some(&id)).unwrap();
            assert_eq!(prod.read("hosts/a/backup.pub") != replaced_key, key == "backup-key");
        }
    }
}

#[test]
fn superseding_copy_may_have_turned_tikv_on() {
    let prod = Directory::new("a", Mode::Raft);
    prod.steps("a");
    let lost = lose(&prod, &[|it| it.days = 30]);
    let id = lost.record.supersede_id();
    restore_unseen(prod.edit(|it| it.mode = Mode::Tikv), Some(&id)).unwrap();
}

#[test]
fn superseding_copy_learns_the_retired_users_and_hosts() {
    let prod = Directory::new("a", Mode::Raft);
    let add: Edit = |it| {
        it.users = vec![User::parse("green").unwrap()];
        it.hosts = hosts("a b");
    };
    let retire: Edit = |it| {
        it.users.clear();
        it.hosts = hosts("a");
    };
    let lost = lose(&prod, &[add, retire]);
    assert_has(&prod.run(&Act::Update, recording(&lost)), "retired users: [");
    let steps = restore_unseen(&prod, Some(&lost.record.supersede_id())).unwrap();
    assert_has(&steps, "if the backup has them: green");
    assert_has(&lost.record.supersede_id(), ",host:b=10.0.0.2,user:green");
    set_users(&prod, "b");
    assert_has(&prod.run(&Act::Update, recording(&lost)), "the retired host b could act");
    set_users(&prod, "green");
    assert_has(&prod.run(&Act::Update, recording(&lost)), "green was retired");
}

#[test]
fn retired_name_returns_only_after_its_ca_is_retired() {
    let prod = Directory::new("a", Mode::Raft);
    let apply = |users, shows, accepts| {
        set_users(&prod, users);
        prod.script(&Act::Update, with_cas(running("a"), shows, accepts))
    };
    let rotate = |authorities, shows, accepts| {
        prod.edit(|it| it.authorities = authorities);
        prod.script(&Act::Update, with_cas(running("a"), shows, accepts)).unwrap();
    };
    apply("bob", 1, 1).unwrap();
    apply("ann", 1, 1).unwrap();
    for users in ["bob", "bob=/other/"] {
        assert_has(&apply(users, 1, 1).unwrap_err(), "authorities no longer has 1");
    }
    assert_has(&restore_unseen(&prod, None).unwrap_err(), "bob was retired");
    rotate(1..=2, 1, 1);
    assert_has(&apply("ann bob", 1, 2).unwrap_err(), "bob was retired");
    apply("other", 1, 2).unwrap();
    rotate(2..=2, 1, 2);
    apply("bob", 2, 2).unwrap();
    assert_has(&apply("ann", 2, 2).unwrap_err(), "authorities no longer has 2");
}

#[test]
fn retirement_whose_steps_never_ran_can_be_taken_back() {
    let prod = Directory::new("a", Mode::Raft);
    for users in ["bob", "ann", "bob"] {
        let mut seen = running("a");
        let access = &mut seen.cluster.as_mut().unwrap().access;
        access.users.entry("bob".to_owned()).or_default();
        set_users(&prod, users);
        prod.script(&Act::Update, seen).unwrap();
    }
}

#[test]
fn restart_of_members_in_place_is_a_warning() {
    let wanted = Description::new(hosts("a"), "/mnt/b".into());
    let written = &Written::new(wanted, "T".into(), true);
    let situation = Situation {
        before: written,
        next: written,
        act: &Act::Update,
        seen: &running("a"),
        declared: &Changes::default().declare(Path::new("absent"), written).unwrap(),
        is_bootstrapped: true,
        is_drill: false,
    };
    for (file, restarts) in [("quorate.yaml", true), ("backup.pub", true), ("tls.crt", false)] {
        let said = steps::script("prod", &situation, &[format!("hosts/a/{file}")]).warnings;
        assert_eq!(said.iter().any(|it| it.starts_with("Restart the members")), restarts);
    }
}
