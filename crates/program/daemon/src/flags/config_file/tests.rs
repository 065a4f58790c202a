//! Tests from a configuration file's bytes to the effective settings.

use std::time::Duration;

use quorate_cli_common::flags::first_members;

use super::*;
use crate::flags::{self, Action, Settings};

/// Every key that etcd 3.7 reads, with a value of its type. A dot separates a block from its key.
const ETCD_KEYS: &str = include_str!("../../../testdata/etcd-config-keys.txt");

const TLS: &str =
    "listen-client-urls: https://127.0.0.1:1\nlisten-peer-urls: https://127.0.0.1:2\n";

fn started(bytes: &[u8], line: &str, variables: &[(&str, &str)]) -> Result<Settings, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    let mut arguments = vec!["--config-file".into(), file.path().into()];
    arguments.extend(line.split_whitespace().map(Into::into));
    let variables = variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
    match flags::read("etcd", arguments, variables)? {
        Action::Serve(settings) => Ok(*settings),
        other @ (Action::Help(_) | Action::Version(_)) => panic!("{other:?}"),
    }
}

fn settings(text: &str) -> Settings {
    started(text.as_bytes(), "", &[]).unwrap_or_else(|problem| panic!("{text}: {problem}"))
}

fn problem(text: &str) -> String {
    started(text.as_bytes(), "", &[]).expect_err(text)
}

#[test]
fn every_key_of_etcd_is_honoured_or_refused() {
    for row in ETCD_KEYS.lines().filter(|row| !row.starts_with('#')) {
        let [path, value, outcome] = row.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{row}")
        };
        let text =
            path.rsplit('.').fold(value.to_owned(), |inner, key| format!("{{{key}: {inner}}}"));
        if outcome == "refused" {
            assert!(problem(&text).contains("can't be served"), "{row}");
            continue;
        }
        let file = parse(&text, "f").unwrap();
        if outcome == "no effect" {
            assert!(
                matches!(&file.unused[..], [(Protects::Nothing, why)] if !why.contains("no such"))
            );
            continue;
        }
        let (flag, value) = outcome.split_once('=').unwrap();
        assert_eq!((file.settings.len(), file.unused.len()), (1, 0), "{row}");
        let setting = &file.settings[flag];
        assert_eq!(setting.value, value, "{row}");
        flags::apply(&mut flags::Draft::default(), setting.flag, value, "f").unwrap();
        let is_ignored = matches!(setting.flag.effect, table::Effect::Ignored(_));
        assert!(!is_ignored || Protects::of_name(flag) == Protects::Nothing, "{row}");
    }
}

#[test]
fn allowed_names_reach_both_ports_whole() {
    let block =
        "{cert-file: c, key-file: k, trusted-ca-file: ca, allowed-cn: ['Example, Inc.', 007]}";
    let text = format!("{TLS}client-transport-security: &t {block}\npeer-transport-security: *t");
    let tls = settings(&text).tls;
    for plan in [tls.client, tls.peer] {
        assert_eq!(plan.unwrap().config.allowed_cns, ["Example, Inc.", "007"]);
    }
    for empty in ["['']", "[~]", "' '", "','"] {
        let text = format!("peer-transport-security: {{allowed-cn: {empty}}}");
        let allowed = started(text.as_bytes(), "", &[]);
        assert!(allowed.is_err_and(|problem| problem.contains("restrict nothing")), "{empty}");
    }
}

#[test]
fn text_is_taken_as_typed() {
    for text in ["007", "1.10", "no", "on", "1e3", "0x1F", "1_000", "2024-01-02", ".inf", "True"] {
        let server =
            settings(&format!("name: {text}\ndata-dir: {text}\ninitial-cluster-token: {text}"))
                .server;
        assert_eq!([&*server.name, &server.initial_cluster_token], [text; 2]);
        assert_eq!(server.data_dir.to_str(), Some(text));
    }
}

