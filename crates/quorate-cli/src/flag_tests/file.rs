//! Flags in a configuration file and beside it.

use std::fs;

use quorate_cli_common::flags::secrets;
use quorate_daemon::flags::{Action, Settings, table::Protects, variable};

use super::{all_flags, read};

fn started(bytes: &[u8], line: &str, variables: &[(&str, &str)]) -> Result<Settings, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    let mut arguments = vec!["--config-file".into(), file.path().into()];
    arguments.extend(line.split_whitespace().map(Into::into));
    let variables = variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
    match read("etcd", arguments, variables)? {
        Action::Serve(settings) => Ok(*settings),
        other @ (Action::Help(_) | Action::Version(_)) => panic!("{other:?}"),
    }
}

fn problem(text: &str) -> String {
    started(text.as_bytes(), "", &[]).expect_err(text)
}

#[test]
fn no_protecting_flag_is_dropped_beside_a_file_or_misspelt_in_it() {
    for flag in all_flags().filter(|flag| flag.protects >= Protects::Data) {
        let name = flag.name;
        let value = if flag.default == "'true'" { "false" } else { "true" };
        for problem in [
            started(b"name: a", &format!("--{name}={value}"), &[]).unwrap_err(),
            started(b"name: a", "", &[(&variable(name), value)]).unwrap_err(),
            problem(&format!("{name}_: {value}")),
        ] {
            assert!(problem.contains("would not be in force"), "{name}: {problem}");
        }
    }
    for text in ["backup-encrypt: keys", "require-signed-request: true", "enable-consol: false"] {
        assert!(problem(text).contains("restricts access"), "{text}");
    }
}

#[test]
fn no_message_shows_a_secret() {
    let pem = "-----BEGIN PRIVATE KEY-----hunter2";
    let values =
        ["http://ann:hunter2@a:1", "a=http://ann:hunter2,x@a:1", "http://a:1?t=hunter2", pem];
    let secret = |flag: &str| secrets::is_secret(flag, "");
    let told = |outcome: Result<Settings, String>| match outcome {
        Ok(settings) => format!("{:?} {:?}", settings.warnings, settings.effective),
        Err(problem) => problem,
    };
    let direct = |arguments: &[&str], variable: (&str, &str)| {
        let arguments = arguments.iter().map(Into::into).collect();
        told(read("etcd", arguments, vec![(variable.0.into(), variable.1.into())]).map(|asked| {
            if let Action::Serve(settings) = asked { *settings } else { panic!("{asked:?}") }
        }))
    };
    let mut messages = Vec::new();
    for flag in all_flags().map(|flag| flag.name) {
        let is_url =
            flag.ends_with("-urls") || ["initial-cluster", "discovery-proxy"].contains(&flag);
        let values: &[&str] = match flag {
            _ if secret(flag) => &["hunter2", "jwt,hunter2", "jwt,priv-key=hunter2"],
            _ if is_url || flag.ends_with("key-file") => &values[if is_url { 0 } else { 3 }..],
            _ => &[],
        };
        for value in values {
            let given = format!("--{flag}={value}");
            let variable = variable(flag);
            messages.extend([
                told(started(format!("{flag}: '{value}'\n{flag}: '{value}2'").as_bytes(), "", &[])),
                told(started(b"name: a", "", &[(&variable, value)])),
                direct(&[&given, &format!("{given}2")], (&variable, value)),
            ]);
        }
    }
    for arguments in [
        &["--discovery-password", "my", "hunter2"][..],
        &["--discovery-password hunter2"],
        &["discovery-password=hunter2"],
        &["--discovery-pasword=hunter2"],
    ] {
        messages.push(direct(arguments, ("ETCD_ROOT_PASSWORD", "hunter2")));
    }
    for text in
        ["{discovery-password:hunter2, a: b}", "discovery-password: \"hunter2", "a: *hunter2"]
    {
        messages.push(told(started(text.as_bytes(), "", &[])));
    }
    messages.retain(|message| message.contains("hunter2"));
    assert_eq!(messages, [""; 0]);
}
