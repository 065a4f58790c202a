//! Usage errors (exit code 2), help, completions, manual pages and versions.

use std::{os::unix::fs::symlink, process::Command};

use crate::process::{quorate, text};

/// Exit code, standard output and standard error of one call.
pub(crate) fn called(command: &mut Command) -> (Option<i32>, String, String) {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn wrong_use_names_what_is_wrong() {
    for (line, named) in [
        ("", "Usage: quorate"),
        ("serve", "unknown command serve; did you mean server?"),
        ("put a b", "did you mean quorate ctl put?"),
        ("server --data-dri x", "did you mean --data-dir?"),
        ("ctl get a --prefx", "'--prefix'"),
        ("completion tcsh", "bash"),
        ("server --no-such-flag", "unknown flag --no-such-flag"),
        #[cfg(not(feature = "mutants"))]
        ("server --break=stale-reads", "unknown flag --break"),
        #[cfg(not(feature = "mutants"))]
        ("server --power-cut=true", "unknown flag --power-cut"),
        ("server --snapshot-count=many", "invalid value \"many\" for --snapshot-count"),
        ("server --config-file /nowhere", "--config-file /nowhere"),
        ("demo --nodes many", "many"),
        ("demo --nodes 10", "10"),
        ("ctl frobnicate", "frobnicate"),
    ] {
        let (code, stdout, stderr) = called(quorate().args(line.split_whitespace()));
        assert_eq!(code, Some(2), "{line}: {stderr}");
        assert_eq!(stdout, "", "{line}");
        assert!(stderr.contains(named), "{line}: {stderr}");
    }
}

#[test]
fn bash_completes_commands_and_flags() {
    let script = r#"source <("$0" completion bash)
        COMP_WORDS=(quorate "$@") COMP_CWORD=$#
        _quorate quorate "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        echo "${COMPREPLY[*]}""#;
    for (typed, completed) in [
        ("se", "server"),
        ("server --data-d", "--data-dir"),
        ("ctl member rep", "replace"),
        ("snapshot restore --bump", "--bump-revision"),
    ] {
        let mut bash = Command::new("bash");
        bash.args(["-c", script, env!("CARGO_BIN_EXE_quorate")]).args(typed.split(' '));
        let (_, stdout, stderr) = called(&mut bash);
        assert_eq!(stdout.trim(), completed, "{stderr}");
    }
}

#[test]
fn every_listed_command_runs_and_has_a_manual_page() {
    let home = tempfile::tempdir().unwrap();
    assert_eq!(called(quorate().arg("manual").arg(home.path())).0, Some(0));
    let page = |name: &str| std::fs::read_to_string(home.path().join(name)).unwrap();
    let (_, usage, _) = called(quorate().arg("help"));
    for line in usage.lines().filter(|line| line.starts_with("  ")) {
        let command = line.split_whitespace().next().unwrap();
        assert_eq!(called(quorate().args([command, "--help"])).0, Some(0), "{command}");
        assert!(page(&format!("quorate-{command}.1")).contains(".SH SYNOPSIS"));
    }
    assert!(page("quorate-server.1").contains(r"initial\-cluster"));
    assert!(page("quorate-ctl-member-add.1").contains(r"peer\-urls"));
}

#[test]
fn a_link_named_etcd_is_a_server_with_four_lines_of_version() {
    let home = tempfile::tempdir().unwrap();
    let link = home.path().join("etcd");
    symlink(env!("CARGO_BIN_EXE_quorate"), &link).unwrap();
    for flag in ["--version", "-version"] {
        let (code, stdout, _) = called(Command::new(&link).arg(flag));
        let lines: Vec<&str> = stdout.lines().collect();
        assert_eq!(code, Some(0));
        assert_eq!(lines.len(), 4, "{stdout}");
        assert_eq!(lines[0], "etcd Version: 3.7.1");
        for (line, begin) in
            lines.iter().zip(["etcd ", "Git SHA: ", "Go Version: ", "Go OS/Arch: "])
        {
            assert!(line.starts_with(begin), "{line}");
        }
    }
    let mut other = Command::new(&link);
    let (_, stdout, _) = called(other.arg("--version").env("ETCD_REPORTED_VERSION", "3.6.5"));
    assert!(stdout.starts_with("etcd Version: 3.6.5\n"), "{stdout}");
    let (code, _, stderr) = called(Command::new(&link).arg("--no-such-flag"));
    assert_eq!(code, Some(2));
    assert!(stderr.contains("--no-such-flag"), "{stderr}");
    let (code, stdout, _) = called(Command::new(&link).arg("--help"));
    assert_eq!(code, Some(0));
    assert!(stdout.contains("--initial-cluster "), "{stdout}");
}

#[test]
fn a_server_that_can_not_start_says_why() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("file");
    std::fs::write(&file, "not a directory").unwrap();
    let data_dir = format!("--data-dir={}", text(&file));
    let (code, _, stderr) = called(quorate().args(["server", &data_dir]));
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains(&format!("{} is not a directory", text(&file))), "{stderr}");
}

