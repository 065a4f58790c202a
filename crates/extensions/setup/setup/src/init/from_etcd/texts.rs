//! The text of each file of a move. Text from etcd's files reaches a shell only in quotes.

use std::collections::BTreeSet;

use quorate_cli_common::{flags::values, output::listed};

use super::{
    Move, Urls,
    kubeadm::{EtcdImage, Slot},
    member::{CLIENT_LISTENERS, Member},
    pod, ports,
    source::Supervisor,
};
use crate::init::texts::{CLIENT_FILES, UNIT, profile, shell, yaml};

const KEYS_SERVICE: &str = "[Unit]
Description=Copy etcd's certificates for Quorate
StartLimitIntervalSec=0

[Service]
Type=oneshot
ExecStart=/etc/quorate/copy-keys
";

impl Move<'_> {
    /// Each host's name and files.
    pub(in crate::init) fn hosts(
        &self,
    ) -> impl Iterator<Item = (&str, Vec<(&'static str, String)>)> {
        self.members.iter().map(|(member, urls)| {
            let standby_urls = self.as_standby(member, urls);
            let finished_urls = as_finished(member, urls);
            let standby = self.configuration(member, "new", &standby_urls);
            let finished = self.configuration(member, "existing", &finished_urls);
            let planned = assignments(&[
                ("as_standby", &standby),
                ("as_finished", &finished),
                ("standby_urls", &standby_urls),
                ("finished_urls", &finished_urls),
            ]);
            let mut files = vec![
                ("quorate.yaml", standby),
                ("finished.yaml", finished),
                ("settings", script(include_str!("settings.sh"), &planned)),
                ("install.sh", include_str!("install.sh").to_owned()),
                ("member", member_script(member, urls)),
            ];
            match &member.supervisor {
                Supervisor::Unit { name, drop_ins, directives } => {
                    let read = drop_ins.join("/");
                    let values = [("unit", &**name), ("drop_ins", &read)];
                    files.extend([
                        ("etcd", script(include_str!("etcd-unit.sh"), &assignments(&values))),
                        ("quorate.service", UNIT.to_owned()),
                        ("backups.conf", self.backups.drop_in()),
                    ]);
                    files.extend(directives.drop_in().map(|it| ("etcd.conf", it)));
                }
                Supervisor::Pod { container, namespace, .. } => {
                    let values = [("container", &**container), ("namespace", namespace)];
                    let backups = self.backups.directory.as_deref();
                    files.extend([
                        ("etcd", script(include_str!("etcd-pod.sh"), &assignments(&values))),
                        (
                            "quorate.json",
                            pod::manifest(self.image, &member.mounted, backups, &member.fields),
                        ),
                    ]);
                }
            }
            files.extend(Slot::of(member).iter().flat_map(|it| self.for_kubeadm(it, member, urls)));
            if !member.copies.is_empty() {
                let copy =
                    |(name, path): (&String, &String)| format!("copy {} {name}", shell(path));
                let copies = lines(member.copies.iter().map(copy));
                files.extend([
                    ("copy-keys", script(include_str!("copy-keys.sh"), &copies)),
                    ("quorate-keys.path", watcher(member)),
                    ("quorate-keys.service", KEYS_SERVICE.to_owned()),
                ]);
            }
            (&*member.name, files)
        })
    }

    /// The files of `install.sh --to-kubeadm`.
    fn for_kubeadm(
        &self,
        slot: &Slot<'_>,
        member: &Member,
        urls: &Urls,
    ) -> Vec<(&'static str, String)> {
        let image = EtcdImage::beside(self.image);
        let values = [
            ("name", &*member.name),
            ("repository", &image.repository),
            ("tag", &image.tag),
            ("data", slot.data),
            ("peer_url", &urls.etcd_peer),
            ("recipients", &slot.recipients),
        ];
        let mut files = vec![
            ("to-kubeadm", script(include_str!("to-kubeadm.sh"), &assignments(&values))),
            ("etcd.yaml", slot.manifest(&image, &self.backups, &listed(&urls.listen_peer))),
        ];
        files.extend(slot.patch(&self.backups).map(|it| ("etcd-quorate+strategic.json", it)));
        files
    }

    /// The part of kubeadm's `ClusterConfiguration` for Quorate, if the pods are kubeadm's.
    pub(in crate::init) fn cluster_configuration(&self) -> Option<String> {
        let slot = self.members.iter().find_map(|(member, _)| Slot::of(member))?;
        Some(slot.cluster_configuration(&EtcdImage::beside(self.image), &self.backups))
    }

    /// The whole configuration, around the lines of its `stage`.
    fn configuration(&self, member: &Member, state: &str, stage: &str) -> String {
        let members = self.members.iter().map(|(it, urls)| format!("{}={}", it.name, urls.peer));
        format!(
            "# Keys are the flags of `quorate server --help`. After a change: quorate check-config FILE

name: {name}
data-dir: /var/lib/quorate
initial-cluster: {members}
initial-cluster-token: {token}
initial-cluster-state: {state}

{stage}
# etcd's settings.
{carried}
# etcd has no console. This one would be served under /ui, to the clients that may call the gateway.
enable-console: false

{backups}",
            name = yaml(&member.name),
            members = yaml(&listed(members)),
            token = self.token,
            carried = lines(member.carried.iter().map(|(flag, value)| format!("{flag}: {value}"))),
            backups = self.backups.settings("/etc/quorate/backup.pub"),
        )
    }

    fn as_standby(&self, member: &Member, urls: &Urls) -> String {
        let all = |url: fn(&Urls) -> &String| listed(self.members.iter().map(|it| url(&it.1)));
        let own = CLIENT_LISTENERS.into_iter().zip(urls.listen_clients.iter().map(listed));
        let own = own.chain([("advertise-client-urls", urls.client.clone())]).chain(peers(urls));
        let standby = [
            ("listen-takeover-urls", listed(member.urls("listen-client-urls"))),
            ("standby-etcd-client-urls", all(|it| &it.etcd_client)),
            ("standby-of-etcd", all(|it| &it.etcd_peer)),
            ("standby-advertise-peer-url", urls.learner.0.clone()),
            ("standby-listen-peer-url", urls.learner.1.clone()),
        ];
        format!(
            "{}\n# Until `install.sh --finish`.\n{}",
            settings(own),
            settings(standby.into_iter().chain(member.towards_etcd.clone()))
        )
    }

    /// The script that `standby take-over` and `standby go-back` run.
    pub(in crate::init) fn hook(&self) -> String {
        let case = |(member, urls): &(Member, Urls)| {
            format!("{}) host={} ;;", shell(&member.name), shell(values::host_of(&urls.etcd_peer)))
        };
        script(include_str!("hook.sh"), &lines(self.members.iter().map(case)))
    }

    /// The variables for `ctl`, whose files the operator supplies.
    pub(in crate::init) fn profile(&self) -> String {
        profile(self.home, &listed(self.members.iter().map(|it| &it.1.client)), self.client_files())
    }

    fn client_files(&self) -> &'static [(&'static str, &'static str)] {
        let secure = || self.members.iter().filter(|(_, urls)| values::is_secure(&urls.client));
        let asks = secure().any(|(member, _)| member.carried.contains_key("trusted-ca-file"));
        let count = if asks { CLIENT_FILES.len() } else { secure().count().min(1) };
        CLIENT_FILES.get(..count).unwrap_or_default()
    }

    /// What was left out, and what the operator does next. `directory` is as it was typed.
    pub(in crate::init) fn report(&self, directory: &str) -> String {
        let here = if directory.starts_with(['/', '.']) { "" } else { "./" };
        let at = format!("{here}{}", directory.trim_end_matches('/'));
        let hook = |verb| shell(&format!("{} {verb}", shell(&format!("{at}/hook"))));
        let check = hook("check");
        let stop = hook("stop");
        let at = shell(&at);
        let notes: BTreeSet<_> = self.members.iter().flat_map(|it| &it.0.notes).collect();
        let urls = self.members.iter().flat_map(|(_, it)| it.beside_etcd().chain([&it.learner.1]));
        let start = match (self.image, &self.backups.directory) {
            ("", _) => format!("  systemctl enable --now --no-block quorate\n{}\n", self.backups.next_step()),
            (_, None) => "Add the bucket's keys to each quorate.json first, unless the hosts have an identity.\n".to_owned(),
            (_, Some(_)) => String::new(),
        };
        let files = match listed(self.client_files().iter().map(|it| it.1)) {
            files if files.is_empty() => files,
            files => format!("Put {files} of etcd's administrator into {at}/clients/root.\n"),
        };
        let last = if self.image.is_empty() {
            String::new()
        } else if self.members.iter().all(|(member, _)| Slot::of(member).is_some()) {
            format!(
                "Then push the image {}, merge {at}/kubeadm.yaml into kubeadm's configuration, and \
                 run on one host after the other:\n  NAME/install.sh --to-kubeadm\n",
                EtcdImage::beside(self.image).name()
            )
        } else {
            "The pods are not laid out as kubeadm's, or do not run as root. So Quorate stays in pods \
             of its own, and kubeadm will neither renew their certificates nor add and remove \
             members. To avoid that, give etcd's manifests kubeadm's own command, mounts and user, \
             keep init containers off the data, and plan again.\n"
                .to_owned()
        };
        format!(
            "Wrote {at}, for the members {members}.\n{notes}\
             Let the firewall treat the ports {ports} like etcd's own.\n\
             Copy {at}/hosts/NAME to each host, and run there, as root:\n  NAME/install.sh\n\
             {start}{files}\
             If authentication is on and no certificate names a root user, export ETCDCTL_USER=root:PASSWORD.\n\
             Then rehearse, and repeat without --dry-run:\n  . {at}/ctl.env\n  \
             quorate ctl standby take-over --check-hook {check} --stop-hook {stop} --dry-run\n\
             Afterwards run on one host after the other:\n  NAME/install.sh --finish\n{last}\
             Keep {at} off the members, and keep a copy: no backup can be restored without its \
             backup.key.",
            members = listed(self.members.iter().map(|it| &it.0.name)),
            notes = lines(notes.iter().map(|note| format!("note: {note}"))),
            ports = listed(ports(urls)),
        )
    }
}

