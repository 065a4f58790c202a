//! The files and the steps of `init --restore --drill`.

use super::*;

fn run_drill(prod: &Directory, names: &str) -> Result<String, String> {
    drill(&prod.path, &hosts(names), &restore("", "")).map_err(|error| format!("{error:?}"))
}

/// All files but the drill's, with their contents.
fn files_of_production(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()) {
        if !path.is_dir() {
            found.push((path.clone(), fs::read(path).unwrap()));
        } else if !path.ends_with("drill") {
            found.extend(files_of_production(&path));
        }
    }
    found.sort();
    found
}

#[test]
fn drill_shares_no_host_key_or_repository_with_production() {
    for mode in [Mode::Raft, Mode::Accountable] {
        let prod = Directory::new("a b c", mode);
        prod.replace("hosts/a/quorate.yaml", "8GiB", "9GiB\nsite-parent: https://parent");
        prod.script(&restore("", ""), running("a b c")).unwrap();
        let before = files_of_production(&prod.path);
        run_drill(&prod, "x").unwrap();
        let steps = run_drill(&prod, "t u").unwrap();
        assert_eq!(files_of_production(&prod.path), before);
        let mut calls = steps.lines().filter(|it| it.contains("/on "));
        assert!(
            calls.all(|it| it.contains("/drill/on t ") || it.contains("/drill/on u ")),
            "{steps}"
        );
        assert_has(&steps, "on t --stage M /mnt/b --to-latest --check-repository --drill");
        let own = prod.read("drill/hosts/t/quorate.yaml");
        assert!(own.contains("9GiB") && own.contains("-drill\n"), "{own}");
        assert!(["/mnt/b", "site-parent", "10.0.0.1:"].iter().all(|it| !own.contains(it)), "{own}");
        assert!(!prod.read("drill/hosts/t/backups.conf").contains("[Service]"));
        assert_ne!(prod.read("drill/hosts/t/ca.crt"), prod.read("hosts/a/ca.crt"));
        assert_eq!(prod.read("drill/hosts/t/description.yaml"), prod.read(DECLARATION));
        assert_eq!(prod.read("drill/backup.key"), prod.read("backup.key"));
        let refusal = update(&prod.path.join("drill"), &Act::Update, None).unwrap_err();
        assert_has(&format!("{refusal:?}"), "folder of a drill");
    }
}

#[test]
fn drill_refuses_present_retired_planned_and_shared_hosts() {
    let prod = Directory::new("a b c", Mode::Raft);
    prod.edit(|it| (it.hosts, it.shared_hosts) = (hosts("a b"), vec!["10.0.1.1".into()]))
        .steps("a b c");
    prod.with_hosts("a b d");
    for names in
        ["t a=10.0.2.1", "t=10.0.0.1:3000", "t=::ffff:10.0.0.2", "t=10.0.0.3", "t=10.0.0.4"]
    {
        assert_has(&run_drill(&prod, names).unwrap_err(), "a host of production");
    }
    assert_has(&run_drill(&prod, "t=10.0.1.1").unwrap_err(), "shared-hosts");
    prod.replace("hosts/a/quorate.yaml", "/mnt/b", "/mnt/second");
    assert_has(&run_drill(&prod, "t").unwrap_err(), "stale data");
    assert!(!prod.path.join("drill").exists());
}

#[test]
fn drill_replaces_only_a_drill_without_data() {
    let prod = Directory::new("a", Mode::Raft);
    run_drill(&prod, "t").unwrap();
    fs::create_dir(prod.path.join("drill/hosts/t/data")).unwrap();
    assert_has(&run_drill(&prod, "t").unwrap_err(), "earlier drill");
    fs::remove_file(prod.path.join("drill/.drill")).unwrap();
    assert_has(&run_drill(&prod, "t").unwrap_err(), "move it away");
}

#[test]
fn flags_that_restore_no_production_cannot_follow_the_dashes() {
    for flag in ["--drill", "--dry-run"] {
        let words = ["prod", "--restore", "--", flag].map(Into::into);
        assert_has(&format!("{:?}", crate::init::run(words.into()).unwrap_err()), "cannot follow");
    }
}
