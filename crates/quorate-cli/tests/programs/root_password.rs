//! The variables by which etcd's container images ask for authentication.

use rustix::process::Signal;

use crate::process::{
    Program, cluster_flag, ctl, ctl_at_last, free_ports, local_url, port_flags, quorate,
    signing_flags,
};

const PASSWORD: (&str, &str) = ("ETCD_ROOT_PASSWORD", "secret");
const FORBIDS_NONE: (&str, &str) = ("ALLOW_NONE_AUTHENTICATION", "no");

#[test]
fn member_with_an_images_variable_never_starts_without_authentication() {
    for (mode, names) in [("raft", "a"), ("bft", "a,b,c,d")] {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let keys = Program::start_in(home, &format!("pki init pki --members {names}"));
        assert!(keys.ended().0.success());
        let members: Vec<_> = names.split(',').map(|name| (name, free_ports())).collect();
        let all = cluster_flag(members.clone());
        let start = |(name, port): (&str, u16), (variable, value): (&str, &str)| {
            let keys = if mode == "bft" { signing_flags(name) } else { String::new() };
            let line = format!(
                "server --name={name} --log-level=error --bcrypt-cost=4 --consensus={mode} {keys} \
                 {all} {}",
                port_flags(port)
            );
            let words = line.split_whitespace();
            Program::spawn(quorate().current_dir(home).args(words).env(variable, value))
        };
        let first = members[0];
        let at = &local_url(first.1);
        let _others: Vec<_> = members[1..].iter().map(|it| start(*it, PASSWORD)).collect();
        let member = start(first, PASSWORD);
        ctl_at_last(at, &["--user=root:secret", "put", "key", "value"]);
        assert!(ctl(at, &["get", "key"]).unwrap_err().contains("user name is empty"));
        assert!(member.end(Signal::TERM).success());

        let member = start(first, FORBIDS_NONE);
        ctl_at_last(at, &["--user=root:secret", "auth", "disable"]);
        assert!(member.end(Signal::TERM).success());
        for variable in [PASSWORD, FORBIDS_NONE] {
            let (status, log) = start(first, variable).ended();
            let refusal = format!("{} asks for authentication", variable.0);
            assert!(!status.success() && log.contains(&refusal), "{mode}: {log}");
        }
    }
}
