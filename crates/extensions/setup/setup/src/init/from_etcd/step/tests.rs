use serde_json::json;

use super::{majority::MemberList, *};
use crate::init::from_etcd::tests::{DEBIAN, VARIABLES, kubeadms_pod, of_debian, plan};

fn parse(text: &str) -> Configuration {
    Configuration::parse(text, "test").unwrap()
}

/// The plan for Debian's unit, and the text of its standby.
fn of_unit() -> (Planned, String) {
    let files = of_debian(DEBIAN, VARIABLES).unwrap();
    let planned = Planned::parse(&files["quorate.yaml"], &files["finished.yaml"]).unwrap();
    (planned, files["quorate.yaml"].clone())
}

/// The texts of the plan for kubeadm's pod.
struct HandOver {
    standby: String,
    finished: String,
    manifest: String,
    own: String,
    kubeadm: String,
}

impl HandOver {
    fn new() -> Self {
        let files = plan(&[("etcd.yaml", &kubeadms_pod())], Some("r/quorate:1.2.3")).unwrap();
        Self {
            standby: files["quorate.yaml"].clone(),
            finished: files["finished.yaml"].clone(),
            manifest: files["etcd.yaml"].clone(),
            own: files["quorate.json"].clone(),
            kubeadm: format!("kind: ClusterConfiguration\n{}", files["kubeadm.yaml"]),
        }
    }

    fn planned(&self) -> Planned {
        Planned::parse(&self.standby, &self.finished).unwrap()
    }

    /// What the manifest lacks, with `flags` added to its command, for the file `installed`.
    fn lacking(&self, installed: &str, flags: &str) -> String {
        let last = r#""--enable-console=false""#;
        let manifest = pod(&self.manifest.replace(last, &format!("{last}{flags}")));
        hand_over::lacking(&self.planned(), &parse(installed), &manifest).join("\n")
    }
}

fn pod(text: &str) -> Value {
    first_document(text, "test").unwrap()
}

#[test]
fn finish_keeps_what_the_operator_has_changed() {
    let (planned, standby) = of_unit();
    let lists = "cors:\n  - a.example # why\nhost-whitelist:\n- a.example\n- b.example";
    for (installed, changed) in [
        (standby.clone(), ""),
        (standby.replace('\n', "\r\n"), ""),
        (format!("\u{feff}---\n{}... # end\n", standby.replace('"', "'")), ""),
        (standby.replace('"', ""), ""),
        (format!("{standby}standby-other:\n  - item\n"), ""),
        (format!("{standby}{lists}"), "cors host-whitelist"),
        (standby.replace("\"256\"", "999"), "max-txn-ops"),
        (standby.replace("\nenable-console", "\n#enable-console"), "enable-console"),
    ] {
        assert_eq!(parse(&installed).stage(), "standby");
        assert!(planned.changed_addresses(&parse(&installed)).is_empty());
        let text = planned.finish(&parse(&installed)).unwrap();
        let finished = parse(&text);
        assert_eq!(finished.stage(), "finished");
        assert_eq!(planned.compare(&finished, &parse(&standby)).join(" "), changed);
        assert_eq!(planned.changed(&finished).join(" "), changed, "{text}");
        assert_eq!(finished.text("initial-cluster-state").unwrap(), "existing");
        assert_eq!(text.contains(lists), installed.contains(lists));
    }
}

#[test]
fn finish_refuses_a_file_whose_lines_are_not_its_settings() {
    let (planned, standby) = of_unit();
    let indented = standby.replace('\n', "\n  ");
    let quoted = format!("{standby}cors: \"a,\nstandby-b: c,\nd\"\n");
    for text in [pod(&standby).to_string(), indented, quoted] {
        let finished = Configuration::parse(&text, "test").and_then(|it| planned.finish(&it));
        assert!(finished.is_err(), "{text}");
    }
}

