use std::{collections::BTreeMap, fs, process::Command};

use super::*;

/// Debian's unit, as `systemctl cat` prints it with a drop-in.
pub(super) const DEBIAN: &str = "# /lib/systemd/system/etcd.service
[Unit]
Description=etcd

[Service]
Environment=DAEMON_ARGS=
Environment=ETCD_NAME=%H
Environment=ETCD_DATA_DIR=/var/lib/etcd/default
EnvironmentFile=-/etc/default/%p
#ExecStart=/bin/sh -c \"GOMAXPROCS=$(nproc) /usr/bin/etcd $DAEMON_ARGS\"
ExecStart=/usr/bin/etcd $DAEMON_ARGS

# /etc/systemd/system/etcd.service.d/limits.conf
[Service]
Environment=\"ETCD_MAX_TXN_OPS=0x100\" ETCD_QUOTA_BACKEND_BYTES=1
";

/// With the leftovers that kubespray's file has.
pub(super) const VARIABLES: &str = "# etcd's settings
ETCD_LISTEN_CLIENT_URLS=\"https://10.0.0.1:2379,https://127.0.0.1:2379\"
ETCD_ADVERTISE_CLIENT_URLS=https://10.0.0.1:2379
ETCD_LISTEN_PEER_URLS=https://10.0.0.1:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://10.0.0.1:2380
ETCD_INITIAL_CLUSTER=db1=https://10.0.0.1:2380
ETCD_PROXY=off
ETCD_ENABLE_V2=False
ETCD_QUOTA_BACKEND_BYTES=8000000000
ETCD_CLIENT_CERT_AUTH=True
ETCD_CERT_FILE=/pki/server.crt
ETCD_KEY_FILE=/pki/server.key
ETCD_TRUSTED_CA_FILE=/pki/ca.crt
ETCD_PEER_CERT_FILE=/pki/peer.crt
ETCD_PEER_KEY_FILE=/pki/peer.key
ETCD_PEER_TRUSTED_CA_FILE=/pki/ca.crt
ETCDCTL_CERT=/pki/admin.crt
DAEMON_ARGS=\"--listen-metrics-urls http://127.0.0.1:2381 --auto-compaction-retention=8\"
";

const POD: &str = "apiVersion: v1
kind: Pod
metadata: {name: etcd, namespace: kube-system}
spec:
  hostNetwork: true
  containers:
  - name: etcd
    command:
    - etcd
    - --name=db1
    - --listen-client-urls=https://[fd00::1]:2379
    - --advertise-client-urls=https://[fd00::1]:2379
    - --listen-peer-urls=https://[fd00::1]:2380
    - --initial-advertise-peer-urls=https://[fd00::1]:2380
    - --cert-file=/pki/server.crt
    - --key-file=/pki/server.key
    - --trusted-ca-file=/pki/ca.crt
    - --peer-cert-file=/pki/peer.crt
    - --peer-key-file=/pki/peer.key
    - --peer-trusted-ca-file=/pki/ca.crt
    - --experimental-watch-progress-notify-interval=5s
    volumeMounts: [{name: certs, mountPath: /pki}]
  volumes: [{name: certs, hostPath: {path: /etc/kubernetes/pki/etcd}}]
";

/// The first host's files and the hook, for `files`, of which the first is given to the command.
pub(super) fn plan(
    files: &[(&str, &str)],
    image: Option<&str>,
) -> Result<BTreeMap<&'static str, String>, String> {
    let home = tempfile::tempdir().unwrap();
    for (name, text) in files {
        fs::create_dir_all(home.path().join(name).parent().unwrap()).unwrap();
        fs::write(home.path().join(name), text).unwrap();
    }
    let options = Options {
        from_etcd: vec![home.path().join(files[0].0)],
        etcd_unit: None,
        image: image.map(str::to_owned),
        port_offset: 100,
        source_cacert: None,
        source_cert: None,
        source_key: None,
        source_credentials: None,
    };
    let backups = Backups { target: "/mnt/b", directory: Some("/mnt/b".to_owned()) };
    let plan = Move::plan(&options, "/prod", "token".to_owned(), backups)?;
    let files = plan.hosts().next().unwrap().1;
    let kubeadm = plan.cluster_configuration().map(|it| ("kubeadm.yaml", it));
    let own = [("hook", plan.hook()), ("report", plan.report("prod"))];
    Ok(files.into_iter().chain(own).chain(kubeadm).collect())
}

