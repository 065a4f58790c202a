//! The Helm chart's upgrade hook and start script, with shell functions in place of a cluster.

use std::{fs, os::unix::fs::symlink, process::Command};

use quorate_test_support::wait_for;

use crate::{
    process::{Program, free_ports, lines_until},
    server::{lone_member, start_with},
};

/// `quorate` serves the members in `$ALL`, except at the pod `$DOWN`, and lists the stores in
/// `$LISTED`, which has lines of "id address state", or else a refusal. It refuses to drain the
/// store `$NEEDED`. The names in `$PODS` resolve. A wait ends the script.
const CLUSTER: &str = r#"
sleep() { echo waits; exit 0; }
getent() { case " ${PODS:-} " in *" $2 "*) ;; *) return 2 ;; esac; }
quorate() {
    case $ETCDCTL_ENDPOINTS in *//db-$DOWN.*) return 1 ;; esac
    case "$2 $3 ${4:-}" in
        "store list -w")
            case $LISTED in Error*) echo "$LISTED"; return 1 ;; esac
            printf '"ID" : "%s"\n"ADDRESS" : "%s"\n"STATE" : "%s"\n"REGIONS" : "7"\n\n' $LISTED
            return 0 ;;
        "store --help "*) return "${HELP_STATUS:-0}" ;;
        "upgrade status -w") [ -n "${LEVEL:-}" ] && echo "\"FeatureLevel\" : $LEVEL"; return ;;
        "store drain --no-wait") [ "$5" != "$NEEDED" ] && echo "begins $5"; return ;;
        "store drain "*) echo "drains $4"; LISTED=$(echo "$LISTED" | sed "/^$4 /d"); return 0 ;;
        "store undrain "*) echo "undrains $4"; return 0 ;;
    esac
    if [ "$3" = remove ]; then echo "removes $4"; ALL=${ALL% *}; return 0; fi
    for one in $ALL; do
        echo "$one, started, db-$one, http://db-$one.svc:2380, http://db-$one.svc:2379, false"
    done
}
"#;

/// Runs the hook for a cluster of five members, one of which may be down, scaled to `replicas`.
fn hook(replicas: u8, down: &str) -> String {
    hook_with(replicas, &[("DOWN", down), ("TIKV", "false"), ("LISTED", NOT_SERVED)])
}

const NOT_SERVED: &str = "Error: reworded\n\"Cause\" : \"no-store\"";
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/helm/quorate/scripts");

/// A refusal of the upgrade is the last line.
fn hook_with(replicas: u8, variables: &[(&str, &str)]) -> String {
    let script = format!("{CLUSTER}\n. \"$0/members.sh\"\n. \"$0/drain.sh\"\n. \"$0/shrink.sh\"");
    let output = Command::new("sh")
        .args(["-c", &script, SCRIPTS])
        .envs([
            ("SET_NAME", "db"),
            ("MEMBERS_DOMAIN", "svc"),
            ("ALL", "0 1 2 3 4"),
            ("DOWN", "none"),
        ])
        .envs([("TIKV", "true"), ("STORES", "1"), ("STORES_DOMAIN", "stores"), ("NEEDED", "none")])
        .env("REGION_REPLICAS", "2")
        .env("ETCDCTL_ENDPOINTS", "http://db:2379")
        .envs(variables.iter().copied())
        .env("REPLICAS", replicas.to_string())
        .output()
        .unwrap();
    let ending = match output.status.code() {
        Some(0) => "",
        Some(1) => "refuses\n",
        _ => panic!("{}", String::from_utf8_lossy(&output.stderr)),
    };
    String::from_utf8(output.stdout).unwrap() + ending
}

#[test]
fn upgrade_waits_until_every_remaining_voter_is_healthy() {
    assert_eq!(hook(5, "none"), "");
    assert_eq!(hook(7, "none"), "");
    assert_eq!(hook(5, "4"), "waits\n");
    assert_eq!(hook(3, "0"), "waits\n");
    assert_eq!(hook(3, "4"), "removes 4\nremoves 3\n");
}

