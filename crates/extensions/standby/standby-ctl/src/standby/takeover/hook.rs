//! Runs the operator's command once for each member of the source.
//!
//! Names and addresses come from the source, so they reach the shell only as variables.

use std::{
    io,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use quorate_etcd_kv::standby::SourceMember as Member;

use super::source::host;

/// The interval at which running hooks are polled.
const POLL: Duration = Duration::from_millis(5);

/// A hook's shell, which is killed if it is dropped while it runs.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Both fail only if the process has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Fails if `$1` has wrong syntax, or if the word `$2` is given and names no command.
const EXAMINE: &str = r#"/bin/sh -n -c "$1" && case $2 in
    '') ;;
    */*) [ -f "$2" ] && [ -x "$2" ] ;;
    *) command -v "$2" >/dev/null ;;
esac"#;

/// Checks, without running `script`, that the shell can read it and finds its first command.
pub(super) fn examine(flag: &str, script: &str) -> anyhow::Result<()> {
    // Any other word needs the shell's expansion, or is no command. `name (` defines a function.
    let is_plain = |word: &&str| word.chars().all(|it| it.is_alphanumeric() || "_-./".contains(it));
    let mut words = script.split_whitespace();
    let first = words.next().filter(is_plain);
    let first = first.filter(|_| !words.next().is_some_and(|word| word.starts_with('(')));
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", EXAMINE, "sh", script, first.unwrap_or_default()]);
    let output = shell.output().with_context(|| format!("examine {flag}"))?;
    match String::from_utf8_lossy(&output.stderr).trim() {
        _ if output.status.success() => Ok(()),
        "" => bail!("{flag} cannot run: {} is no executable command", first.unwrap_or_default()),
        complaint => bail!("{flag} cannot run: {complaint}"),
    }
}

/// Runs `script` for all `members` side by side. `flag` names it in errors.
pub(super) async fn run(
    flag: &str,
    script: &str,
    members: &[Member],
    timeout: Duration,
) -> anyhow::Result<()> {
    let began = Instant::now();
    let start = |member| start(script, member).with_context(|| format!("run {flag}"));
    let running = members.iter().map(start).collect::<Result<Vec<_>, _>>()?;
    let mut failures = Vec::new();
    for (mut hook, member) in running.into_iter().zip(members) {
        let member = member.name.escape_debug();
        loop {
            match hook.0.try_wait().context("wait for a hook")? {
                Some(status) if status.success() => {}
                Some(status) => failures.push(format!("for {member} ({status})")),
                None if began.elapsed() >= timeout => {
                    failures.push(format!("for {member} (not done within --timeout {timeout:?})"));
                }
                None => {
                    tokio::time::sleep(POLL).await;
                    continue;
                }
            }
            break;
        }
    }
    if !failures.is_empty() {
        bail!("{flag} failed {}", failures.join(", "));
    }
    Ok(())
}

fn start(script: &str, member: &Member) -> io::Result<Running> {
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(script).stdin(Stdio::null()).stdout(io::stderr());
    shell.env("SOURCE_NAME", &member.name).env("SOURCE_HOST", host(member));
    shell.env("SOURCE_ID", format!("{:x}", member.id)).spawn().map(Running)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_mins(1);

    fn member(name: &str) -> Member {
        let client_urls = vec!["https://[::1]:2379".to_owned()];
        Member { id: 0xab, name: name.to_owned(), client_urls, peer_urls: Vec::new() }
    }

    #[tokio::test]
    async fn a_members_name_stays_text() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("out");
        let name = "a b'; exit 3; $(exit 4) \"";
        let script = format!(
            "printf '%s|' \"$SOURCE_NAME\" \"$SOURCE_ID\" \"$SOURCE_HOST\" > '{}'",
            out.display()
        );
        run("--stop-hook", &script, &[member(name)], LONG).await.unwrap();
        assert_eq!(std::fs::read_to_string(out).unwrap(), format!("{name}|ab|::1|"));
    }

    #[test]
    fn examination_finds_typos_and_runs_nothing() {
        let fine =
            ["exit 1", "/bin/sh -c 'exit 1'", "A=1 $B", "if true; then :; fi", "f () { :; }"];
        for script in fine {
            examine("--stop-hook", script).unwrap();
        }
        for script in ["./no-such-hook", "no-such-hook a", "/bin", "./Cargo.toml", "true 'open"] {
            assert!(examine("--stop-hook", script).is_err(), "{script}");
        }
    }

    #[tokio::test]
    async fn a_failed_hook_names_its_member() {
        let members = [member("a"), member("b")];
        let error =
            run("--stop-hook", "[ \"$SOURCE_NAME\" = a ]", &members, LONG).await.unwrap_err();
        assert_eq!(error.to_string(), "--stop-hook failed for b (exit status: 1)");
    }

    #[tokio::test]
    async fn a_hook_that_hangs_is_killed() {
        let error = run("--stop-hook", "kill -STOP $$", &[member("a")], Duration::ZERO).await;
        assert!(error.unwrap_err().to_string().contains("not done within --timeout"));
    }
}