pub(super) fn of_debian(
    unit: &str,
    variables: &str,
) -> Result<BTreeMap<&'static str, String>, String> {
    plan(&[("copy.txt", unit), ("etcd", variables), ("hostname", "db1\n")], None)
}

fn assert_has(text: &str, lines: &[&str]) {
    for line in lines {
        assert!(text.lines().any(|it| it.trim() == *line), "{line} is not in\n{text}");
    }
}

#[test]
fn settings_of_a_unit_carry_over() {
    let files = of_debian(DEBIAN, VARIABLES).unwrap();
    let carried = [
        r#"name: "db1""#,
        r#"client-cert-auth: "True""#,
        r#"trusted-ca-file: "/etc/quorate/keys/trusted-ca-file""#,
        r#"max-txn-ops: "256""#,
        r#"quota-backend-bytes: "8000000000""#,
        r#"auto-compaction-retention: "8""#,
        r#"archive-to: "/mnt/b""#,
    ];
    assert_has(&files["quorate.yaml"], &carried);
    assert_has(&files["finished.yaml"], &carried);
    assert_has(
        &files["quorate.yaml"],
        &[
            r#"listen-client-urls: "https://10.0.0.1:2479,https://127.0.0.1:2479""#,
            r#"listen-takeover-urls: "https://10.0.0.1:2379,https://127.0.0.1:2379""#,
            r#"listen-metrics-urls: "http://127.0.0.1:2481""#,
            r#"standby-listen-peer-url: "https://10.0.0.1:2580""#,
        ],
    );
    let metrics = r#"listen-metrics-urls: "http://127.0.0.1:2381,http://127.0.0.1:2481""#;
    assert_has(&files["finished.yaml"], &[metrics]);
    assert!(!files["finished.yaml"].contains("standby"));
    assert_has(&files["etcd"], &["unit=etcd.service", "drop_ins=limits.conf"]);
    assert_has(&files["hook"], &["db1) host=10.0.0.1 ;;"]);

    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    assert_eq!(of_debian(&windows(DEBIAN), &windows(VARIABLES)).unwrap(), files);
}

#[test]
fn drop_in_replaces_the_command_with_one_that_reads_a_file() {
    let unit = "[Service]\nEnvironment=ETCD_MAX_TXN_OPS=9\nExecStart=/usr/bin/etcd --name old\n";
    let drop_in =
        "[Service]\nExecStart=\nExecStart=/opt/etcd \\\n# why\n  --config-file /etc/e.yml\n";
    let file = "name: new\nproxy: 'off'\nproxy-read-timeout: 0\nwatch-progress-notify-interval: 5000000000\n\
                listen-client-urls: https://127.0.0.1:2379\nclient-transport-security:\n  \
                {cert-file: /c, key-file: /k, trusted-ca-file: /ca, allowed-cn: ['Example, Inc.']}";
    let mut files = vec![("etcd3.service", unit), ("etcd3.service.d/a.conf", drop_in)];
    assert!(plan(&files, None).unwrap_err().contains("/etc/e.yml is needed"));
    files.push(("etc/e.yml", file));
    let files = plan(&files, None).unwrap();
    let carried = [
        r#"name: "new""#,
        r#"watch-progress-notify-interval: "5000000000ns""#,
        r#"client-cert-allowed-cn: ["Example, Inc."]"#,
    ];
    assert_has(&files["quorate.yaml"], &carried);
    assert!(!files["quorate.yaml"].contains("max-txn-ops"));
    assert_has(&files["etcd"], &["unit=etcd3.service", "drop_ins=a.conf"]);
}

