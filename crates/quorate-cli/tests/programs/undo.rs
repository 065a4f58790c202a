//! `ctl undo`, and `ctl history --from`, on a real member.

use std::{
    fs,
    io::{Seek, Write},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};

use quorate_test_support::wait_until;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    command_line::called,
    listeners::put_keys,
    process::{Program, cluster, cluster_flag, ctl_at_last, free_ports, lines_until, quorate},
};

/// One member. Commands run in its `home`, and keep their temporary files in `home/tmp`. They
/// find programs in `home/bin` first.
pub(crate) struct Member {
    process: Vec<Program>,
    endpoint: String,
    pub(crate) home: TempDir,
}

impl Member {
    pub(crate) fn start(flags: &str) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), flags)
    }

    fn start_in(home: TempDir, flags: &str) -> Self {
        fs::create_dir(home.path().join("tmp")).unwrap();
        let (process, endpoint) = cluster(home.path(), &["a"], |_| flags.to_owned());
        ctl_at_last(&endpoint, &["get", "any"]);
        Self { process, endpoint, home }
    }

    /// Starts the member again without its data. It has the same ids and URLs.
    fn begin_again(&mut self) {
        self.process.clear();
        let port = self.endpoint.rsplit(':').next().unwrap().parse().unwrap();
        let flags = format!("{} --data-dir=again", cluster_flag([("a", port)]));
        self.process.push(Program::server(self.home.path(), "a", port, &flags));
        ctl_at_last(&self.endpoint, &["get", "any"]);
    }

    /// The exit code, the output and the errors of `quorate LINE`.
    pub(crate) fn call(&self, line: &str, input: &str) -> (Option<i32>, String, String) {
        let mut stdin = tempfile::tempfile().unwrap();
        stdin.write_all(input.as_bytes()).and_then(|()| stdin.rewind()).unwrap();
        let mut command = quorate();
        command.current_dir(&self.home).env("TMPDIR", self.home.path().join("tmp"));
        command.env("PATH", format!("{}/bin:/usr/bin:/bin", self.home.path().display()));
        called(command.env("ETCDCTL_ENDPOINTS", &self.endpoint).args(line.split(' ')).stdin(stdin))
    }

    #[track_caller]
    pub(crate) fn ctl_with(&self, line: &str, input: &str) -> String {
        let (exit, stdout, stderr) = self.call(&format!("ctl {line}"), input);
        assert_eq!(exit, Some(0), "{line}: {stdout}{stderr}");
        stdout
    }

    #[track_caller]
    pub(crate) fn ctl(&self, line: &str) -> String {
        self.ctl_with(line, "")
    }

    /// Runs commands that are separated by semicolons.
    #[track_caller]
    fn all(&self, lines: &str) {
        for line in lines.split("; ") {
            self.ctl(line);
        }
    }

    /// All that a failing command prints.
    #[track_caller]
    pub(crate) fn refusal(&self, line: &str) -> String {
        let (exit, stdout, stderr) = self.call(&format!("ctl {line}"), "");
        assert_ne!(exit, Some(0), "{line}: {stdout}");
        stdout + &stderr
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ctl(&format!("{line} -w json"))).unwrap()
    }

    pub(crate) fn revision(&self) -> i64 {
        self.json("get any")["header"]["revision"].as_i64().unwrap()
    }

    /// The keys and values of a prefix, as words.
    fn pairs(&self, prefix: &str) -> String {
        self.ctl(&format!("get {prefix} --prefix")).trim_end().replace('\n', " ")
    }

    fn lease(&self) -> String {
        self.ctl("lease grant 3600").split(' ').nth(1).unwrap().to_owned()
    }

    pub(crate) fn temporary_files(&self) -> Vec<PathBuf> {
        fs::read_dir(self.home.path().join("tmp")).unwrap().map(|it| it.unwrap().path()).collect()
    }
}

/// The arguments of the command that a difference ends with.
pub(crate) fn command_of(shown: &str) -> &str {
    shown.lines().last().unwrap().strip_prefix("  quorate ctl ").unwrap()
}

#[track_caller]
pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

