//! The text of each file that `quorate init` writes.

use quorate_cli_common::output::listed;

use super::hosts::{Host, url};

/// The Debian package's unit, for hosts without it: a link, which `cargo package` follows.
pub(super) const UNIT: &str = include_str!("quorate.service");
pub(super) const INSTALL: &str = include_str!("install.sh");

/// A user's files, each after its variable.
pub(super) const CLIENT_FILES: [(&str, &str); 3] =
    [("CACERT", "ca.crt"), ("CERT", "tls.crt"), ("KEY", "tls.key")];

/// The place of the continuous backup.
pub(super) struct Backups<'a> {
    pub(super) target: &'a str,
    /// The path of that target, unless it is a bucket.
    pub(super) directory: Option<String>,
}

impl Backups<'_> {
    pub(super) const RETENTION: &'static str = "7d";

    /// The lines of a configuration. `recipients` is the path of the public key.
    pub(super) fn settings(&self, recipients: &str) -> String {
        let (target, recipients) = (yaml(self.target), yaml(recipients));
        let retention = Self::RETENTION;
        format!(
            "archive-to: {target}\narchive-retention: {retention}\nbackup-encrypt-to: {recipients}\n"
        )
    }

    /// What the unit needs in order to reach the target.
    pub(super) fn drop_in(&self) -> String {
        let setting = match &self.directory {
            Some(path) => {
                format!("# A missing one does not stop the member.\nReadWritePaths=-{path}")
            }
            None => "# The bucket's keys, unless the host has an identity.\n\
                     EnvironmentFile=-/etc/quorate/bucket.env"
                .to_owned(),
        };
        format!("[Unit]\nAfter=remote-fs.target\n\n[Service]\n{setting}\n")
    }

    /// What the operator does so that units reach the target.
    pub(super) fn next_step(&self) -> String {
        match &self.directory {
            Some(path) => format!("Let the user quorate write to {path} on every host."),
            None => "Put the bucket's keys into /etc/quorate/bucket.env, unless the hosts have an \
                     identity."
                .to_owned(),
        }
    }
}

/// The cluster that is set up.
pub(super) struct Plan<'a> {
    /// The absolute path of the output directory.
    pub(super) home: &'a str,
    pub(super) hosts: &'a [Host],
    pub(super) token: String,
    pub(super) backups: Backups<'a>,
    pub(super) is_in_place: bool,
}

impl Plan<'_> {
    /// A member's whole configuration.
    pub(super) fn configuration(&self, host: &Host) -> String {
        let (files, data, listened) = if self.is_in_place {
            let files = format!("{}/hosts/{}", self.home, host.name);
            (files.clone(), format!("{files}/data"), &*host.address)
        } else {
            // An address behind NAT cannot be bound, and a name may stand for loopback here.
            ("/etc/quorate".to_owned(), "/var/lib/quorate".to_owned(), "0.0.0.0")
        };
        let file = |name: &str| yaml(&format!("{files}/{name}"));
        let tls = format!(
            "  cert-file: {}\n  key-file: {}\n  trusted-ca-file: {}\n  client-cert-auth: true",
            file("tls.crt"),
            file("tls.key"),
            file("ca.crt")
        );
        let members = listed(self.hosts.iter().map(|it| format!("{}={}", it.name, it.peer_url())));
        format!(
            "# Keys are the flags of `quorate server --help`. After a change: quorate check-config FILE

name: {name}
data-dir: {data}

listen-client-urls: {listen_client}
advertise-client-urls: {client}
listen-peer-urls: {listen_peer}
initial-advertise-peer-urls: {peer}
# /metrics and the health checks, for those without a certificate:
# listen-metrics-urls: http://0.0.0.0:2381

# These count at the first start only. Later the unit refuses to found a cluster in an empty data-dir.
initial-cluster: {members}
initial-cluster-token: {token}
initial-cluster-state: new
initial-auth: true

client-transport-security:
{tls}
peer-transport-security:
{tls}
peer-require-bound-cert: true

quota-backend-bytes: 8GiB
auto-compaction-retention: 1h

{backups}",
            name = yaml(&host.name),
            data = yaml(&data),
            listen_client = yaml(&url(listened, host.port)),
            client = yaml(&host.client_url()),
            listen_peer = yaml(&url(listened, host.port + 1)),
            peer = yaml(&host.peer_url()),
            members = yaml(&members),
            token = self.token,
            backups = self.backups.settings(&format!("{files}/backup.pub")),
        )
    }

    /// The variables with which `ctl` acts as root.
    pub(super) fn profile(&self) -> String {
        profile(self.home, &listed(self.hosts.iter().map(Host::client_url)), &CLIENT_FILES)
    }

    /// What the operator does next. `directory` is the output directory as it was typed.
    pub(super) fn next_steps(&self, directory: &str) -> String {
        let at = shell(directory.trim_end_matches('/'));
        let start = if self.is_in_place {
            format!(
                "Start each member:\n  quorate server --config-file {at}/hosts/NAME/quorate.yaml"
            )
        } else {
            let target = self.backups.next_step();
            format!(
                "Copy {at}/hosts/NAME to each host, and run there, as root:\n  NAME/install.sh\n  \
                 systemctl enable --now --no-block quorate\n{target}"
            )
        };
        // Without a slash, a shell would search its PATH first.
        let here = if directory.starts_with(['/', '.']) { "" } else { "./" };
        format!(
            "Wrote {at}, for the members {}.\n{start}\nThen check the cluster:\n  \
             . {here}{at}/ctl.env\n  quorate ctl doctor --production\n\
             Keep {at} off the members, and keep a copy: no backup can be restored without its \
             backup.key.",
            listed(self.hosts.iter().map(|host| &host.name))
        )
    }
}

/// The variables for `ctl` and etcdctl, with `files` of `CLIENT_FILES` below `home`.
pub(super) fn profile(home: &str, endpoints: &str, files: &[(&str, &str)]) -> String {
    let files = files.iter().map(|(name, file)| (*name, format!("{home}/clients/root/{file}")));
    let all = [("ENDPOINTS", endpoints.to_owned())].into_iter().chain(files);
    let lines = all.map(|(name, value)| format!("export ETCDCTL_{name}={}\n", shell(&value)));
    lines.collect::<Vec<_>>().concat()
}

/// Text as a value of YAML, which takes JSON's strings.
pub(super) fn yaml(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Text as one word of a shell.
pub(super) fn shell(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:,".contains(c)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