#[test]
fn pod_reads_etcds_keys_from_the_host() {
    assert!(plan(&[("etcd.yaml", POD)], None).unwrap_err().contains("--image"));
    let files = plan(&[("etcd.yaml", POD)], Some("image")).unwrap();
    let carried = [
        r#"key-file: "/etc/kubernetes/pki/etcd/server.key""#,
        r#"watch-progress-notify-interval: "5s""#,
        r#"initial-cluster: "db1=https://[fd00::1]:2480""#,
    ];
    assert_has(&files["quorate.yaml"], &carried);
    let pod: serde_json::Value = serde_json::from_str(&files["quorate.json"]).unwrap();
    let mount = &pod["spec"]["containers"][0]["volumeMounts"][0];
    assert_eq!(
        (&mount["mountPath"], &mount["readOnly"]),
        (&"/etc/kubernetes/pki/etcd".into(), &true.into())
    );
    assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"], "IfNotPresent");
    assert!(!files.contains_key("etcd.yaml"), "kubeadm mounts each path at its own place");
    for (from, to, words) in [
        ("hostNetwork: true", "hostNetwork: false", "hostNetwork"),
        ("=db1", "=$(NAME)", "$(VARIABLE)"),
        ("/pki/server.key", "/server.key", "no hostPath"),
        ("    - etcd\n", "    - sh\n", "not etcd"),
        ("kind: Pod", "kind: StatefulSet", "not Pod"),
    ] {
        let refusal = plan(&[("etcd.yaml", &POD.replace(from, to))], Some("image")).unwrap_err();
        assert!(refusal.contains(words), "{to}: {refusal}");
    }
}

