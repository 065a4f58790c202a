//! Servers of this build start on the directories that the releases wrote in each mode, and their
//! backups are restored. `testdata/modes/write_modes.py` describes their content.

#[path = "backup_command.rs"]
mod backup_command;
#[path = "release_formats.rs"]
mod release_formats;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_test_support::{Wait, wait_for, wait_until};
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{Program, free_ports, local_url, quorate};

#[derive(Clone, Copy)]
struct Release {
    folder: &'static str,
    feature_level: u8,
}

/// 0.1.4 is named by its commit. Each has every mode of its time.
const RELEASES: [Release; 6] = [
    Release { folder: "8b1d4e8c", feature_level: 4 },
    RELEASE_0_2_0,
    RELEASE_0_3_0,
    RELEASE_0_4_0,
    RELEASE_0_5_0,
    RELEASE_0_6_0,
];
const SINCE_0_2_0: [Release; 5] =
    [RELEASE_0_2_0, RELEASE_0_3_0, RELEASE_0_4_0, RELEASE_0_5_0, RELEASE_0_6_0];
const SINCE_0_3_0: [Release; 4] = [RELEASE_0_3_0, RELEASE_0_4_0, RELEASE_0_5_0, RELEASE_0_6_0];
const SINCE_0_5_0: [Release; 2] = [RELEASE_0_5_0, RELEASE_0_6_0];

/// The first release with archives, whole backups, standbys and signed requests.
const RELEASE_0_2_0: Release = Release { folder: "0.2.0", feature_level: 5 };
/// The first release with authors of changes, stored settings and repositories of backups.
const RELEASE_0_3_0: Release = Release { folder: "0.3.0", feature_level: 6 };
/// The first release with labels in its backups.
const RELEASE_0_4_0: Release = Release { folder: "0.4.0", feature_level: 6 };
/// The first release with timelines and tenants.
const RELEASE_0_5_0: Release = Release { folder: "0.5.0", feature_level: 7 };
/// The first release with generations of servers, settings in backups and padded batches.
const RELEASE_0_6_0: Release = Release { folder: "0.6.0", feature_level: 8 };

/// The unpacked archive of one mode, and the servers that run in it.
struct ModeFixture {
    /// Each server's name and client address. They end before their directories are removed.
    servers: Vec<(String, String, Program)>,
    home: TempDir,
    release: Release,
}

impl ModeFixture {
    fn unpack(release: Release, mode: &str) -> Self {
        let archive = format!("testdata/modes/{}/{mode}.tar.gz", release.folder);
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(archive);
        let home = tempfile::tempdir().unwrap();
        let status = Command::new("tar").arg("-xzf").arg(archive).current_dir(&home).status();
        assert!(status.unwrap().success());
        Self { servers: Vec::new(), home, release }
    }

    fn serve(release: Release, mode: &str) -> Self {
        let mut fixture = Self::unpack(release, mode);
        fixture.start_all();
        fixture
    }

    /// Starts every server with the flags that it had.
    fn start_all(&mut self) {
        for line in self.read("servers").lines() {
            let (name, flags) = line.split_once(' ').unwrap();
            self.start(name, flags);
        }
    }

    /// In `flags`, `@NAME` stands for the client address of an earlier server.
    fn start(&mut self, name: &str, flags: &str) {
        let address = format!("127.0.0.1:{}", free_ports());
        let line = format!(
            "server --log-outputs={name}.log --listen-client-urls=http://{address} \
             --advertise-client-urls=http://{address} {}",
            self.with_addresses(flags)
        );
        let server = Program::spawn(quorate().current_dir(&self.home).args(line.split(' ')));
        self.servers.push((name.to_owned(), address, server));
    }

    /// Starts the only member of a cluster, in the directory `name`.
    fn start_alone(&mut self, name: &str, flags: &str) {
        let line =
            format!("--listen-peer-urls=unix://{name}:2380 {} {flags}", lone_member_flags(name));
        self.start(name, line.trim_end());
    }

