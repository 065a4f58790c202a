//! The options that restore a host, or set its data aside.

use super::*;

#[test]
fn restore_needs_a_stopped_member_and_a_rehearsal_does_not() {
    for state in [Some("active"), Some("activating"), Some("deactivating"), None] {
        let seen = Observation { unit: unit_state(state, true), ..serving_host() };
        assert_refused(&["--restore /b", "--swap M", "--vacate"], &seen, "the member runs");
        assert!(matches!(*actions("--stage M /b", &seen), [Action::Stage { .. }]));
        assert_eq!(actions("--vacate --check", &seen), []);
        assert!(matches!(*actions("--check /b", &seen), [Action::Rehearse { .. }]));
    }
    let stopped = Observation { unit: unit_state(Some("failed"), true), ..serving_host() };
    assert!(matches!(actions("--restore /b", &stopped).last(), Some(Action::Restore { .. })));
}

#[test]
fn new_host_rehearses_and_resolves_without_becoming_a_member() {
    let seen = Observation { program: Program::Missing, has_newer_package: true, ..new_host() };
    assert_eq!(actions("--check", &seen), []);
    assert!(matches!(*actions("--resolve /b", &seen), [Action::Resolve(_)]));
    assert!(matches!(
        *actions("--check /b", &seen),
        [
            Action::InstallPackage,
            Action::CreateUser,
            Action::AdoptShareOwner(_),
            Action::Rehearse { .. }
        ]
    ));
}

#[test]
fn restore_needs_the_key_and_a_plain_data_directory() {
    let mut seen = new_host();
    let unfit =
        ["data-dir: /", "data-dir: data", "data-dir: /a/..", "", "data-dir:\n  /d", "Data-Dir: /d"];
    for line in unfit {
        deliver(&mut seen, "quorate.yaml", &format!("name: a\n{line}\n"));
        assert_refused(&RESTORES, &seen, "plain absolute path");
    }
    seen.delivered.remove("backup.key");
    assert_refused(&RESTORES, &seen, "needs init's backup.key");
}

#[test]
fn older_program_restores_no_described_cluster() {
    let mut seen = Observation { program: Program::Older, ..installed_host() };
    actions("--restore /b", &seen);
    deliver(&mut seen, "description.yaml", "serial: 1\n");
    assert_refused(&RESTORES, &seen, "too old");
    actions("--update --no-restart", &seen);
    seen.has_newer_package = true;
    assert!(put(&actions("--restore /b", &seen), "description.yaml").is_some());
}

#[test]
fn program_of_the_first_interface_restores_only_each_host() {
    let mut seen = Observation { program: Program::FirstInterface, ..installed_host() };
    deliver(&mut seen, "description.yaml", "serial: 1\n");
    actions("--restore /b", &seen);
    assert!(matches!(
        *actions("--check /b", &seen),
        [
            Action::Rehearse { uses_installed: false, .. },
            Action::Rehearse { uses_installed: true, .. }
        ]
    ));
    assert_refused(&["--stage M /b", "--vacate --check", "--vacate"], &seen, "--feature-level 7");
    seen.has_newer_package = true;
    assert_eq!(actions("--stage M /b", &seen)[0], Action::InstallPackage);
    assert!(actions("--vacate", &seen).contains(&Action::InstallPackage));
}

#[test]
fn host_stays_at_the_old_release_unless_its_program_or_the_package_is_newer() {
    // Functions stand for the installed program and for dpkg. A program is its highest interface.
    let stubs = r#"installed() { [ "$2" -le "$INSTALLED" ] && echo usable; }
        extract() {
            mkdir -p "$3/usr/bin"
            printf '#!/bin/sh\n[ $2 -le %s ] && echo usable\n' "$(cat "$2")" >"$3/usr/bin/quorate"
            chmod 755 "$3/usr/bin/quorate"
        }
    "#;
    let script = crate::init::texts::INSTALL
        .replace(" /usr/bin/quorate", " installed")
        .replace("dpkg-deb", "extract")
        .replace("/var/lib/", "./");
    for (installed, package, printed) in [
        ("1", None, "0.5.0\n"),
        ("1", Some("1"), "0.5.0\n"),
        ("0", Some("1"), "0.5.0\n"),
        ("1", Some("2"), ""),
        ("2", Some("1"), ""),
        ("0", None, ""),
    ] {
        let home = tempfile::tempdir().unwrap();
        if let Some(package) = package {
            fs::write(home.path().join("quorate.deb"), package).unwrap();
        }
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("{stubs}{script}")).args(["./install.sh", "--old-release"]);
        let output = shell.env("INSTALLED", installed).current_dir(&home).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8(output.stdout).unwrap(), printed, "{installed} {package:?}");
        assert_eq!(fs::read_dir(&home).unwrap().count(), usize::from(package.is_some()));
    }
}

#[test]
fn server_without_a_token_is_neither_stopped_nor_replaced() {
    let mut seen = Observation { unit: UnitState::Serving, has_unit: true, ..new_host() };
    assert!(matches!(*actions("--stop", &seen), [Action::Note(_)]));
    assert_refused(&[&RESTORES[..], &REPLACEMENTS].concat(), &seen, "not of this cluster");
    // Its unit may still be enabled.
    seen.unit = UnitState::Stopped;
    for line in ["--restore /b", "--swap M", "--vacate"] {
        assert_eq!(actions(line, &seen)[0], Action::Disable, "{line}");
    }
}