#[test]
fn numbers_and_truth_values_take_the_spellings_of_yaml() {
    for text in [
        "4096",
        "+4096",
        "4_096",
        "0x1000",
        "010000",
        "4096.0",
        "4.096e+03",
        "'4096'",
        "!!int '4096'",
    ] {
        assert_eq!(settings(&format!("snapshot-count: {text}")).server.snapshot_count, 4096);
    }
    let interval =
        settings("watch-progress-notify-interval: 5e+09").server.watch_progress_notify_interval;
    assert_eq!(interval, Duration::from_secs(5));
    for (text, expected) in [("yes", true), ("On", true), ("Y", true), ("OFF", false), ("n", false)]
    {
        assert_eq!(settings(&format!("unsafe-no-fsync: {text}")).server.unsafe_no_fsync, expected);
    }
    for text in [
        "snapshot-count: 1.5",
        "snapshot-count: 1,000",
        "snapshot-count: ''",
        "client-cert-auth: ''",
    ] {
        assert!(problem(text).contains("invalid value"), "{text}");
    }
}

#[test]
fn files_of_editors_and_templates_mean_the_same() {
    for text in [
        "\u{feff}name: a\r\ndata-dir: d\r\n",
        "%YAML 1.1\n---\nNAME: a\n'Data-Dir' : d\n...\n",
        "name:\ta\t\ndata-dir: >-\n  d\n",
        "{\n\t\"name\":\"a\",\n\t\"data-dir\":\t\"\\u0064\"\n}",
        "name: b\ndata-dir: d\nname: a",
        "# \u{e9}\nname: \"a\"#one\ndata-dir: 'd'#two",
        "name: a\ndata-dir: d\nexperimental-initial-corrupt-check: ''\nlog-rotation-config-json: none",
        "name: a\nName: b\ndata-dir: d",
        "name: a\ndata-dir: d\n---\nname: b\n---\n[",
        "x: &x {name: b, data-dir: d}\n<<: *x\nname: a",
        "name: b\n<<: [{name: a}, {name: c, data-dir: d}]",
        "name: a\ndata-dir: d\ninitial-cluster: default=http://localhost:2380\nsnapshot-count: 0",
        "name: a\ndata-dir: d\nlog-level: INFO\nlog-outputs: []\nlisten-peer-urls: ''\nmetrics: ''\n\
         initial-cluster-state: ''\nauto-compaction-retention: ''\nwal-dir: ~\ncors:\n\
         listen-client-urls: http://127.0.0.1:1\nClientTLSInfo: {CertFile: '', EmptyCN: false}",
    ] {
        let server = settings(text).server;
        assert_eq!((&*server.name, server.data_dir.to_str()), ("a", Some("d")), "{text}");
        assert_eq!(server.snapshot_count, settings("name: a").server.snapshot_count);
    }
    for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
        let bytes: Vec<_> = "\u{feff}name: \u{e9}".encode_utf16().flat_map(bytes_of).collect();
        assert_eq!(started(&bytes, "", &[]).unwrap().server.name, "\u{e9}");
    }
    assert_eq!(settings("name: a\nname:\ndata-dir: d").server.name, "default");
    assert_eq!(settings("initial-cluster-token: ''").server.initial_cluster_token, "");
}

#[test]
fn ignored_access_restriction_stops_the_start() {
    for text in [
        "allowed-cn: [a]",
        "client_cert_auth: true",
        "hostWhitelst: a",
        "client-transport-security.client-cert-auth: true",
        "client-transport-securty: {cert-file: c}",
        "client-transport-security: {allowed-names: [a]}",
        "peer-transport-security: {ca-file: ca}",
        "tls: {trusted-ca-file: ca}",
        "name: a\n---\nhost-whitelist: a",
        "peer-transport-security: {client-cert-auth: true}\npeer-transport-security: {auto-tls: false}",
        "client-cert-auth: true\nclient-transport-security: {client-cert-auth: false}",
    ] {
        assert!(problem(text).contains("restricts access"), "{text}");
    }
    for (line, variable) in [("--client-cert-auth", ""), ("", "ca")] {
        let problem = started(b"name: a", line, &[("ETCD_TRUSTED_CA_FILE", variable)]).unwrap_err();
        assert!(problem.contains("restricts access"), "{problem}");
    }
    let misspelt = started(b"name: a", "", &[("ETCD_CLIENT_CERT_AUT", "true")]).unwrap_err();
    assert!(misspelt.contains("restricts access"), "{misspelt}");
    let same = [("ETCD_HOST_WHITELIST", "b, a"), ("ETCD_CLIENT_CERT_AUTH", "0")];
    assert_eq!(started(b"host-whitelist: a,b", "", &same).unwrap().warnings.len(), 2);
    settings(
        "listen-peer-urls: https://127.0.0.1:2\nx-tls: &x {trusted-ca-file: ca, auto-tls: true}\n\
         peer-transport-security: {<<: *x, ca-file: ca, odd: ''}",
    );
}

