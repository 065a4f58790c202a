//! The Helm chart's upgrade hook and start script, with shell functions in place of a cluster.

use std::process::Command;

/// `quorate` serves the members in `$ALL`, except at the pod `$DOWN`. A wait ends the script.
const CLUSTER: &str = r#"
sleep() { echo waits; exit 0; }
quorate() {
    case $ETCDCTL_ENDPOINTS in *//db-$DOWN.*) return 1 ;; esac
    if [ "$3" = remove ]; then echo "removes $4"; ALL=${ALL% *}; return 0; fi
    for one in $ALL; do
        echo "$one, started, db-$one, http://db-$one.svc:2380, http://db-$one.svc:2379, false"
    done
}
"#;

/// What the hook does about five members, one of which may be down, for so many replicas.
fn hook(replicas: u8, down: &str) -> String {
    let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/helm/quorate/scripts");
    let script = format!("{CLUSTER}\n. \"$0/members.sh\"\n. \"$0/shrink.sh\"");
    let output = Command::new("sh")
        .args(["-c", &script, scripts])
        .envs([("SET_NAME", "db"), ("MEMBERS_DOMAIN", "svc"), ("ALL", "0 1 2 3 4"), ("DOWN", down)])
        .env("ETCDCTL_ENDPOINTS", "http://db:2379")
        .env("REPLICAS", replicas.to_string())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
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
fn pod_with_its_data_restarts_in_either_layout() {
    // The script's last lines would become the server.
    let script = format!(
        "{CLUSTER}\ntouch() {{ echo \"$state $cluster\"; exit 0; }}\n. \"$0/members.sh\"\n. \"$0/start.sh\""
    );
    let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/helm/quorate/scripts");
    for place in ["", "member/quorate"] {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(data.path().join(place)).unwrap();
        std::fs::write(data.path().join(place).join("identity"), "").unwrap();
        let output = Command::new("sh")
            .args(["-c", &script, scripts])
            .envs([("SET_NAME", "db"), ("MEMBERS_DOMAIN", "svc"), ("ALL", "0 1 2"), ("DOWN", "-")])
            .envs([("ETCDCTL_ENDPOINTS", "http://db:2379"), ("PEER_SCHEME", "http")])
            .env("ETCD_NAME", "db-1")
            .env("ETCD_DATA_DIR", data.path())
            .output()
            .unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        assert_eq!(said, "existing db-1=http://db-1.svc:2380\n", "{place:?}");
    }
}