    fn with_addresses(&self, text: &str) -> String {
        let replace = |text: String, (name, address, _): &(String, String, Program)| {
            text.replace(&format!("@{name}"), address)
        };
        self.servers.iter().fold(text.to_owned(), replace)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Runs a command until it succeeds and prints `wanted`, and returns all that it printed.
    fn expect(&self, line: &str, wanted: &str) -> String {
        let line = self.with_addresses(line);
        let wait = Wait::begin();
        loop {
            let output = quorate().current_dir(&self.home).args(line.split(' ')).output().unwrap();
            let printed = String::from_utf8_lossy(&output.stdout).into_owned();
            if output.status.success() && printed.contains(wanted) {
                return printed;
            }
            let errors = String::from_utf8_lossy(&output.stderr);
            wait.pause(format_args!("{line}: no {wanted:?} in {printed}{errors}"));
        }
    }

    fn ctl(&self, server: &str, line: &str, wanted: &str) -> String {
        self.expect(&format!("ctl --endpoints=@{server} {line}"), wanted)
    }

    /// Both keys are there, and the cluster takes a write.
    fn assert_keys(&self, servers: &[&str]) {
        for server in servers {
            self.ctl(server, "get /early /m", "/early\n1\n/late\n2\n");
            self.ctl(server, "put /new 3", "OK");
        }
    }

    /// The lease with its key, the user and the role are there.
    fn assert_lease_and_user(&self, server: &str) {
        self.ctl(server, "get held", "held\n3\n");
        self.ctl(server, "lease list", "found 1 leases");
        self.ctl(server, "user list", "alice");
        self.ctl(server, "role list", "reader");
    }

    /// The user red has its keys, roles and rights, and its limits are known and enforced.
    fn assert_tenant(&self, server: &str) {
        let root =
            |line: &str, wanted| self.ctl(server, &format!("--user=root:secret {line}"), wanted);
        root("get /red/ --prefix", "/red/early\n1\n/red/late\n2\n");
        root("user get red", "Roles: builtin:monitoring red\n");
        root("role get red", "TiKV Read:\n\t[/red/, /red0)");
        let limits = root("quota list", "100 MiB");
        assert!(limits.contains("red   500         1 MiB"), "{limits}");
        let line = format!("ctl --endpoints=@{server} --user=red:secret put /red/third 3");
        let (_, error) = Program::start_in(self.home.path(), &self.with_addresses(&line)).ended();
        assert!(error.contains("database space exceeded"), "{error}");
    }

    /// The settings and the zone rule of the mode `restored` are in force.
    fn assert_restored_settings(&self, server: &str) {
        self.ctl(server, "settings", "quota-backend-bytes, value 3GiB");
        self.ctl(server, "settings", "tikv-move-rate, value 77");
        self.ctl(server, &format!("backup save {server}.saved"), "");
        let saved = self.read(&format!("{server}.saved/tikv.settings"));
        let saved: Value = serde_json::from_str(&saved).unwrap();
        assert_eq!(saved["content"]["rules"][0]["leader"], "east");
    }

    /// Restores a lone member with `command`, and waits until it has loaded its regions.
    fn restore_with_regions(&mut self, name: &str, command: &str) {
        self.expect(&format!("{command} {}", lone_member_flags(name)), "");
        self.start_alone(name, "--tikv");
        let pending = self.path(name).join("member/quorate/restore.regions");
        wait_until("the regions are loaded", || !pending.exists());
    }

    fn assert_hash(&self, server: &str) {
        self.ctl(server, "endpoint hashkv", self.read("hashkv.txt").split(',').next().unwrap());
    }

    fn finalize(&self, server: &str) {
        self.ctl(
            server,
            "upgrade status",
            &format!("feature level {}\n", self.release.feature_level),
        );
        self.ctl(server, "upgrade finalize 9", "feature level 9\n");
    }

    /// Asserts that no server has discarded a file or its identity in order to start.
    fn assert_nothing_was_repaired(&self) {
        for (name, ..) in &self.servers {
            // An unpacked directory is a copy. The archive's warning lists other causes too.
            let log = self.read(&format!("{name}.log")).replace("the parent's end is damaged", "");
            for words in ["is damaged", "are damaged", "was replaced", "is retired"] {
                assert!(!log.contains(words), "{name}: {words}: {log}");
            }
        }
    }

    /// The raw keys are there, and a new backup holds as much of every space as the release's.
    fn assert_regions(&self, server: &str) {
        for (version, key) in [(1, "early"), (1, "late"), (2, "early"), (2, "late")] {
            let line = format!("raw --api-version={version} get {key}");
            self.ctl(server, &line, &format!("{key}\nraw-{version}\n"));
        }
        let spaces = |text: &str| serde_json::from_str::<Value>(text).unwrap()["spaces"].take();
        let saved = self.ctl(server, &format!("region backup save {server}.regions -w json"), "");
        assert_eq!(spaces(&saved), spaces(&self.read("regions.json")));
    }
}

fn lone_member_flags(name: &str) -> String {
    format!(
        "--name={name} --data-dir={name} --initial-advertise-peer-urls=unix://{name}:2380 \
         --initial-cluster={name}=unix://{name}:2380"
    )
}

#[test]
fn plain_member_keeps_its_keys_lease_users_and_history() {
    for release in RELEASES {
        let fixture = ModeFixture::serve(release, "plain");
        fixture.assert_hash("m0");
        fixture.assert_lease_and_user("m0");
        fixture.finalize("m0");
        fixture.assert_keys(&["m0"]);
        // The revisions before this one may have no time.
        fixture.ctl("m0", "history /new --since=@1", "/new");
        fixture.ctl("m0", "advice status", "");
        fixture.assert_nothing_was_repaired();
    }
}

#[test]
fn plain_and_encrypted_backups_are_restored() {
    for release in RELEASES {
        let mut fixture = ModeFixture::unpack(release, "plain");
        fixture.expect("hashkv backup.db", &fixture.read("hashkv.txt"));
        for (name, file) in [("a", "backup.db"), ("b", "backup.db.age --decrypt-with=backup.key")] {
            fixture.expect(&format!("snapshot restore {file} {}", lone_member_flags(name)), "");
            fixture.start_alone(name, "");
            fixture.assert_keys(&[name]);
            fixture.ctl(name, "user list", "alice");
        }
    }
}

#[test]
fn witness_still_votes() {
    for release in RELEASES {
        let mut fixture = ModeFixture::serve(release, "witness");
        fixture.assert_keys(&["m0", "m1"]);
        fixture.finalize("m0");
        fixture.assert_nothing_was_repaired();
        // A follower might lack the leader's last entry, and then not get the witness's vote.
        fixture.expect("ctl --endpoints=@m0,@m1 move-leader m1", "");
        fixture.servers.remove(0);
        fixture.assert_keys(&["m1"]);
    }
}

#[test]
fn stores_of_members_and_a_joined_store_keep_their_regions() {
    for release in RELEASES {
        let mut fixture = ModeFixture::serve(release, "stores");
        fixture.assert_keys(&["m0"]);
        fixture.assert_regions("m0");
        fixture.ctl("m0", "upgrade status", "store-4, a joined store");
        fixture.finalize("m0");
        fixture.ctl("s", "raw get late", "raw-1");
        fixture.assert_nothing_was_repaired();
        fixture.servers.remove(0);
        fixture.assert_regions("s");
    }
}

#[test]
fn plain_and_encrypted_backups_of_regions_are_restored() {
    for release in RELEASES {
        let mut fixture = ModeFixture::unpack(release, "stores");
        let encrypted = "backup.regions.age --decrypt-with=backup.key";
        for (name, file) in [("a", "backup.regions"), ("b", encrypted)] {
            fixture.start_alone(name, "--tikv");
            fixture.ctl(name, "raw get none", "");
            fixture.ctl(name, &format!("region backup restore {file} --start-over"), "");
            fixture.assert_regions(name);
        }
    }
}

#[test]
fn accountable_members_keep_their_evidence_and_the_root_issues_keys() {
    for release in RELEASES {
        let root = "--trusted-root-file=pki/root.pub";
        let fixture = ModeFixture::serve(release, "accountable");
        fixture.expect(&format!("audit verify signed.receipt {root}"), "");
        fixture.assert_keys(&["m0", "m1", "m2"]);
        fixture.finalize("m0");
        fixture.ctl("m0", "audit certify-commits", "Certified commits: on");
        fixture.ctl("m0", "audit put signed 4 --receipt=new.receipt", "");
        fixture.expect(&format!("audit verify new.receipt {root}"), "");
        fixture.ctl("m0", &format!("audit {root}"), "");
        fixture.expect("pki issue pki --signing-key=m0", "");
        assert!(fixture.path("pki/members/m0/signing-2.crt").exists());
        fixture.assert_nothing_was_repaired();
    }
}

#[test]
fn byzantine_safe_members_keep_their_keys() {
    for release in RELEASES {
        let fixture = ModeFixture::serve(release, "bft");
        fixture.assert_keys(&["m0", "m3"]);
        fixture.expect("ctl --endpoints=@m0,@m1,@m2,@m3 get /late --verify", "/late\n2\n");
        if release.feature_level >= RELEASE_0_3_0.feature_level {
            fixture.ctl("m0", "settings", "auto-compaction-retention, value 12h");
        }
        let lacks_nonce = fixture.read("m0.log").contains("Release 0.1.4 bootstrapped");
        assert_eq!(lacks_nonce, release.folder == RELEASES[0].folder);
        let doctor_warns = || {
            let line = fixture.with_addresses("ctl --endpoints=@m0 doctor");
            let output = quorate().args(line.split(' ')).output().unwrap();
            String::from_utf8_lossy(&output.stdout).contains("Release 0.1.4 bootstrapped")
        };
        wait_until("the finding", || doctor_warns() == lacks_nonce);

        let all = "ctl --endpoints=@m0,@m1,@m2,@m3";
        fixture.expect(&format!("{all} upgrade finalize 8"), "feature level 8");
        fixture.expect(&format!("{all} put /switched 1"), "OK");
        fixture.assert_keys(&["m0", "m3"]);
        if release.feature_level >= RELEASE_0_3_0.feature_level {
            fixture.ctl("m0", "settings", "value 12h, from the cluster");
        } else if lacks_nonce {
            wait_until("the finding's end", || !doctor_warns());
            fixture.expect("pki issue pki --administrator admin", "signing.crt");
            let keys = "--trusted-root-file=pki/root.pub --signing-key-file=pki/users/admin";
            let signed = format!("{all} {keys}/signing.key");
            fixture.expect(&format!("{signed} auth require-signatures"), "only signed changes");
            fixture.expect(&format!("{signed} put /signed 1"), "OK");
        }
        fixture.assert_nothing_was_repaired();
    }
}

#[test]
fn site_and_device_deliver_what_they_had_kept() {
    for release in RELEASES {
        let fixture = ModeFixture::serve(release, "sites");
        fixture.assert_keys(&["parent"]);
        fixture.ctl("shop", "get /config/currency --consistency-level=local", "EUR");
        fixture.ctl("parent", "get /shop/backlog --consistency=s", "/shop/backlog\n3\n");
        fixture.ctl("shop", "device sync", "");
        fixture.ctl("parent", "get /shop/till/total --consistency=s", "17.69");
        fixture.finalize("parent");
        fixture.finalize("shop");
        fixture.ctl("shop", "put /shop/new 4 --consistency-level=global", "OK");
        fixture.assert_nothing_was_repaired();
    }
}

#[test]
fn archive_and_whole_backups_are_restored_with_their_regions() {
    for release in SINCE_0_2_0 {
        let mut fixture = ModeFixture::unpack(release, "archived");
        fixture.expect("hashkv whole/keys.db", &fixture.read("hashkv.txt"));
        for (name, command) in [
            ("a", "archive restore archive --to-latest --decrypt-with=backup.key"),
            ("b", "backup restore whole"),
            ("c", "backup restore whole-encrypted --decrypt-with=backup.key"),
        ] {
            fixture.restore_with_regions(name, command);
            fixture.assert_lease_and_user(name);
            fixture.assert_keys(&[name]);
            fixture.assert_regions(name);
            fixture.servers.clear();
        }
    }
}

#[test]
fn archive_is_continued_and_keeps_its_past() {
    for release in SINCE_0_2_0 {
        let mut fixture = ModeFixture::serve(release, "archived");
        fixture.assert_keys(&["m0"]);
        fixture.assert_nothing_was_repaired();
        // From 0.3.0 on, a copied directory continues in a history of its own.
        let listed = fixture.expect("backup list archive", " to 5\n");
        let (newer, older): (Vec<_>, Vec<_>) =
            listed.split("history ").skip(1).partition(|it| it.contains(" to 5\n"));
        for (name, history, revision, keys) in [
            ("a", older.first().unwrap_or(&newer[0]), 3, "/early\n1\n"),
            ("b", &newer[0], 5, "/early\n1\n/late\n2\n/new\n3\n"),
        ] {
            let history = history.split_once(':').unwrap().0;
            let restore = "archive restore archive --skip-regions --decrypt-with=backup.key";
            let goal = format!("--history={history} --to-revision={revision}");
            fixture.expect(&format!("{restore} {goal} {}", lone_member_flags(name)), "");
            fixture.start_alone(name, "");
            assert_eq!(fixture.ctl(name, "get /e /o", ""), keys);
        }
    }
}

#[test]
fn standby_follows_its_source_again() {
    for release in SINCE_0_2_0 {
        let fixture = ModeFixture::serve(release, "standby");
        fixture.assert_hash("source");
        fixture.assert_keys(&["source"]);
        fixture.ctl("copy", "get /new --consistency=s", "/new\n3\n");
        fixture.ctl("copy", "standby status --compare", "agrees");
        fixture.assert_nothing_was_repaired();
    }
}

/// The source never starts, so all data comes from the standby's own files.
#[test]
fn standby_takes_over_from_a_lost_source() {
    for release in SINCE_0_2_0 {
        let mut fixture = ModeFixture::unpack(release, "standby");
        fixture.start_alone("copy", &format!("--standby-of-quorate={}", local_url(free_ports())));
        fixture.ctl("copy", "standby take-over --force --own-addresses", "");
        fixture.assert_lease_and_user("copy");
        fixture.assert_keys(&["copy"]);
        fixture.assert_nothing_was_repaired();
    }
}

#[test]
fn signed_cluster_still_refuses_unsigned_requests_and_a_revoked_key() {
    for release in SINCE_0_2_0 {
        let fixture = ModeFixture::serve(release, "signatures");
        let unsigned = "ctl --endpoints=@m0,@m1,@m2,@m3";
        let signed = |user: &str| {
            let key = format!("--signing-key-file=pki/users/{user}/signing.key");
            format!("{unsigned} --trusted-root-file=pki/root.pub {key}")
        };
        fixture.expect(&format!("{} put /new 3", signed("alice")), "OK");
        for (client, cause) in [(unsigned.to_owned(), "only signed"), (signed("eve"), "revoked")] {
            let line = fixture.with_addresses(&format!("{client} put /new forged"));
            // A member that is still catching up refuses for that reason.
            wait_for(|| {
                let (status, error) = Program::start_in(fixture.home.path(), &line).ended();
                assert!(!status.success(), "{line}");
                if error.contains(cause) { Ok(()) } else { Err(error) }
            });
        }
        fixture.expect(
            &format!("{} get / --prefix", signed("alice")),
            "/early\n1\n/late\n2\n/new\n3\n",
        );
        fixture.assert_nothing_was_repaired();
    }
}

#[test]
fn authors_and_settings_are_kept() {
    for release in SINCE_0_3_0 {
        let fixture = ModeFixture::serve(release, "settings");
        for key in ["early", "late"] {
            fixture.ctl("m0", &format!("history /{key}"), &fixture.read(&format!("{key}.txt")));
        }
        fixture.ctl("m0", "settings", &fixture.read("settings.txt"));
        fixture.assert_nothing_was_repaired();
    }
}

#[test]
fn full_copies_in_a_repository_are_restored() {
    for release in SINCE_0_3_0 {
        let mut fixture = ModeFixture::unpack(release, "settings");
        fixture.expect(&format!("backup restore copies {}", lone_member_flags("a")), "");
        fixture.start_alone("a", "");
        fixture.assert_keys(&["a"]);
    }
}

#[test]
fn tenants_are_kept_in_a_directory_an_archive_and_a_full_backup() {
    for release in SINCE_0_5_0 {
        let mut fixture = ModeFixture::serve(release, "tenants");
        fixture.ctl("m0", "--user=root:secret settings", "tikv-auth, value on");
        fixture.assert_tenant("m0");
        fixture.assert_nothing_was_repaired();
        for source in ["archive --to-latest", "copies"] {
            fixture = ModeFixture::unpack(release, "tenants");
            // The regions may stay unloaded: the tenant's rights and limits are in etcd's key space.
            fixture.expect(&format!("backup restore {source} {}", lone_member_flags("a")), "");
            fixture.start_alone("a", "--tikv");
            fixture.assert_tenant("a");
        }
    }
}
