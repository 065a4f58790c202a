//! The variables by which etcd's container images ask for authentication.

use rustix::process::Signal;

use crate::process::{
    Program, ctl, ctl_at_last, free_ports, local_url, port_flags, quorate, signing_flags,
};

const PASSWORD: (&str, &str) = ("ETCD_ROOT_PASSWORD", "secret");
const FORBIDS_NONE: (&str, &str) = ("ALLOW_NONE_AUTHENTICATION", "no");

#[test]
fn member_with_an_images_variable_never_starts_without_authentication() {
    for mode in ["raft", "bft"] {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        assert!(Program::start_in(home, "pki init pki --members a").ended().0.success());
        let port = free_ports();
        let at = &local_url(port);
        let keys = if mode == "bft" { signing_flags("a") } else { String::new() };
        let line = format!(
            "server --name=a --bcrypt-cost=4 --consensus={mode} {keys} {}",
            port_flags(port)
        );
        let start = |(name, value): (&str, &str)| {
            Program::spawn(
                quorate().current_dir(home).args(line.split_whitespace()).env(name, value),
            )
        };
        let assert_refused = |variable: (&str, &str)| {
            let (status, log) = start(variable).ended();
            let refusal = format!("{} asks for authentication", variable.0);
            assert!(!status.success() && log.contains(&refusal), "{mode}: {log}");
        };
        assert_refused(FORBIDS_NONE);

        let member = start(PASSWORD);
        ctl_at_last(at, &["--user=root:secret", "put", "key", "value"]);
        assert!(ctl(at, &["get", "key"]).unwrap_err().contains("user name is empty"));
        assert!(member.end(Signal::TERM).success());

        let member = start(FORBIDS_NONE);
        ctl_at_last(at, &["--user=root:secret", "auth", "disable"]);
        assert!(member.end(Signal::TERM).success());
        assert_refused(PASSWORD);
    }
}
