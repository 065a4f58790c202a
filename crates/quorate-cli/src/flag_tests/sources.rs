//! Flags on the command line and in variables.

use quorate_daemon::flags::{Action, table::Protects};

use super::{all_flags, read};

fn asked(line: &str, variables: &[(&str, &str)]) -> Result<Action, String> {
    let arguments = line.split_whitespace().map(Into::into).collect();
    let variables = variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
    read("etcd", arguments, variables)
}

#[test]
fn flag_names_are_unique() {
    let mut names: Vec<&str> = all_flags().map(|flag| flag.name).collect();
    let count = names.len();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), count);
}

#[test]
fn stray_variable_stops_the_start_only_if_a_protection_would_be_lost() {
    let tls = "--cert-file c --key-file k --listen-metrics-urls https://127.0.0.1:1";
    for (line, name, value, is_refused) in [
        ("", "ETCD_CERTFILE", "client.pem", false),
        ("", "ETCD_PEER_KEYFILE", "client.key", false),
        (tls, "ETCD_KEYFILE", "client.key", false),
        (tls, "ETCD_CERT_FILE", "client.pem", false),
        ("--auto-tls", "ETCD_CERTFILE", "server.pem", true),
        ("", "ETCD_BACKUPKEEP", "30", false),
        ("--backup-dir b", "ETCD_BACKUPKEEP", "30", true),
        ("--backup-dir b --backup-keep 2", "ETCD_BACKUP_KEEP", "30", true),
        ("--backup-dir b", "ETCD_BACKUP_DIR", "other", false),
        ("--backup-dir b", "ETCD_BACKUPDIR", "other", false),
        ("", "ETCD_BACKUPDIR", "b", true),
        ("--backup-dir b", "ETCD_BACKUP_ENCRYPTTO", "keys", true),
        ("", "ETCD_CLIENT_CERTAUTH", "false", false),
        ("", "ETCD_CLIENT_CERTAUTH", "true", true),
        ("--host-whitelist a", "ETCD_HOSTWHITELIST", "a", false),
        ("--host-whitelist a,b", "ETCD_HOSTWHITELIST", "a", true),
    ] {
        let problem = asked(line, &[(name, value)]).err();
        assert_eq!(problem.is_some(), is_refused, "{name} beside {line}: {problem:?}");
        assert!(problem.is_none_or(|it| it.contains("would not be in force")));
    }
}

#[test]
fn every_flag_of_bytes_takes_a_unit_as_it_takes_the_number() {
    let flags: Vec<_> = all_flags().filter(|flag| flag.value_name == "BYTES").collect();
    assert!(flags.len() > 10);
    for flag in flags {
        let [plain, with_unit] = ["8388608", "8MiB"].map(|value| {
            match read("etcd", vec![format!("--{}={value}", flag.name).into()], Vec::new()) {
                Ok(Action::Serve(settings)) => Some(format!("{:?}", settings.server)),
                _ => None,
            }
        });
        assert_eq!(plain, with_unit, "{}", flag.name);
    }
}

#[test]
fn flags_that_sound_protective_are_declared_so() {
    let words = ["require", "trusted", "encrypt", "allowed", "crl", "policy", "cacert"];
    for flag in all_flags().filter(|flag| words.iter().any(|it| flag.name.contains(it))) {
        assert_eq!(flag.protects, Protects::Access, "{}", flag.name);
    }
}

#[test]
fn older_names_are_declared_like_their_flags() {
    for flag in all_flags() {
        let current = quorate_daemon::flags::table::find(flag.current_name()).unwrap();
        assert_eq!((flag.modes, flag.protects), (current.modes, current.protects), "{}", flag.name);
    }
}

#[test]
fn prerequisites_are_flags() {
    for name in all_flags().filter_map(|flag| flag.prerequisites).flatten() {
        assert!(quorate_daemon::flags::table::find(name).is_some(), "{name}");
    }
}