/// The script that asks and restarts a member. Its client port has etcd's settings, so it takes the
/// files with which the standby has called etcd's.
fn member_script(member: &Member, urls: &Urls) -> String {
    let file = |name: &str| member.towards_etcd.get(name).map(String::as_str);
    let has_own = file("standby-client-trusted-ca-file").is_some();
    let tls = |name: &str| {
        let path = file(&format!("standby-{}{name}", if has_own { "client-" } else { "" }));
        path.filter(|_| values::is_secure(&urls.etcd_client)).unwrap_or_default()
    };
    let is_pod = matches!(member.supervisor, Supervisor::Pod { .. });
    let values = [
        ("name", &*member.name),
        ("url", &urls.etcd_client),
        ("cacert", tls("trusted-ca-file")),
        ("cert", tls("cert-file")),
        ("key", tls("key-file")),
        ("credentials", file("standby-credentials-file").unwrap_or_default()),
        ("container", if is_pod { "quorate" } else { "" }),
    ];
    script(include_str!("member.sh"), &assignments(&values))
}

/// An ordinary member at all of etcd's client URLs. It keeps its own too, which the profile names.
fn as_finished(member: &Member, urls: &Urls) -> String {
    let both = |(flag, own)| (flag, listed(member.urls(flag).iter().chain(own)));
    let all = CLIENT_LISTENERS.into_iter().zip(&urls.listen_clients).map(both);
    let all = all.chain([("advertise-client-urls", listed(member.urls("advertise-client-urls")))]);
    settings(all.chain(peers(urls)))
}