#[test]
fn kubeadms_pod_keeps_what_the_operator_has_patched() {
    let patched = "    - --data-dir=/var/lib/etcd
    livenessProbe: {httpGet: {port: 2381}, failureThreshold: 8}
    resources: {limits: {cpu: \"2\"}}
    volumeMounts: [{name: certs, mountPath: /pki}, {name: data, mountPath: /var/lib/etcd}]
  - {name: exporter, image: exporter, tty: true}
  volumes: [{name: certs, hostPath: {path: /pki}}, {name: data, hostPath: {path: /var/lib/etcd}}]
";
    let pod = format!("{}{patched}", POD.split_once("    volumeMounts").unwrap().0);
    let files = plan(&[("etcd.yaml", &pod)], Some("r/quorate:1.2.3")).unwrap();
    let pod: serde_json::Value = serde_json::from_str(&files["etcd.yaml"]).unwrap();
    let etcd = &pod["spec"]["containers"][0];
    let exporter = &pod["spec"]["containers"][1];
    assert_eq!(etcd["image"], "r/quorate/etcd:1.2.3");
    assert_eq!(etcd["livenessProbe"]["httpGet"]["port"], 2381);
    assert_eq!(etcd["resources"]["limits"]["cpu"], "2");
    assert_eq!(exporter["tty"], true);
    assert_eq!(etcd["volumeMounts"][2]["mountPath"], "/mnt/b");
    let flags = [
        r#""--listen-peer-urls=https://[fd00::1]:2380,https://[fd00::1]:2480","#,
        r#""--archive-to=/mnt/b","#,
        r#""--backup-encrypt-to=/pki/backup.pub","#,
    ];
    assert_has(&files["etcd.yaml"], &flags);
    let kept = [r#"imageRepository: "r/quorate""#, "- name: archive-to", r#"value: "/mnt/b""#];
    assert_has(&files["kubeadm.yaml"], &kept);
    assert_has(&files["etcd-quorate+strategic.json"], &[r#""path": "/mnt/b","#]);
}

/// A pod with kubeadm's layout, in which each path lies at its own place.
pub(super) fn kubeadms_pod() -> String {
    let rest = "    - --data-dir=/var/lib/etcd
    volumeMounts: [{name: certs, mountPath: /pki}, {name: data, mountPath: /var/lib/etcd}]
  volumes: [{name: certs, hostPath: {path: /pki}}, {name: data, hostPath: {path: /var/lib/etcd}}]
";
    format!("{}{rest}", POD.split_once("    volumeMounts").unwrap().0)
}

/// The hand-over moves the data to the path that the flag names, on the host.
#[test]
fn only_a_pod_with_kubeadms_layout_is_handed_over() {
    let is_handed_over = |pod: &str| {
        plan(&[("etcd.yaml", pod)], Some("r/quorate:1.2.3")).unwrap().contains_key("etcd.yaml")
    };
    assert!(is_handed_over(&kubeadms_pod()));
    let beside = "  initContainers: [{volumeMounts: [{name: certs}]}]\n  containers:";
    assert!(is_handed_over(&kubeadms_pod().replace("  containers:", beside)));
    let as_root = "    securityContext: {runAsUser: 0}\n    command:";
    assert!(is_handed_over(&kubeadms_pod().replace("    command:", as_root)));
    for (kubeadms, other) in [
        ("namespace: kube-system", "namespace: default"),
        ("  - name: etcd", "  - name: store"),
        ("{path: /var/lib/etcd}", "{path: /srv/etcd}"),
        ("{path: /pki}", "{path: /srv/pki}"),
        ("  containers:", "  initContainers: [{volumeMounts: [{name: data}]}]\n  containers:"),
        ("  containers:", "  securityContext: {runAsUser: 999}\n  containers:"),
        ("    command:", "    securityContext: {runAsUser: 999}\n    command:"),
        ("--listen-peer-urls=", "--listen-peer-urls\n    - "),
    ] {
        assert!(!is_handed_over(&kubeadms_pod().replace(kubeadms, other)), "{other}");
    }
}

#[test]
fn mount_that_the_pod_has_is_not_added_again() {
    let pod = kubeadms_pod()
        .replace("volumeMounts: [", "volumeMounts: [{name: share, mountPath: /mnt/b}, ")
        .replace("volumes: [", "volumes: [{name: share, hostPath: {path: /mnt/b}}, ");
    let files = plan(&[("etcd.yaml", &pod)], Some("r/quorate:1.2.3")).unwrap();
    assert!(!files["etcd.yaml"].contains("quorate-backups"));
    assert!(!files.contains_key("etcd-quorate+strategic.json"));
}

/// Quorate's own pod and the report, for kubeadm's pod with more fields.
fn of_patched_pod(of_pod: &str, of_container: &str) -> (serde_json::Value, String) {
    let pod = kubeadms_pod()
        .replace("  containers:", &format!("  {of_pod}\n  containers:"))
        .replace("    command:", &format!("    {of_container}\n    command:"));
    let files = plan(&[("etcd.yaml", &pod)], Some("r/quorate:1.2.3")).unwrap();
    (serde_json::from_str(&files["quorate.json"]).unwrap(), files["report"].clone())
}

#[test]
fn fields_of_a_pod_carry_over() {
    let (pod, report) = of_patched_pod(
        "hostAliases: [{ip: 10.0.0.9}]\n  priorityClassName: own\n  securityContext: {fsGroup: 7}",
        "resources: {limits: {cpu: 50m}}\n    env: [{name: TZ, value: UTC}]\n    \
         securityContext: {capabilities: {drop: [ALL]}}",
    );
    let spec = &pod["spec"];
    let container = &spec["containers"][0];
    assert_eq!(spec["hostAliases"][0]["ip"], "10.0.0.9");
    assert!(spec["priorityClassName"] == "own" && spec["priority"].is_null());
    assert!(spec["securityContext"]["fsGroup"] == 7 && spec["securityContext"]["runAsUser"] == 0);
    assert_eq!(container["resources"], serde_json::json!({"limits": {"cpu": "50m"}}));
    assert_eq!(container["env"][1]["name"], "TZ");
    assert_eq!(container["securityContext"]["capabilities"]["drop"][0], "ALL");
    assert_eq!(container["securityContext"]["allowPrivilegeEscalation"], false);
    assert!(report.contains("room for both") && !report.contains("lacks"), "{report}");

    let (pod, report) = of_patched_pod("", "");
    assert_eq!(pod["spec"]["priorityClassName"], "system-node-critical");
    assert_eq!(pod["spec"]["containers"][0]["resources"], pod::default_resources());
    assert!(!report.contains("note:"), "{report}");
}

#[test]
fn other_fields_of_a_pod_are_named() {
    for (of_pod, of_container, name) in [
        ("fieldOfTomorrow: false", "", "spec.fieldOfTomorrow"),
        ("", "fieldOfTomorrow: 1", "container.fieldOfTomorrow"),
        ("securityContext: {runAsUser: 999}", "", "spec.securityContext.runAsUser"),
        (
            "securityContext: {runAsUser: 9}",
            "securityContext: {capabilities: {drop: [ALL]}}",
            "capabilities",
        ),
        ("", "securityContext: {seccompProfile: {type: Localhost}}", "seccompProfile"),
        ("", "livenessProbe: {httpGet: {port: 2381}}", "container.livenessProbe"),
        ("", "imagePullPolicy: Always", "container.imagePullPolicy"),
        ("", "env: [{name: GOMAXPROCS, value: '4'}]", "container.env[GOMAXPROCS]"),
        ("", "env: [{name: SSL_CERT_FILE, value: /secret}]", "container.env[SSL_CERT_FILE]"),
        ("initContainers: [{name: prepare}]", "", "spec.initContainers[prepare]"),
    ] {
        let (pod, report) = of_patched_pod(of_pod, of_container);
        assert!(report.contains(name) && !report.contains("secret"), "{name}: {report}");
        assert_eq!(pod["spec"], of_patched_pod("", "").0["spec"], "{name}");
    }
}

#[test]
fn further_mounts_carry_over_or_are_named() {
    for (path, source, is_carried) in [
        ("/etc/localtime", "hostPath: {path: /etc/localtime}", true),
        ("/etc/localtime", "emptyDir: {}", false),
        ("/etc", "hostPath: {path: /etc}", false),
        ("/usr/bin", "hostPath: {path: /opt}", false),
    ] {
        let pod = kubeadms_pod()
            .replace("volumeMounts: [", &format!("volumeMounts: [{{name: x, mountPath: {path}}}, "))
            .replace("volumes: [", &format!("volumes: [{{name: x, {source}}}, "));
        let files = plan(&[("etcd.yaml", &pod)], Some("image")).unwrap();
        assert_eq!(
            files["quorate.json"].contains(&format!(r#""mountPath": "{path}""#)),
            is_carried
        );
        assert_eq!(files["report"].contains(&format!("volumeMounts[{path}]")), !is_carried);
    }
}

#[test]
fn directives_of_a_unit_carry_over_or_are_named() {
    let more = "Nice=-5\nCPUQuota=200%\nLimitNOFILE=65536\nProtectHome=yes\nUser=etcd\n\
                ExecStartPre=/bin/prepare\nDirectiveOfTomorrow=1\nSlice=%p.slice\n\
                Environment=GOGC=50 'NO_PROXY=a \"b\" 1%%'\n\
                [Unit]\nAfter=data.mount\nBindsTo=data.mount\n[Install]\nWantedBy=multi-user.target\n";
    let files =
        of_debian(&format!("{DEBIAN}{more}"), &format!("{VARIABLES}TOKEN=secret\n")).unwrap();
    assert_eq!(
        files["etcd.conf"],
        "# From etcd's unit.\n[Service]\nCPUQuota=200%\nNice=-5\n\
         Environment=\"NO_PROXY=a \\\"b\\\" 1%%\"\n[Unit]\nAfter=data.mount\n"
    );
    let named = "etcd's: DirectiveOfTomorrow=, ExecStartPre=, Slice=, BindsTo=, the variable \
                 ETCDCTL_CERT, the variable GOGC, the variable TOKEN. ";
    assert!(files["report"].contains(named), "{}", files["report"]);
    assert!(files.values().all(|text| !text.contains("TOKEN=secret")));

    let higher = of_debian(&format!("{DEBIAN}LimitNOFILE=1000000\n"), VARIABLES).unwrap();
    assert_has(&higher["etcd.conf"], &["LimitNOFILE=1000000"]);
    assert!(!of_debian(DEBIAN, VARIABLES).unwrap().contains_key("etcd.conf"));
}

#[test]
fn file_of_rke2_needs_no_initial_url() {
    let file = |peers: &str| {
        let text = format!(
            "name: s1\ndata-dir: /var/lib/rancher/rke2/server/db/etcd\n\
             listen-client-urls: http://10.0.0.1:2379\nadvertise-client-urls: http://10.0.0.1:2379\n\
             listen-peer-urls: http://127.0.0.1:2380,{peers}\n"
        );
        plan(&[("config", &text)], None)
    };
    let files = file("http://10.0.0.1:2380").unwrap();
    assert_has(&files["quorate.yaml"], &[r#"initial-cluster: "s1=http://10.0.0.1:2480""#]);
    for unclear in ["http://0.0.0.0:2381", "http://10.0.0.1:2380,http://10.1.0.1:2380"] {
        assert!(file(unclear).unwrap_err().contains("in the copy"), "{unclear}");
    }
}

/// Runs the plan's script `settings` on a host that has no program, and whose pod does not run.
fn without_program(verb: &str, configurations: &[&str]) -> Result<String, String> {
    let files = plan(&[("etcd.yaml", POD)], Some("image")).unwrap();
    let home = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    // The script `member` is missing, so it finds no program.
    shell.args(["-c", &files["settings"], "settings", verb]).current_dir(&home);
    for (number, text) in configurations.iter().enumerate() {
        fs::write(home.path().join(number.to_string()), text).unwrap();
        shell.arg(number.to_string());
    }
    let ended = shell.output().unwrap();
    let said = String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap();
    if ended.status.success() { Ok(said) } else { Err(said) }
}

#[test]
fn host_without_program_takes_only_the_planned_addresses() {
    let files = plan(&[("etcd.yaml", POD)], Some("image")).unwrap();
    let standby = &files["quorate.yaml"];
    let finished = &files["finished.yaml"];
    let edited = |text: &str| format!("{text}metrics: extensive\n");
    assert_eq!(without_program("finish", &[&edited(standby)]), Ok(edited(finished)));
    for unclear in [
        standby.replace(":2479", ":3479"),
        format!("{standby}listen-client-urls: http://other:1\n"),
        "name: db1\n".to_owned(),
    ] {
        for verb in ["finish", "changed-addresses"] {
            assert!(without_program(verb, &[&unclear]).unwrap_err().contains("copy quorate"));
        }
    }
    for (verb, configurations, answer) in [
        ("changed-addresses", &[&*edited(standby)][..], ""),
        ("changed", &[finished], ""),
        ("changed", &[&edited(finished)], "its text\n"),
        ("compare", &[finished, standby], ""),
        ("compare", &[&edited(finished), standby], "its text\n"),
        ("identity", &[finished, standby], ""),
        ("identity", &[&finished.replace("db1", "db2"), standby], "name\n"),
        ("stage", &[standby], "standby\n"),
        ("stage", &[finished], "finished\n"),
        ("data-dir", &[standby], "/var/lib/quorate\n"),
    ] {
        assert_eq!(without_program(verb, configurations).unwrap(), answer, "{verb}");
    }
}

#[test]
fn what_cannot_be_carried_over_is_refused_by_name() {
    for (line, words) in [
        ("ETCD_CLIENT_CERT_AUHT=true", "ETCD_CLIENT_CERT_AUHT: no such setting"),
        ("ETCD_TIKV=true", "ETCD_TIKV"),
        ("ETCD_PROXY=on", "ETCD_PROXY"),
        ("ETCD_ENABLE_V2=true", "ETCD_ENABLE_V2"),
        ("ETCD_FORCE_NEW_CLUSTER=true", "ETCD_FORCE_NEW_CLUSTER"),
        ("ETCD_PEER_CERT_ALLOWED_CN=a", "ETCD_PEER_CERT_ALLOWED_CN"),
        ("ETCD_PEER_TRUSTED_CA_FILE=/other.crt", "--source-cacert"),
        ("ETCD_KEY_FILE=server.key", "ETCD_KEY_FILE: in the copy, write the file's absolute"),
        ("ETCD_ELECTION_TIMEOUT=5000 # slow", "ETCD_ELECTION_TIMEOUT"),
        ("ETCD_ELECTION_TIMEOUT=100", "--election-timeout"),
        ("ETCD_AUTO_COMPACTION_RETENTION=1", "contradicts"),
        ("ETCD_ADVERTISE_CLIENT_URLS=https://0.0.0.0:2379", "no address of this member"),
        ("ETCD_LISTEN_CLIENT_URLS=unixs://socket:1", "Unix socket"),
        ("ETCD_LISTEN_CLIENT_HTTP_URLS=https://10.0.0.1:2479", "--port-offset"),
        ("ETCD_NAME='a;b'", "\"a;b\""),
        ("export ETCD_NAME=a", "systemd ignores"),
        ("ETCD_NAME=\"a", "not closed"),
    ] {
        let refusal = of_debian(DEBIAN, &format!("{VARIABLES}{line}\n")).unwrap_err();
        assert!(refusal.contains(words), "{line}: {refusal}");
    }
    for (line, words) in [
        ("IPAddressDeny=any", "IPAddressDeny"),
        ("EnvironmentFile=-/etc/more.env", "/etc/more.env is needed"),
        ("EnvironmentFile=/etc/sysconfig/etcd", "two files"),
        ("Environment=ETCD_NAME=%m", "%m"),
        ("ExecStop=/usr/bin/docker stop etcd1", "container"),
        ("ExecStart=\nExecStart=/bin/sh -c etcd", "not etcd"),
        ("ExecStart=\nExecStart=/usr/bin/etcd --name=${NAME}", "${NAME}"),
        ("ExecStart=\nExecStart=/usr/bin/etcd --new-flag", "--new-flag"),
        ("ExecStart=\nExecStart=/usr/bin/etcd\n  --client-cert-auth=true", "--client-cert-auth"),
    ] {
        let refusal = of_debian(&format!("{DEBIAN}{line}\n"), VARIABLES).unwrap_err();
        assert!(refusal.contains(words), "{line}: {refusal}");
    }
    for (file, words) in [
        ("max-txn-opps: 5", "max-txn-opps"),
        ("client-cert-auth: true", "etcd does not read this key"),
        ("client-transport-security: {auto-tls: true}", "auto-tls"),
        ("ETCD_NAME=a", "give the unit"),
        ("", "empty"),
    ] {
        let refusal = plan(&[("etcd.yml", file)], None).unwrap_err();
        assert!(refusal.contains(words), "{file}: {refusal}");
    }
    let refusal = plan(&[("etcd.service", DEBIAN), ("etcd", VARIABLES)], None).unwrap_err();
    assert!(refusal.contains("/etc/hostname"), "{refusal}");
}

#[test]
fn names_and_paths_stay_text() {
    let path = "/pki/it's $(exit 3); 100%.key";
    let files = of_debian(DEBIAN, &format!("{VARIABLES}ETCD_KEY_FILE={path}\n")).unwrap();
    assert_has(&files["quorate-keys.path"], &["PathChanged=/pki/it's $(exit 3); 100%%.key"]);
    let shell = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", script, "sh", "stop"]).env("SOURCE_NAME", "$(exit 3) *").output().unwrap()
    };
    let copy = files["copy-keys"].lines().find(|line| line.ends_with(" key-file")).unwrap();
    assert_eq!(shell(&format!("copy() {{ printf %s \"$1\"; }}; {copy}")).stdout, path.as_bytes());
    let complaint = String::from_utf8(shell(&files["hook"]).stderr).unwrap();
    assert!(complaint.contains("lacks etcd's member $(exit 3) *:"), "{complaint}");
}

#[test]
fn missing_file_keeps_back_no_other_and_a_finished_member_needs_no_password() {
    let home = tempfile::tempdir().unwrap();
    let script =
        include_str!("copy-keys.sh").replace("/etc/quorate", ".").replace("-g quorate", "");
    let copies = "copy password standby-credentials-file; copy ca trusted-ca-file";
    let script = script.replace("copy /etc/etcd/server.crt cert-file", copies);
    let script = format!("quorate() {{ cat stage; }}\n{script}");
    let at = |name| home.path().join(name);
    let passes = || {
        // The script runs itself again after a change.
        let mut shell = Command::new("sh");
        shell.args(["-c", &script.replace("exec \"$0\"", ":")]).current_dir(&home);
        shell.output().unwrap().status.success()
    };
    fs::write(at("stage"), "standby").unwrap();
    fs::write(at("ca"), "new").unwrap();
    assert!(!passes() && at("keys/trusted-ca-file").exists());
    fs::write(at("keys/standby-credentials-file"), "root:secret").unwrap();
    fs::remove_file(at("stage")).unwrap();
    assert!(!passes() && at("keys/standby-credentials-file").exists(), "the program has failed");
    fs::write(at("stage"), "finished").unwrap();
    assert!(passes() && !at("keys/standby-credentials-file").exists());
}