#[test]
fn explain_prints_the_page_of_a_code() {
    let explain = |words: &[&str]| quorate().arg("explain").args(words).output().unwrap();
    let page = String::from_utf8(explain(&["no-leader"]).stdout).unwrap();
    assert!(page.starts_with("# no-leader\n") && page.contains("What to do"), "{page}");
    assert!(String::from_utf8(explain(&[]).stdout).unwrap().contains("\nno-leader\n"));
    let finding = String::from_utf8(explain(&["clock-skew"]).stdout).unwrap();
    assert!(finding.starts_with("# clock-skew\n") && finding.contains("NTP"), "{finding}");
    let wrong = explain(&["no-leeder"]);
    assert_eq!(wrong.status.code(), Some(2));
    assert!(String::from_utf8(wrong.stderr).unwrap().contains("did you mean no-leader?"));
}

#[test]
fn explain_knows_the_terms_of_etcd() {
    for (words, codes) in [
        ("NOSPACE", "out-of-quota"),
        ("memberID:7 alarm:CORRUPT", "members-differ"),
        ("mvcc: database space exceeded", "out-of-quota"),
        ("ErrCompacted", "revision-unavailable"),
        ("rpctypes.ErrGRPCNoSpace", "out-of-quota"),
        ("errleasenotfound", "lease-not-found"),
        ("Error: etcdserver: Request Timed Out", "timed-out"),
        ("no leader", "no-leader"),
        ("slow fdatasync", "disk-slow"),
        ("apply request took too long", "disk-slow member-behind"),
        ("...", ""),
    ] {
        let (exit, page, _) = called(quorate().arg("explain").args(words.split(' ')));
        let titles: Vec<_> = page.lines().filter_map(|it| it.strip_prefix("# ")).collect();
        assert_eq!(titles.join(" "), codes, "{words}");
        assert_eq!(exit, Some(if codes.is_empty() { 2 } else { 0 }), "{words}");
    }
    let (_, _, stderr) = called(quorate().args(["explain", "NOSPCE"]));
    assert!(stderr.contains("did you mean nospace?"), "{stderr}");
}

#[test]
fn help_of_a_verb_points_to_the_global_flags() {
    let help = |line: &str| {
        let (_, stdout, stderr) = called(quorate().args(line.split(' ')));
        stdout + &stderr
    };
    for (line, own) in [
        ("ctl put --help", "--prev-kv"),
        ("ctl --endpoints a:1 put -h", "Examples:"),
        ("ctl help member add", "--peer-urls"),
        ("ctl lease --help", "keep-alive"),
        ("ctl endpoint status --help", "--cluster"),
        ("ctl raw get --help", "--api-version"),
        ("top --help", "--interval"),
        ("bench --help", "Kinds of load"),
        ("import --help", "--etcd-wal-dir"),
        ("backup save --help", "--write-out"),
    ] {
        let text = help(line);
        assert!(text.contains(own) && !text.contains("--dial-timeout"), "{line}: {text}");
        assert_eq!(text.matches("see quorate ctl --help").count(), 1, "{line}: {text}");
    }
    assert!(help("ctl --help").contains("--dial-timeout"));
    assert!(!help("backup list --help").contains("quorate ctl --help"));
}