fn peers(urls: &Urls) -> [(&'static str, String); 2] {
    [
        ("listen-peer-urls", listed(&urls.listen_peer)),
        ("initial-advertise-peer-urls", urls.peer.clone()),
    ]
}

/// The unit that copies the keys again when they change. A stale copy of a revocation list would
/// admit a certificate that etcd refuses.
fn watcher(member: &Member) -> String {
    let paths: BTreeSet<_> = member.copies.values().collect();
    format!(
        "[Unit]\nDescription=Watch etcd's certificates for Quorate\n\n[Path]\n{}\n\
         [Install]\nWantedBy=multi-user.target\n",
        lines(paths.iter().map(|path| format!("PathChanged={}", path.replace('%', "%%"))))
    )
}

fn settings(all: impl Iterator<Item = (&'static str, String)>) -> String {
    lines(
        all.filter(|it| !it.1.is_empty()).map(|(flag, value)| format!("{flag}: {}", yaml(&value))),
    )
}

fn assignments(all: &[(&str, &str)]) -> String {
    lines(all.iter().map(|(name, value)| format!("{name}={}", shell(value))))
}

fn lines(lines: impl Iterator<Item = String>) -> String {
    lines.map(|line| line + "\n").collect()
}

/// Puts `generated` in the place of the template's example, which lies between two marks.
fn script(template: &str, generated: &str) -> String {
    let parts = template.split("# generated\n").enumerate();
    parts.map(|(number, part)| if number == 1 { generated } else { part }).collect()
}