#[test]
fn rollback_does_not_wait_for_the_pods_that_it_replaces_first() {
    let hook = |replicas, more: &[_]| {
        let rollback = [("IS_ROLLBACK", "true"), ("FOUNDERS", "0"), ("LISTED", NOT_SERVED)];
        hook_with(replicas, &[&rollback, more].concat())
    };
    assert_eq!(hook(5, &[("DOWN", "4")]), "");
    assert_eq!(hook(5, &[("DOWN", "3")]), "waits\n");
    assert_eq!(hook(4, &[("DOWN", "3")]), "waits\n");

    let listed = ("LISTED", "5 db-4.svc:2379 Down\n6 db-store-0.stores:2379 Down");
    assert_eq!(hook(5, &[listed]), "");
    assert_eq!(hook(5, &[listed, ("STORES", "2")]), "waits\n");

    let no_majority = ("ETCDCTL_ENDPOINTS", "http://db-none.svc:2379");
    assert_eq!(hook(1, &[no_majority, ("PODS", "db-0.svc")]), "");
    for (replicas, pods) in
        [(1, "db-0.svc db-1.svc"), (1, "db-0.svc db-store-1.stores"), (1, ""), (3, "db-0.svc")]
    {
        assert_eq!(hook(replicas, &[no_majority, ("PODS", pods)]), "waits\n", "{pods}");
    }
}

#[test]
fn hook_passes_without_a_majority_only_before_the_first_install() {
    let unreachable = ("ETCDCTL_ENDPOINTS", "http://db-none.svc:2379");
    assert_eq!(hook_with(3, &[unreachable]), "");
    assert_eq!(hook_with(3, &[unreachable, ("FOUNDERS", "3")]), "waits\n");
}

#[test]
fn upgrade_drains_the_stores_that_go_and_no_others() {
    let listed = "1 db-0.svc:2379 Up
5 db-4.svc:2379 Up
6 db-store-0.stores:2379 Up
7 db-store-1.stores:2379 Tombstone
8 db-store-10.stores:2379 Down
9 db-store-2.elsewhere:2379 Down";
    let hook = |replicas, name, value| hook_with(replicas, &[("LISTED", listed), (name, value)]);
    assert_eq!(hook(5, "STORES", "1"), "begins 8\ndrains 8\n");
    assert_eq!(hook(4, "STORES", "1"), "begins 5\nbegins 8\ndrains 5\ndrains 8\nremoves 4\n");
    assert_eq!(hook(4, "NEEDED", "8"), "begins 5\nundrains 5\nrefuses\n");
    assert_eq!(hook(4, "REGION_REPLICAS", "3"), "refuses\n");
    assert_eq!(hook(5, "STORES", "11"), "waits\n");
    assert_eq!(hook(5, "TIKV", "false"), "refuses\n");
    assert_eq!(hook(4, "LISTED", "Error: no answer"), "waits\n");
    assert_eq!(hook(5, "LISTED", NOT_SERVED), "");
    let draining = listed.replacen("Up", "Offline", 1);
    assert_eq!(hook(4, "LISTED", &draining), "refuses\n");
}

#[test]
fn upgrade_without_tikv_goes_on_only_if_there_are_surely_no_stores() {
    let hook = |answer| hook_with(5, &[("TIKV", "false"), ("LISTED", answer)]);
    assert_eq!(hook("Error: connection refused"), "waits\n");
    assert_eq!(hook("Error: reworded\n\"Cause\" : \"store-denies-client\""), "refuses\n");
    assert_eq!(hook("Error: reworded\n\"Cause\" : \"host-not-listed\""), "");
    assert_eq!(hook("Error: does not serve TiKV's API\n\"Cause\" : \"another\""), "waits\n");

    let unanswered = |fact| hook_with(5, &[("TIKV", "false"), ("LISTED", "Error: no"), fact]);
    assert_eq!(unanswered(("HELP_STATUS", "2")), "");
    assert_eq!(unanswered(("HELP_STATUS", "137")), "waits\n");
    assert_eq!(unanswered(("LEVEL", "3")), "");
    assert_eq!(unanswered(("LEVEL", "4")), "waits\n");
    assert_eq!(unanswered(("LEVEL", "10")), "waits\n");
}

#[test]
fn hook_knows_the_refusals_of_an_earlier_image() {
    let hook = |answer| hook_with(5, &[("TIKV", "false"), ("LISTED", answer)]);
    assert_eq!(hook("Error: this member does not serve TiKV's API: start it with --tikv"), "");
    assert_eq!(hook("Error: authentication is on, and TiKV's API has no users"), "refuses\n");
    assert_eq!(hook("Error: refused (HTTP status 421)"), "");
}

/// The functions of the start script.
fn start_functions() -> &'static str {
    let start = include_str!("../../../../packaging/helm/quorate/scripts/start.sh");
    start.split_once("\nrestarts ||").unwrap().0
}