#[test]
fn changed_address_is_left_to_the_operator() {
    let (planned, standby) = of_unit();
    for key in ["listen-client-urls", "listen-takeover-urls", "advertise-client-urls"] {
        let line = format!("\n{key}: \"");
        let installed = parse(&standby.replace(&line, &format!("{line}https://other:1,")));
        assert_eq!(planned.changed_addresses(&installed), [key]);
        assert_eq!(planned.compare(&installed, &parse(&standby)), [key]);
    }
}

#[test]
fn name_and_token_identify_a_member() {
    let own = parse("name: a\ninitial-cluster-token: t");
    assert!(
        own.other_identity(&parse(r#"{"name": "a", "initial-cluster-token": "t"}"#)).is_empty()
    );
    assert_eq!(own.other_identity(&parse("name: b")), ["initial-cluster-token", "name"]);
    assert_eq!(parse("name: default").stage(), "none");
}

#[test]
fn hand_over_names_what_the_manifest_lacks() {
    let plan = HandOver::new();
    for (line, flags, lacking) in [
        ("", "", ""),
        ("metrics: extensive", "", r#"set the flag "--metrics=extensive""#),
        ("metrics: extensive", r#", "-metrics", "extensive""#, ""),
        ("metrics: a", r#", "--metrics=a", "--metrics=b""#, r#"set the flag "--metrics=a""#),
        ("metrics: a", "# \"--metrics=a\"", r#"set the flag "--metrics=a""#),
        ("cors: [a$, b] # it's why", "", r#"set the flag "--cors=a$$,b""#),
        ("cors: [a$, b]", r#", "--cors=a$$,b""#, ""),
        ("client-cert-auth: yes", r#", "--client-cert-auth""#, ""),
        (
            "watch-progress-notify-interval: 7",
            "",
            r#"set the flag "--watch-progress-notify-interval=7ns""#,
        ),
        (
            "watch-progress-notify-interval: ''",
            "",
            r#"remove the flag "--experimental-watch-progress-notify-interval=5s", with its value"#,
        ),
        ("client-crl-file: /pki/crl", r#", "--client-crl-file=/pki/crl""#, ""),
        ("client-crl-file: /pki2/crl", r#", "--client-crl-file=/pki2/crl""#, "mount /pki2/crl"),
        ("auth-token: a,key=/other", r#", "--auth-token=a,key=/other""#, "mount /other"),
    ] {
        assert_eq!(plan.lacking(&format!("{}{line}\n", plan.finished), flags), lacking, "{line}");
    }
    for unclear in ["no", "['a,b']", "\n  inner: a"] {
        let lacking = plan.lacking(&format!("{}cors: {unclear}\n", plan.finished), "");
        assert!(lacking.contains("first write cors"), "{unclear}: {lacking}");
    }
    let variable = r#", "--metrics=a"], "env": [{"name": "ETCD_METRICS"}"#;
    let lacking = plan.lacking(&format!("{}metrics: a\n", plan.finished), variable);
    assert_eq!(lacking, "remove the variable ETCD_METRICS");
}

#[test]
fn hand_over_refuses_another_member_or_a_loss() {
    let plan = HandOver::new();
    let check = |installed: &str, own: &str| {
        hand_over::check(&plan.planned(), &parse(installed), &pod(&plan.manifest), &pod(own))
    };
    check(&plan.finished, &plan.own).unwrap();
    for (line, words) in [
        ("name: db2", "another name"),
        ("initial-advertise-peer-urls: http://other:1", "another initial-advertise-peer-urls"),
        ("standby-of-etcd: http://other:1", "still a standby"),
        ("data-dir: /other", "the planned data-dir"),
        ("listen-peer-urls: http://other:1", "the planned listen-peer-urls"),
        ("metrics: extensive", "the new manifest lacks"),
    ] {
        let refusal = check(&format!("{}{line}\n", plan.finished), &plan.own).unwrap_err();
        assert!(refusal.to_string().contains(words), "{line}: {refusal}");
    }
    let with_variable = plan.own.replace("ETCD_DATA_DIR", "TZ");
    assert!(check(&plan.finished, &with_variable).unwrap_err().to_string().contains("variable TZ"));

    let dropped = |own: &str| hand_over::dropped_fields(&pod(&plan.manifest), &pod(own));
    assert_eq!(dropped(&plan.own), None);
    assert!(dropped(&plan.own.replace("100Mi", "8Gi")).unwrap().contains("container.resources"));
}

/// A `ConfigMap` as the API server stores it, with a binary field on either side of the entry.
fn in_protobuf(text: &str) -> Vec<u8> {
    let length = [text.len() % 0x80 + 0x80, text.len() / 0x80].map(|it| u8::try_from(it).unwrap());
    let head = b"k8s\0\xff{\"f:ClusterConfiguration\":{}}\x0a\x14ClusterConfiguration\x12";
    [head, &length[..], text.as_bytes(), b"\x1a\0\x22\0\n"].concat()
}

#[test]
fn kubeadm_must_keep_the_image_and_the_backups() {
    let right = HandOver::new().kubeadm;
    let in_json = |text: &str| json!({"data": {"ClusterConfiguration": text}}).to_string().into();
    let before_v1beta4 = "imageRepository: r/quorate\nkind: ClusterConfiguration\netcd: {local: \
                          {imageTag: 1.2.3, extraArgs: {archive-to: a, backup-encrypt-to: b}}}";
    for encode in [in_protobuf, in_json, |text: &str| text.into()] {
        let check = |text: &str| hand_over::check_kubeadm(&encode(text), "r/quorate", "1.2.3");
        assert_eq!(check(&right).unwrap(), None);
        assert_eq!(check(before_v1beta4).unwrap(), None);
        for (from, to, words) in [
            ("r/quorate", "r/quorate2", "lacks r/quorate"),
            ("imageTag", "# imageTag", "lacks 1.2.3"),
            ("name: archive-to", "name: archive-too", "lacks archive-to"),
            ("backup-encrypt-to", "other", "lacks backup-encrypt-to"),
            ("  local:", "  external: {}\n  local:", "external"),
            ("  local:", "  local: [", "correct kubeadm's configuration"),
        ] {
            let refusal = check(&right.replace(from, to)).unwrap_err().to_string();
            assert!(refusal.contains(words), "{to}: {refusal}");
        }
    }
    for unreadable in [&b""[..], b"k8s:enc:aescbc:v1:key:\xff"] {
        assert!(hand_over::check_kubeadm(unreadable, "r", "1").unwrap().is_some());
    }
}

#[test]
fn member_may_stop_only_while_the_others_are_a_majority() {
    for (voters, up, may_stop) in [
        (3, &[2, 3][..], true),
        (3, &[2], false),
        (3, &[2, 9], false),
        (4, &[2, 3], false),
        (5, &[2, 3, 4], true),
        (5, &[2, 3], false),
        (2, &[2], true),
        (2, &[], false),
        (1, &[], true),
    ] {
        // Member 9 is a learner. The balancer's URL leads to member 1.
        let members = (1..=voters).chain([9]).map(|id: u64| {
            let urls = ["balancer".to_owned(), id.to_string()];
            json!({"ID": id, "name": format!("db{id}"), "clientURLs": urls, "isLearner": id == 9})
        });
        let answer = json!({"header": {"member_id": 1}, "members": members.collect::<Vec<_>>()});
        let listed = MemberList::parse(answer.to_string().as_bytes()).unwrap();
        let responder_at =
            |url: &str| url.parse().map_or(Some(1), |id| up.contains(&id).then_some(id));
        assert_eq!(listed.check_stop("db1", responder_at).is_ok(), may_stop, "{up:?} of {voters}");
        assert!(listed.check_stop("other", responder_at).is_err());
    }
}

#[test]
fn drop_in_that_the_plan_has_not_read_is_refused() {
    let check = |paths| check_drop_ins("etcd.service", "a.conf/b.conf", paths);
    check("/etc/e.d/a.conf /run/e.d/b.conf /etc/e.d/zz-quorate.conf").unwrap();
    let refusal = check("/etc/e.d/a.conf /etc/e.d/ab.conf").unwrap_err().to_string();
    assert!(refusal.contains("has not read /etc/e.d/ab.conf"), "{refusal}");
}