#[test]
fn vacated_host_joins_even_after_an_update() {
    let planned = actions("--vacate", &Observation { has_served: true, ..installed_host() });
    assert!(put(&planned, "quorate.yaml").unwrap().0.contains("existing"));
    assert!(matches!(*planned, [.., Action::SetHasServed(false), Action::SetAside(_)]));
}

#[test]
fn swap_takes_only_the_data_of_its_own_steps() {
    assert_refused(&["--swap other"], &installed_host(), "no restored data");
    let seen = Observation { staged_mark: None, ..installed_host() };
    assert_refused(&["--swap M"], &seen, "no restored data");
}

#[test]
fn staged_data_is_kept_until_the_source_changes_and_then_swapped_in() {
    let disk = tempfile::tempdir().unwrap();
    let data = disk.path();
    fs::write(data.join("member"), "old").unwrap();
    let restores = Cell::new(0);
    // The restore writes its own number, and then runs `end`.
    let stage = |line: &str, listing: &str, end: &str| {
        let Some(Request::Stage(request)) = parse(line) else { unreachable!() };
        let shell = |script: String| {
            let mut command = Command::new("sh");
            command.arg("-c").arg(script);
            command
        };
        staging::stage(&request, data, &|| Ok(shell(listing.to_owned())), &|staged| {
            restores.set(restores.get() + 1);
            let mut command = shell(format!("printf {} >member; {end}", restores.get()));
            command.current_dir(staged);
            Ok(command)
        })
    };
    for (line, listing, count) in [
        ("--stage M /b", "echo 1", 1),
        ("--restage M /b", "echo 1", 1),
        ("--restage M /b", "echo 2", 2),
        ("--restage N /b", "echo 2", 3),
        ("--stage N /b", "echo 2", 4),
    ] {
        stage(line, listing, "true").unwrap();
        assert_eq!(restores.get(), count, "{line}");
    }
    stage("--stage O /b", "echo 2; false", "true").unwrap_err();
    assert_eq!(staging::staged_mark(data).unwrap().unwrap(), "N");
    stage("--restage N /b", "echo 3", "false").unwrap_err();
    assert_eq!(tree(data), ["member=old"]);
    stage("--stage M /b", "echo 3", "true").unwrap();
    staging::set_aside(data).unwrap();
    staging::set_aside(data).unwrap();
    staging::move_in(data).unwrap();
    assert_eq!(tree(data), ["aside*/member=old", "member=6"]);
    assert_eq!(fs::read_dir(data).unwrap().count(), 2);
}

#[test]
fn only_a_history_with_regions_changes_by_time_alone() {
    let changes = |has_regions: bool, last_change: u8, time: u8| {
        let history = serde_json::json!({"hasRegions": has_regions, "lastChange": last_change,
            "moments": time, "keys": time, "lineage": time});
        let listing = serde_json::json!({"histories": [history]}).to_string();
        staging::changes_of(listing.as_bytes()).unwrap()
    };
    assert_eq!(changes(false, 1, 1), changes(false, 1, 2));
    assert_ne!(changes(false, 1, 1), changes(false, 2, 1));
    assert_ne!(changes(true, 1, 1), changes(true, 1, 2));
}

/// The files below a directory, with `*` for the time and the random part of a name.
fn tree(directory: &Path) -> Vec<String> {
    let mut files = std::collections::BTreeSet::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let name = if name.starts_with(".before-restore-2") { "aside*" } else { &name };
        match fs::read_to_string(entry.path()) {
            Ok(text) => files.extend([format!("{name}={text}")]),
            Err(_) => files.extend(tree(&entry.path()).iter().map(|it| format!("{name}/{it}"))),
        }
    }
    files.into_iter().collect()
}

#[test]
fn former_data_is_set_aside_and_returns_after_a_failed_restore() {
    let disk = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        fs::create_dir_all(disk.path().join(name)).unwrap();
        fs::write(disk.path().join(name).join("f"), text).unwrap();
    };
    for name in ["member", "lost+found", ".before-restore-1"] {
        write(name, "old");
    }
    let before = tree(disk.path());
    let failure = replace_data(disk.path(), || {
        write("member", "torn");
        write("regions", "torn");
        bail!("no space")
    });
    assert!(failure.unwrap_err().to_string().contains("this host has its former data"));
    assert_eq!(tree(disk.path()), before);

    let fill = || {
        write("member", "new");
        Ok(())
    };
    replace_data(disk.path(), fill).unwrap();
    let after =
        [".before-restore-1/f=old", "aside*/member/f=old", "lost+found/f=old", "member/f=new"];
    assert_eq!(tree(disk.path()), after);
}

#[test]
fn restore_takes_over_a_host_of_its_own_drill_once_that_has_stopped() {
    let mut seen = serving_host();
    let drill = YAML.replace("token: one", "token: one-drill");
    seen.present.insert("quorate.yaml", drill.clone());
    seen.installed.insert("quorate.yaml", drill.clone());
    let lines = [&RESTORES[..], &["--stop"]].concat();
    assert_refused(&lines, &seen, "this cluster's drill");
    seen.unit = UnitState::Stopped;
    for line in &lines {
        actions(line, &seen);
    }
    assert_refused(&["--join", "--start", "--update"], &seen, "this cluster's drill");

    let mut production = installed_host();
    deliver(&mut production, "quorate.yaml", &drill);
    assert_refused(&lines, &production, "another initial-cluster-token");
}