/// Runs `script` after `members.sh` and the shell function `quorate`, as pod 1 of two founders.
fn in_pod(quorate: &str, script: &str) -> String {
    let script = format!("quorate() {{ {quorate}; }}\n. \"$0/members.sh\"\n{script}");
    let output = Command::new("sh")
        .args(["-c", &script, SCRIPTS])
        .envs([("SET_NAME", "db"), ("MEMBERS_DOMAIN", "svc"), ("ETCD_NAME", "db-1")])
        .envs([("FOUNDERS", "2"), ("ETCDCTL_ENDPOINTS", "http://db:2379")])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn empty_pod_founds_only_the_cluster_that_pod_0_expects() {
    let script = format!("{}\nif is_expected; then echo expected; fi", start_functions());
    let is_expected = |quorate: &str| in_pod(quorate, &script) == "expected\n";
    let after = |refusal| is_expected(&format!("echo '{refusal}'; false"));
    assert!(after(r#""Cause" : "founding-2""#) && !after(r#""Cause" : "founding-3""#));
    assert!(after("it is founding a cluster of 2 members"));
    assert!(!after("it is founding a cluster of 3 members") && !after("it knows no leader"));

    let listing = |client_url| {
        is_expected(&format!(
            "echo '1, started, db-0, http://db-0.svc:2380, http://db-0.svc:2379, false'
             echo '2, started, db-1, http://db-1.svc:2380, {client_url}, false'"
        ))
    };
    assert!(listing("") && !listing("http://db-1.svc:2379"));
}

#[test]
fn scripts_read_the_fields_that_the_program_prints() {
    let home = tempfile::tempdir().unwrap();
    let ask = |port: u16, script| {
        let program = env!("CARGO_BIN_EXE_quorate");
        let flags = "--dial-timeout=1m --command-timeout=1m --keepalive-timeout=1m";
        let quorate =
            format!("shift; ETCDCTL_ENDPOINTS=127.0.0.1:{port} '{program}' ctl {flags} \"$@\"");
        in_pod(&quorate, script)
    };

    let port = free_ports();
    let line = lone_member(&home.path().join("founder"), port);
    let line = format!("{line},other=http://127.0.0.1:1 --wait-cluster-ready-timeout=1s");
    let mut founder = Program::start_line(&line);
    lines_until(&mut founder.stderr, "serving client traffic");
    wait_for(|| match ask(port, "ask member list --consistency=s || field Cause") {
        cause if cause == "founding-2\n" => Ok(()),
        cause => Err(cause),
    });
    assert_eq!(ask(port, "list_stores || field Cause"), "no-store\n");

    let port = free_ports();
    let _store = start_with(&home.path().join("store"), port, &["--tikv"]);
    wait_for(|| match ask(port, "! list_stores || echo \"$listed\"") {
        listed if listed == format!("1 Up 127.0.0.1:{port}\n") => Ok(()),
        listed => Err(listed),
    });
    let level = ask(port, "ask upgrade status; field FeatureLevel");
    assert!(level.trim().parse::<u8>().unwrap() >= 4);
}

/// Whether the start script treats a volume with these files, and the links of a start, as a
/// member's.
fn is_restart(files: &[&str], has_links: bool) -> bool {
    let volume = tempfile::tempdir().unwrap();
    for file in files.iter().map(|file| volume.path().join(file)) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "").unwrap();
    }
    for name in ["identity", "flight"].into_iter().filter(|it| has_links && !files.contains(it)) {
        symlink(format!("member/quorate/{name}"), volume.path().join(name)).unwrap();
    }
    let functions = start_functions();
    let script = format!("read_members() {{ false; }}\npeer_url() {{ :; }}\n{functions}\nrestarts");
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).env("ETCD_NAME", "db-0").env("ETCD_DATA_DIR", volume.path());
    shell.status().unwrap().success()
}

#[test]
fn pod_restarts_only_on_a_volume_whose_member_the_server_keeps() {
    let whole = ["member/quorate/identity", "member/snap", "member/wal"];
    assert!(is_restart(&whole, true) && is_restart(&whole, false));
    assert!(is_restart(&["identity"], false) && is_restart(&["member/snap/db"], true));
    for wiped in [&[][..], &whole[..1], &["identity"]] {
        assert!(!is_restart(wiped, true), "{wiped:?}");
    }
}
