//! The errors of the advice verbs.

use quorate_test_support::Wait;

use crate::process::{cluster, ctl, quorate};

/// Waits until the member answers, with this error.
fn wait_refused(endpoint: &str, line: &str, error: &str) {
    let words = line.split(' ').collect::<Vec<_>>();
    let wait = Wait::begin();
    loop {
        let said = ctl(endpoint, &words).unwrap_err();
        if said.contains(&format!("Error: {error}")) {
            return;
        }
        wait.pause(format_args!("{line}: {said}"));
    }
}

#[test]
fn refusals_name_their_cause_without_a_code_of_grpc() {
    let home = tempfile::tempdir().unwrap();
    let (_members, endpoint) = cluster(home.path(), &["one"], |_| String::new());
    wait_refused(&endpoint, "recovery why 1", "there is no recovery 1");
    let unknown = r#"no member has the name or ID "77": there are one"#;
    wait_refused(&endpoint, "advice status --member 77", unknown);
}

#[test]
fn byzantine_safe_mode_says_that_it_has_no_adviser() {
    let home = tempfile::tempdir().unwrap();
    let init = ["pki", "init", "pki", "--members=a,b,c,d"];
    assert!(quorate().current_dir(home.path()).args(init).output().unwrap().status.success());
    let (_members, endpoint) = cluster(home.path(), &["a", "b", "c", "d"], |name| {
        format!(
            "--consensus=bft --trusted-root-file=pki/root.pub \
             --signing-key-file=pki/members/{name}/signing.key \
             --signing-cert-file=pki/members/{name}/signing.crt"
        )
    });
    wait_refused(&endpoint, "advice status", "--consensus bft has no adviser");
}
