//! Asks the members through this program's `ctl`, with the files that the standby showed to etcd.

use std::{
    ffi::OsStr,
    fs,
    io::{self, ErrorKind},
    os::unix::{ffi::OsStrExt, process::CommandExt},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_text::LineDecoder;

use super::majority::MemberList;

/// The member of this host, and how to call it. An empty path stands for no file.
#[derive(Debug, Args)]
pub(super) struct Client {
    #[arg(long, default_value = "")]
    name: String,
    #[arg(long, default_value = "")]
    pub(super) url: String,
    #[arg(long, default_value = "")]
    cacert: String,
    #[arg(long, default_value = "")]
    cert: String,
    #[arg(long, default_value = "")]
    key: String,
    /// A file with `USER:PASSWORD`, which the operator deletes after the move.
    #[arg(long, default_value = "")]
    credentials: String,
}

impl Client {
    fn command(&self, url: &str, arguments: &[&str]) -> Result<Command> {
        let mut ctl = Command::new(std::env::current_exe().context("find this program")?);
        // The caller's `ETCDCTL_*` variables must not add a user or TLS files to these flags.
        ctl.arg0("quorate").env_clear();
        ctl.args(["ctl", "--dial-timeout=10s", "--command-timeout=10s", "--endpoints", url]);
        let files = [("cacert", &self.cacert), ("cert", &self.cert), ("key", &self.key)];
        let files = files.into_iter().filter(|(_, path)| !path.is_empty());
        ctl.args(files.map(|(flag, path)| format!("--{flag}={path}"))).args(arguments);
        match fs::read(&self.credentials) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            read => {
                let user = read.and_then(|file| user_in(&file));
                let user = user.with_context(|| format!("read {}", self.credentials))?;
                // A command line would show the password to every user.
                ctl.env("ETCDCTL_USER", OsStr::from_bytes(&user));
            }
        }
        Ok(ctl)
    }

    fn output(&self, url: &str, arguments: &[&str]) -> Result<Vec<u8>> {
        let ended = self.command(url, arguments)?.output().context("run quorate ctl")?;
        let said = String::from_utf8_lossy(&ended.stderr);
        ensure!(ended.status.success(), "{}", said.trim().trim_start_matches("Error: "));
        Ok(ended.stdout)
    }

    /// Replaces this process by `ctl`. It returns only if that fails.
    pub(super) fn become_ctl(&self, arguments: &[&str]) -> anyhow::Error {
        self.command(&self.url, arguments).map_or_else(|error| error, |mut ctl| ctl.exec().into())
    }

    /// A linearizable read. Unlike `endpoint health`, it passes under an alarm.
    pub(super) fn members(&self, url: &str) -> Result<MemberList> {
        let arguments = ["member", "list", "--consistency=l", "--write-out=json"];
        MemberList::parse(&self.output(url, &arguments)?)
    }

    /// Fails if a stop of this member would cost the majority.
    pub(super) fn check_stop(&self) -> Result<()> {
        let Self { name, url, .. } = self;
        let listed = self.members(url).with_context(|| {
            format!(
                "{name} does not serve at {url}, and was left as it is: see quorate ctl doctor and \
                 quorate ctl standby status"
            )
        })?;
        listed.check_stop(name, |url| self.members(url).ok().map(|it| it.responder))
    }

    /// Gives this member another peer URL, and returns the confirmation.
    pub(super) fn announce(&self, peer_url: &str) -> Result<String> {
        let id = format!("{:x}", self.members(&self.url)?.id_of(&self.name)?);
        let said = self.output(&self.url, &["member", "update", &id, "--peer-urls", peer_url])?;
        Ok(String::from_utf8_lossy(&said).into_owned())
    }

    /// kubeadm's `ConfigMap`, as the API server has stored it.
    pub(super) fn kubeadm_config_map(&self) -> Result<Vec<u8>> {
        let key = "/registry/configmaps/kube-system/kubeadm-config";
        self.output(&self.url, &["get", key, "--print-value-only"]).context(
            "kubeadm's configuration cannot be read: correct the cause, such as a missing file of \
             credentials, and repeat",
        )
    }
}

/// The line `USER:PASSWORD` of a file, as the standby reads it.
fn user_in(mut file: &[u8]) -> io::Result<Vec<u8>> {
    let mut decoder = LineDecoder::new();
    while let Some(mut line) = decoder.next_line(&mut file)? {
        if !line.trim_ascii().is_empty() {
            while line.pop_if(|last| *last == b'\r').is_some() {}
            return Ok(line);
        }
    }
    Ok(Vec::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_is_read_as_editors_save_it() {
        let saved = "\u{feff}\r\nroot: a \r\n\r\n";
        let wide: Vec<_> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [&b"root: a \r"[..], saved.as_bytes(), &wide] {
            assert_eq!(user_in(file).unwrap(), b"root: a ");
        }
    }
}