#[test]
fn undo_writes_what_was_shown_across_a_compaction_and_refuses_changed_keys() {
    let member = Member::start("");
    member.all("put /p/a 1; put /p/b 1; put /p/c 1; put /p/same 1; put /p/z\x1b 1; put /q 1");
    member.all("del /p/a; put /p/b 2; put /p/c 2; put /p/new 2; del /p/z\x1b; put /q 2");
    let shown = member.ctl("undo --prefix /p/ --to 7");
    assert_has(&shown, &["Bring back: 2\nChange back: 2\nDELETE: 1,", r#""/p/z\x1b""#]);
    assert_eq!(member.revision(), 13);
    let [plan] = &member.temporary_files()[..] else { panic!("one plan") };
    assert_eq!(fs::metadata(plan).unwrap().permissions().mode() & 0o777, 0o600);
    let unmarked = fs::read(plan).unwrap();
    let only = member.json("undo --prefix /p/ --to 7 --only-deleted");
    assert_eq!(["bring_back", "change_back", "delete"].map(|it| &only[it]), [2, 0, 0]);

    member.all("put /p/c 3; compaction 14");
    assert_has(&member.refusal("undo --prefix /p/ --to 7"), &["is compacted", "--from BACKUP"]);
    let endpoint = &member.endpoint;
    let mut watch =
        Program::start_line(&format!("ctl --endpoints {endpoint} watch /p/ --prefix --rev 15"));
    let outcome = member.refusal(command_of(&shown));
    assert_has(&outcome, &["Refused /p/c: it was written at revision 14", "Written: 4."]);
    assert_eq!(member.pairs("/"), "/p/a 1 /p/b 1 /p/c 3 /p/same 1 /p/z\x1b 1 /q 2");
    assert_eq!(
        lines_until(&mut watch.stdout, "/p/new").join(" "),
        "PUT /p/a 1 PUT /p/b 1 DELETE /p/new"
    );

    // A run whose outcome was unknown has left no marks.
    fs::write(plan, unmarked).unwrap();
    assert_has(&member.refusal(command_of(&shown)), &["Written: 0. Already done: 4."]);
    member.all("del /p/a; put /p/c 1");
    assert_has(&member.ctl(command_of(&shown)), &["Written: 0. Already done: 5."]);
    assert_eq!((member.pairs("/p/a").as_str(), plan.exists()), ("", false));

    for (line, way_out) in [
        (command_of(&shown), "without --apply"),
        ("undo --prefix= --to 15", "--all-keys"),
        ("undo --to 15 ", "not empty"),
        ("undo --prefix /p/", "give --to"),
        ("undo --prefix /p/ --to 99", "only at revision 17"),
        ("undo --prefix /p/ --to @1", "--from BACKUP"),
    ] {
        assert_has(&member.refusal(line), &[way_out]);
    }
    assert_has(&member.ctl("undo --all-keys --to 17"), &["nothing to undo"]);
}

#[test]
fn plan_is_written_only_over_the_connection_that_showed_it() {
    let member = Member::start("");
    member.all("put /p/a 1; del /p/a");
    let flags = "--consistency-level global --max-request-bytes 9000 --insecure-discovery=false";
    let shown = member.ctl(&format!("undo --prefix /p/ --to 2 {flags}"));
    assert_has(command_of(&shown), &[flags]);
    let endpoint = &member.endpoint;
    let other = format!(
        "http://{}",
        member.endpoint.trim_start_matches("http://").replace("127.0.0.1", "localhost")
    );
    let through = |endpoints: &str| command_of(&shown).replace(endpoint, endpoints);
    assert_has(&member.refusal(&through(&other)), &["a proxy's namespace", endpoint]);
    assert_has(&member.ctl(&through(&format!("{other},{endpoint}"))), &["Written: 1."]);
}

#[test]
fn proxys_namespace_meets_neither_a_backup_nor_a_members_plan() {
    let member = Member::start("");
    let endpoint = &member.endpoint;
    let proxy = format!("127.0.0.1:{}", free_ports());
    let start = |namespace: &str| {
        let started = Program::start_line(&format!(
            "grpc-proxy start --endpoints {endpoint} --listen-addr {proxy} --namespace {namespace}"
        ));
        ctl_at_last(&proxy, &["get", "any"]);
        started
    };
    let first = start("team");
    member.all("put /a 1; put /ab 1; put team/b 1; snapshot save a.db; del /a --prefix");
    for (line, code) in [("undo --prefix /", 1), ("history /a", 0)] {
        let (exit, _, errors) =
            member.call(&format!("ctl --endpoints {proxy} {line} --from a.db"), "");
        assert!(exit == Some(code) && errors.contains("a proxy with --namespace"), "{errors}");
    }
    let shown = member.ctl("undo /a --from a.db");
    member.ctl(&command_of(&shown).replace(endpoint, &format!("{proxy},{endpoint}")));
    assert_eq!([member.pairs("/"), member.pairs("team")], ["/a 1", "team/b 1"]);

    member.ctl("del team/b");
    let shown = member.ctl(&format!("--endpoints {proxy} undo /b --to 4"));
    drop(first);
    let other = start("other");
    assert_has(&member.refusal(command_of(&shown)), &["another --namespace"]);
    drop(other);
    let _again = start("team");
    assert_has(&member.ctl(command_of(&shown)), &["Written: 1."]);
}

#[test]
fn plan_of_the_first_release_is_written_without_its_locks() {
    use prost::encoding::{bool, string, uint64};
    use sha2::{Digest, Sha256};

    let member = Member::start("");
    let lease = u64::from_str_radix(&member.lease(), 16).unwrap();
    member.ctl(&format!("put /held/{lease:x} 1 --lease {lease:x}"));
    let [mut head, mut held, mut released, mut plain] = [const { Vec::new() }; 4];
    let cluster_id = member.json("get any")["header"]["cluster_id"].as_u64().unwrap();
    uint64::encode(1, &cluster_id, &mut head);
    string::encode(3, &member.endpoint, &mut head);
    string::encode(1, &format!("/held/{lease:x}"), &mut held);
    uint64::encode(2, &2, &mut held);
    bool::encode(3, &true, &mut held);
    string::encode(1, &format!("/released/{lease:x}"), &mut released);
    uint64::encode(5, &lease, &mut released);
    string::encode(1, &"/plain".to_owned(), &mut plain);
    let sized = |body: &[u8]| [&u32::try_from(body.len()).unwrap().to_be_bytes(), body].concat();
    let records = [head, held, released, plain].map(|it| sized(&it));
    let hash = sized(&Sha256::digest(records.concat()));
    let plan = [&b"quorate undo plan 1\np"[..], &records.join(&b'p'), b"e", &hash].concat();
    fs::write(member.home.path().join("old.plan"), plan).unwrap();
    assert_has(&member.refusal("undo --apply old.plan"), &["it is a lock", "Refused: 2."]);
    assert_eq!(member.pairs("/"), format!("/held/{lease:x} 1 /plain"));
}

#[test]
fn undo_beyond_the_quota_writes_nothing_and_keeps_its_plan() {
    let member = Member::start("--quota-backend-bytes=1000000");
    for key in ["a", "b"] {
        member.ctl_with(&format!("put /p/{key}"), &"v".repeat(300_000));
    }
    member.ctl("del /p/ --prefix");
    let shown = member.ctl("undo --prefix /p/ --to 3");
    assert_has(&shown, &["Warning: the undo needs about 600 kB"]);
    assert_has(&member.refusal(command_of(&shown)), &["would stop all writes"]);
    assert_eq!(member.revision(), 4);
    member.all("put /q 1; compaction 5 --physical");
    wait_until("the compaction makes room", || {
        member.call(&format!("ctl {}", command_of(&shown)), "").1.contains("Written: 2.")
    });
}

#[test]
fn resumed_undo_saves_the_values_that_are_gone_again() {
    let member = Member::start("");
    member.all("put /p/a 1; put /p/b 1; put /p/c 1; del /p/ --prefix");
    let shown = member.ctl("undo --prefix /p/ --to 4");
    member.ctl("put /p/c 2");
    assert_has(&member.refusal(command_of(&shown)), &["Written: 2."]);
    member.all("del /p/a; put /p/c 1; compaction 9");
    let (exit, _, note) = member.call(&format!("ctl {}", command_of(&shown)), "");
    assert_eq!((exit, member.pairs("/p/").as_str()), (Some(0), "/p/b 1 /p/c 1"), "{note}");
    assert_has(&note, &["steps:\n  bring back /p/a\nRemove"]);
    assert_has(&member.ctl(command_of(&note)), &["Written: 1."]);
    assert_eq!((member.pairs("/p/a").as_str(), member.temporary_files().len()), ("/p/a 1", 0));
}

#[test]
fn plan_overwrites_no_value_that_has_only_the_revision_of_the_shown_one() {
    let mut member = Member::start("");
    member.all("put /p/a old; put /p/b old; put /p/a shown; put /p/b shown; put /p/c shown");
    let shown = member.ctl("undo --prefix /p/ --to 3");
    member.begin_again();
    member.all("put /p/a old; put /p/b old; put /p/a unseen; put /p/b shown; put /p/c unseen");
    assert_has(&member.refusal(command_of(&shown)), &["another value", "Refused: 2."]);
    assert_eq!(member.pairs("/p/"), "/p/a unseen /p/b old /p/c unseen");
}

#[test]
fn object_returns_only_with_a_provider_that_its_resource_still_uses() {
    let member = Member::start("");
    let put = |key: &str, value: &str| member.ctl_with(&format!("put /registry/{key}"), value);
    put("secrets/n/old", "k8s:enc:aescbc:v1:k1:x");
    put("secrets/n/new", "k8s:enc:aescbc:v1:k2:x");
    put("secrets/n/plain", r#"{"apiVersion":"v1","kind":"Secret","metadata":{}}"#);
    put("rolebindings/n/only", "k8s:enc:aescbc:v1:k1:x");
    member.ctl("del /registry/ --prefix");
    let preview = || member.ctl("undo --prefix /registry/ --only-deleted --to 5");
    assert_has(
        &preview(),
        &["secrets/ that are unencrypted: 1.", "rolebindings/ that are encrypted"],
    );
    put("secrets/m/kept", "k8s:enc:aescbc:v1:k2:y:z");
    let shown = preview();
    assert_has(&shown, &["refused: 1. For each, it is unencrypted", "service accounts: 1."]);
    let refused =
        ["n/only: it is encrypted by k8s:enc:aescbc:v1:k1:,", "Written: 1.", "Refused: 3."];
    assert_has(&member.refusal(command_of(&shown)), &refused);
    put("secrets/m/probe", "k8s:enc:aescbc:v1:k1:y");
    assert_has(&member.refusal(command_of(&shown)), &["Written: 2.", "Refused: 1."]);
}

#[test]
fn encrypted_namespace_returns_with_a_warning_of_its_unencrypted_object() {
    let member = Member::start("");
    let quota = r#"{"apiVersion":"v1","kind":"ResourceQuota","metadata":{}}"#;
    member.ctl_with("put /registry/resourcequotas/shop/q", quota);
    member.all("put /registry/namespaces/other k8s:enc:a:v1:k:1; put /registry/namespaces/shop k8s:enc:a:v1:k:2");
    member.all("del /registry/resourcequotas/shop/q; del /registry/namespaces/shop");
    let shown = member.ctl("undo --kubernetes-namespace shop --to 4");
    assert_has(&shown, &["resourcequotas/ that are unencrypted: 1.", "the namespace is encrypted"]);
    assert_has(&member.ctl(command_of(&shown)), &["Written: 2."]);
}

#[test]
fn custom_resource_and_definition_never_return_without_the_others_version() {
    let member = Member::start("");
    let definition = "/t/apiextensions.k8s.io/customresourcedefinitions/certs.a.io";
    let define = |version: &str| {
        let value = serde_json::json!({
            "apiVersion": "apiextensions.k8s.io/v1beta1",
            "kind": "CustomResourceDefinition",
            "spec": { "versions": [{ "name": version }] },
            "status": { "storedVersions": [version] },
        });
        member.ctl(&format!("put {definition} {value}"));
    };
    define("v0");
    member.ctl(r#"put /t/a.io/certs/web {"apiVersion":"a.io/v0","kind":"Cert"}"#);
    member.ctl("del /t/a.io/certs/web");
    define("v1");
    let shown = member.ctl("undo /t/ --prefix --to 3");
    let reasons = ["version v0, which its definition has dropped", "lacks the version v1"];
    assert_has(&shown, &reasons);
    assert_has(&shown, &["objects of Kubernetes: 2.", "ctl undo --kubeconfig"]);
    assert_has(&member.refusal(command_of(&shown)), &[reasons[0], reasons[1], "Written: 0."]);
    member.ctl(&format!("del {definition}"));
    assert_has(&member.ctl(command_of(&member.ctl("undo --prefix /t/ --to 3"))), &["Written: 2."]);
}

#[test]
fn key_and_prefix_are_told_apart() {
    let member = Member::start("");
    member.all("put /p/a 1; del /p/a");
    assert_has(&member.ctl("undo /p/ --to 2"), &["nothing to undo", "--prefix includes"]);
    for line in ["undo /p/ --prefix /q/ --to 2", "undo --prefix --to 2"] {
        assert_has(&member.refusal(line), &["give one prefix"]);
    }
}

#[test]
fn undo_that_only_deletes_keeps_within_the_quota() {
    let member = Member::start("--quota-backend-bytes=1000000");
    member.ctl("put /q 1");
    for key in ["a", "b", "c"] {
        member.ctl_with(&format!("put /p/{}", key.repeat(100_000)), "v");
    }
    let shown = member.ctl("undo --prefix /p/ --to 2 --limit 0");
    assert_has(&member.refusal(command_of(&shown)), &["would stop all writes"]);
    assert_eq!(member.revision(), 5);
}

#[test]
fn kubernetes_namespace_returns_as_before_its_deletion_began() {
    let member = Member::start("--max-txn-ops=1 --archive-to=archive --archive-interval=200ms");
    let lists = |text| member.call("backup list archive", "").1.contains(text);
    wait_until("the archive begins", || lists("revision 1 to"));
    let put = |path: &str, kind: &str, more: &str| {
        member.ctl(&format!(r#"put /registry/{path} {{"apiVersion":"v1","kind":"{kind}"{more}}}"#));
    };
    let mark = r#","metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"}"#;
    put("namespaces/shop", "Namespace", "");
    put("persistentvolumeclaims/shop/a", "PersistentVolumeClaim", "");
    put("persistentvolumes/a", "PersistentVolume", r#","spec":{"claimRef":{"namespace":"shop"}}"#);
    put("secrets/shop/a", "Secret", "");
    let before = member.pairs("/registry/");
    put("pods/mall/a", "Pod", "");
    put("pods/shop/ended", "Pod", "");
    put("pods/shop/ended", "Pod", mark);
    put("namespaces/mall", "Namespace", "");
    put("pods/shop/ended", "Pod", mark);
    let undo = "undo --kubernetes-namespace shop --only-deleted --to";
    let early = member.ctl("undo --kubernetes-namespace shop --to 9");
    assert_has(&early, &["As before their deletion began: 1,"]);
    put("namespaces/shop", "Namespace", mark);
    assert_has(&member.refusal(command_of(&early)), &["the namespace is terminating"]);
    member.all("del /registry/secrets/shop/a; compaction 12");
    put("namespaces/shop", "Namespace", mark);
    wait_until("the archive has all", || lists("to 13\n"));
    assert_has(&member.refusal(&format!("{undo} 10 --from archive")), &["still terminating"]);
    member.ctl("del /registry/ --prefix");
    assert_has(&member.refusal(&format!("{undo} 14")), &["did not exist at revision 14"]);
    assert_has(&member.ctl("undo /registry/namespaces/shop --to 13"), &["Skip terminating: 1,"]);

    let refusal = member.refusal(&format!("{undo} 13"));
    assert_has(&refusal, &["reaches back to revision 12"]);
    let shown = member.ctl(command_of(&refusal));
    assert_has(
        &shown,
        &["to revision 10 ", "deletion began\n", "Bring back: 4\nSkip terminating: 1,"],
    );
    member.ctl(command_of(&shown));
    assert_eq!(member.pairs("/registry/"), before);
    let written = ["secrets/shop/a", "persistentvolumes/a", "namespaces/shop"].map(|path| {
        member.json(&format!("get /registry/{path}"))["kvs"][0]["mod_revision"].clone()
    });
    assert_eq!(written, [16, 17, 18]);
}

#[test]
fn objects_do_not_return_to_be_deleted_or_erased() {
    let member = Member::start("");
    let put = |path: &str, kind: &str, more: &str| {
        member.ctl(&format!(r#"put /registry/{path} {{"apiVersion":"v1","kind":"{kind}"{more}}}"#));
    };
    let claim = r#""claimRef":{"namespace":"shop","name":"a","uid":"1"}"#;
    let spec = format!(r#","spec":{{{claim},"persistentVolumeReclaimPolicy":"Delete"}}"#);
    put("namespaces/shop", "Namespace", "");
    put("persistentvolumeclaims/shop/a", "PersistentVolumeClaim", r#","metadata":{"uid":"1"}"#);
    put("persistentvolumes/a", "PersistentVolume", &spec);
    member.ctl("del /registry/persistent --prefix");
    let refusal = |shown: &str| member.refusal(command_of(shown));
    let volume = member.ctl("undo /registry/persistentvolumes/a --to 4");
    assert_has(&refusal(&volume), &["would erase this volume", "Written: 0."]);

    let whole = "undo --kubernetes-namespace shop --to 4";
    let early = member.ctl(whole);
    member.ctl("del /registry/namespaces/shop");
    assert_has(&refusal(&early), &["the namespace is deleted"]);
    put("namespaces/shop", "Namespace", r#","metadata":{"deletionTimestamp":"now"}"#);
    let alone = member.ctl("undo --prefix /registry/persistent --to 4");
    for said in [&alone, &refusal(&alone)] {
        assert_has(said, &["the namespace is terminating"]);
    }
    assert_has(&refusal(&member.ctl(whole)), &["Written: 3.", "repeat the undo"]);
    let written =
        |path| member.json(&format!("get /registry/{path}"))["kvs"][0]["mod_revision"].clone();
    assert_eq!(written("namespaces/shop"), written("persistentvolumeclaims/shop/a"));

    for (name, owner) in [("x", ""), ("y", "x"), ("z", "y")] {
        let owners = format!(r#""ownerReferences":[{{"name":"{owner}","uid":"{owner}"}}]"#);
        let group = if owner.is_empty() { "owners" } else { "owned" };
        put(
            &format!("{group}/shop/{name}"),
            "Thing",
            &format!(r#","metadata":{{"uid":"{name}",{owners}}}"#),
        );
    }
    let undo = format!("undo --to {} --prefix /registry/", member.revision());
    member.ctl("del /registry/owne --prefix");
    let owned = member.ctl(&format!("{undo}owned"));
    assert_has(&owned, &["will be refused: 2."]);
    assert_has(&refusal(&owned), &["its owner is gone", "Written: 0."]);
    member.ctl(command_of(&member.ctl(&format!("{undo}owners"))));
    assert_has(&member.ctl(command_of(&owned)), &["Written: 2."]);
    put("owners/shop/x", "Thing", r#","metadata":{"uid":"new"}"#);
    assert_has(&member.refusal(&undo), &["created anew since: 1, such as /registry/owners/shop/x"]);
}

#[test]
fn undo_attaches_living_leases_and_obeys_permissions() {
    let member = Member::start("--bcrypt-cost=4");
    let [alive, gone, ending] = [(); 3].map(|()| member.lease());
    for (key, lease) in [("alive", &alive), ("gone", &gone), ("ending", &ending)] {
        member.ctl(&format!("put /p/{key} 1 --lease {lease}"));
    }
    member.all(&format!("del /p/ --prefix; lease revoke {gone}"));
    member.ctl(&format!("put /p/new 1 --lease {alive}"));
    let shown = member.ctl("undo --prefix /p/ --to 4");
    assert_has(&shown, &["Skip leased: 3,"]);
    assert_has(&member.ctl(command_of(&shown)), &["Written: 0. Already done: 0. Left out: 1."]);
    assert_eq!(member.temporary_files().len(), 1, "the plan has the value that was left out");
    let shown = member.ctl("undo --prefix /p/ --to 4 --only-deleted --live-leases");
    assert_has(&shown, &["Bring back: 2\nLeave out: 1,", &format!("{gone} (gone)")]);
    member.ctl(&format!("lease revoke {ending}"));
    let outcome = member.refusal(command_of(&shown));
    assert_has(&outcome, &["Refused /p/ending: its lease", "Left out: 1. Refused: 1."]);
    assert_has(&member.ctl(&format!("{} --without-lease", command_of(&shown))), &["Written: 2."]);
    member.ctl(&format!("lease revoke {alive}"));
    assert_eq!(member.pairs("/p/"), "/p/ending 1 /p/gone 1");

    let line = format!("undo --prefix /p/ --to {} --user ann:pw", member.revision());
    member.all(
        "del /p/ --prefix; user add root:pw; user add ann:pw; role add r; user grant-role ann r; \
         user grant-role root root; auth enable",
    );
    assert_has(&member.refusal(&line), &["permission denied"]);
    member.ctl("--user root:pw role grant-permission r read /p/ --prefix");
    let shown = member.ctl(&line);
    assert_has(&shown, &["you may not write all of this range"]);
    assert_has(command_of(&shown), &["--user ann undo"]);
    let apply = format!("{} --password pw", command_of(&shown));
    assert_has(&member.refusal(&apply), &["permission denied", "To resume it"]);
    member.ctl("--user root:pw role grant-permission r readwrite /p/ --prefix");
    assert!(!member.ctl(&line).contains("you may not write"));
    assert_has(&member.ctl(&apply), &["Written: 2."]);
}

#[test]
fn undo_keeps_within_its_limits_and_the_servers() {
    let member = Member::start("--max-txn-ops=2000");
    put_keys(&member.endpoint, (0..2000).map(|number| format!("/p/{number:04}")));
    for number in 0..9 {
        member.ctl_with(&format!("put /p/large{number}"), &"v".repeat(1 << 20));
    }
    let before = member.ctl("get /p/ --prefix");
    member.ctl("del /p/ --prefix");
    let shown = member.ctl("undo --prefix /p/ --to 11");
    assert_has(&shown, &["Not listed: 1989;", "Bring back: 2009\n"]);
    member.ctl(command_of(&shown));
    assert_eq!(member.ctl("get /p/ --prefix"), before);
    assert_eq!(member.revision(), 12 + 32 + 9, "batches of 64 keys, and large keys alone");

    let strict = Member::start("--max-txn-ops=5 --max-request-bytes=2000");
    member.all("del /p/large1 /p/m; del /p/0020 /p/l; snapshot save a.db");
    let from = format!("undo --prefix /p/ --from {}/a.db", member.home.path().display());
    let shown = strict.ctl(&from);
    assert_has(&shown, &["ANOTHER CLUSTER"]);
    let elsewhere = format!("undo --apply {}", shown.split_whitespace().last().unwrap());
    assert_has(&member.refusal(&elsewhere), &["the plan is for cluster"]);
    assert_has(&strict.refusal(command_of(&shown)), &["Refused /p/large0", "Written: 20."]);
    assert_has(&strict.ctl(&format!("{from} --to 2")), &["Bring back: 1980\n"]);
    assert_has(&strict.refusal(&format!("{from} --to 99")), &["has the revisions 1 to 55"]);
}

#[test]
fn archive_has_the_compacted_changes_with_their_authors() {
    let home = tempfile::tempdir().unwrap();
    assert_eq!(called(quorate().current_dir(&home).args(["backup", "keygen", "k"])).0, Some(0));
    let flags = "--archive-to=archive --archive-interval=200ms --backup-encrypt-to=k.pub";
    let member = Member::start_in(home, flags);
    let lists = |text| member.call("backup list archive", "").1.contains(text);
    wait_until("the archive begins", || lists("revision 1 to"));
    member.all("put /p/a 1; put /p/a 2; del /p/a");
    let changes = member.ctl("history /p/a --values");
    member.all("put /q 1; compaction 5; put /q 2");
    wait_until("the archive has all", || lists("to 6\n"));
    assert_eq!(member.ctl("history /p/a"), "");

    assert_has(&member.refusal("history /p/a --from archive"), &["--decrypt-with"]);
    let from = "--from archive --decrypt-with k.key";
    assert_eq!(member.ctl(&format!("history /p/a --values {from}")), changes);
    assert_eq!(member.ctl(&format!("history /p/a --values --since @1 {from}")), changes);
    assert_eq!(member.ctl(&format!("history /p/a --since 3 {from}")).lines().count(), 2);
    assert_has(&member.refusal(&format!("undo --prefix /p/ {from}")), &["with --to or --copy"]);
    let shown = member.ctl(&format!("undo --prefix /p/ --to 3 {from}"));
    assert!(!shown.contains("Warning"), "{shown}");
    member.ctl(command_of(&shown));
    assert_eq!((member.pairs("/p/").as_str(), member.temporary_files().len()), ("/p/a 2", 0));
}