#[test]
fn ignored_cluster_setting_stops_the_first_start() {
    for text in ["initial_cluster_state: existing", "discovery-config: {endpoints: [a]}"] {
        assert!(problem(&format!("name: a\n{text}")).contains("which cluster"), "{text}");
    }
    let home = tempfile::tempdir().unwrap();
    let text = format!("data-dir: {}", home.path().display());
    let start = || started(text.as_bytes(), "--initial-cluster-state existing", &[]);
    assert!(start().unwrap_err().contains("which cluster"));
    fs::write(home.path().join("identity"), "").unwrap();
    assert!(start().unwrap().warnings[0].contains("not used"));
}

#[test]
fn each_setting_has_its_line() {
    let text = "# head\nname: n1\npeer-transport-security:\n  cert-file: p\n\
                client-transport-security:\n  cert-file: c\n\"data-dir\": d\n";
    let file = parse(text, "f").unwrap();
    for (place, flag) in [
        ("f:2: name", "name"),
        ("f:4: cert-file", "peer-cert-file"),
        ("f:6: cert-file", "cert-file"),
        ("f:7: data-dir", "data-dir"),
    ] {
        assert_eq!(file.settings[flag].place, place);
    }
}

#[test]
fn malformed_file_is_reported_with_its_line() {
    for (text, begins) in [
        ("just words", "f:1: not a list of settings"),
        ("- a\n- b", "f:1: not a list of settings"),
        ("name: a\nclient-transport-security: yes", "f:2: client-transport-security: its settings"),
        ("name: a\ndata-dir: [d", "f:2: neither YAML nor JSON"),
        ("name: a\ndata-dir: [d, e]", "f:2: data-dir: it takes one value"),
        ("name: a\ndata-dir: {d}", "f:2: data-dir: it takes a value"),
        ("name: {{ name }}", "f:1: a key must be a name"),
    ] {
        let problem = parse(text, "f").unwrap_err();
        assert!(problem.starts_with(begins), "{problem}");
    }
}

#[test]
fn aliases_and_nesting_are_bounded() {
    let doubling =
        (1..25).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]", n - 1)).collect::<Vec<_>>();
    assert!(problem(&format!("a0: &a0 x\n{}", doubling.join("\n"))).contains("aliases expand"));
    assert!(problem(&format!("a: {}{}", "[".repeat(40), "]".repeat(40))).contains("levels deep"));
    assert!(problem("a: &a [*a]").contains(":1: "));
}

#[test]
fn control_characters_are_refused_in_names_and_urls() {
    for key in ["name", "data-dir", "initial-cluster-token", "discovery-srv", "discovery-token"] {
        assert!(problem(&format!("{key}: \"a\\r\"")).contains("control character"), "{key}");
    }
    for text in [
        r#"advertise-client-urls: "http://a\e:1""#,
        r#"listen-client-urls: "unix://a\nb""#,
        r#"initial-cluster: "a\x85=http://a:1""#,
    ] {
        assert!(problem(text).contains("control character"), "{text}");
    }
    let restored = first_members("a", "http://a\0:1", None);
    assert!(restored.unwrap_err().contains("control character"));
}

#[test]
fn file_that_sets_nothing_is_refused() {
    for text in [
        "",
        " \n\t\n",
        "# name: a",
        "\u{feff}",
        "---\n",
        "{}",
        "null",
        "name:\nclient-transport-security:\n  cert-file: ''",
        "odd: 1",
        "---\n---\nname: a",
    ] {
        assert!(problem(text).contains("it sets nothing"), "{text:?}");
    }
    assert!(started(&[0; 4096], "", &[]).is_err());
}

#[test]
fn bump_of_a_forced_cluster_is_not_dropped_beside_a_file() {
    let line = "--force-new-cluster-bump-revision 1000";
    let refusal = started(b"force-new-cluster: true\n", line, &[]).unwrap_err();
    assert!(refusal.contains("protects data"), "{refusal}");
}
