//! The Helm chart's upgrade hook and start script, with shell functions in place of a cluster.

use std::{fs, os::unix::fs::symlink, process::Command};

/// `quorate` serves the members in `$ALL`, except at the pod `$DOWN`, and lists the stores in
/// `$LISTED`. It refuses to drain the store `$NEEDED`. The names in `$PODS` resolve. A wait ends the script.
const CLUSTER: &str = r#"
sleep() { echo waits; exit 0; }
getent() { case " ${PODS:-} " in *" $2 "*) ;; *) return 2 ;; esac; }
quorate() {
    case $ETCDCTL_ENDPOINTS in *//db-$DOWN.*) return 1 ;; esac
    case "$2 $3 ${4:-}" in
        "store list "*) echo "$LISTED"; case $LISTED in Error*) return 1 ;; esac; return 0 ;;
        "store drain --no-wait") [ "$5" != "$NEEDED" ] && echo "begins $5"; return ;;
        "store drain "*) echo "drains $4"; LISTED=$(echo "$LISTED" | sed "/^$4,/d"); return 0 ;;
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

const NOT_SERVED: &str = "Error: this member does not serve TiKV's API: start it with --tikv";

/// A refusal of the upgrade is the last line.
fn hook_with(replicas: u8, variables: &[(&str, &str)]) -> String {
    let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/helm/quorate/scripts");
    let script = format!("{CLUSTER}\n. \"$0/members.sh\"\n. \"$0/drain.sh\"\n. \"$0/shrink.sh\"");
    let output = Command::new("sh")
        .args(["-c", &script, scripts])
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

    let listed = (
        "LISTED",
        "5, address db-4.svc:2379, state Down\n6, address db-store-0.stores:2379, state Down",
    );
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
    let listed = "1, address db-0.svc:2379, state Up, regions 7
5, address db-4.svc:2379, state Up, regions 7
6, address db-store-0.stores:2379, state Up, regions 7
7, address db-store-1.stores:2379, state Tombstone, regions 0
8, address db-store-10.stores:2379, state Down, regions 7
9, address db-store-2.elsewhere:2379, state Down, regions 7";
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
    assert_eq!(hook("Error: authentication is on, and TiKV's API has no users"), "refuses\n");
    assert_eq!(hook("Error: unrecognized subcommand 'store'"), "");
    assert_eq!(hook("Error: not served yet: the cluster is at feature level 3"), "");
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
    let start = include_str!("../../../../packaging/helm/quorate/scripts/start.sh");
    let (functions, _) = start.split_once("\nrestarts ||").unwrap();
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
