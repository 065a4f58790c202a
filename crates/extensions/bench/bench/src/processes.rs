//! The processes of a started cluster, and their resource use.

use std::{
    fmt::Display,
    fs::{self, File},
    net::{SocketAddr, TcpListener},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::{Child, Command},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use quorate_dial::Target;
use tempfile::TempDir;

use crate::{
    costs::{COUNTERS_DIR, device::DeviceCounts, preload_counters},
    requests,
    tls::{self, TLS_DIR},
};

/// The unit of CPU time in `/proc`, on every Linux that Rust runs on.
pub(crate) const TICK: Duration = Duration::from_millis(10);
/// The interval at which a starting member is polled.
const READY_INTERVAL: Duration = Duration::from_millis(5);
/// The time that a member has to start.
const START_WAIT_MAX: Duration = Duration::from_mins(10);

/// The quota of started members: twice the largest `size` of a load.
const QUOTA_BYTES: u64 = 512 << 30;

/// Members that are started with this flag get signing keys.
pub(crate) const BFT_FLAG: &str = "--consensus=bft";

/// The settings that all started clusters share.
#[derive(Debug)]
pub(crate) struct Launch {
    /// The directory in which each cluster gets its own.
    pub(crate) parent: PathBuf,
    /// Whether system calls, allocations and copies are counted.
    pub(crate) is_counted: bool,
}

/// A started cluster. Dropping it kills the members and removes their data.
#[derive(Debug)]
pub(crate) struct Processes {
    /// The leader first, once it is ready.
    members: Vec<Member>,
    dir: TempDir,
    is_counted: bool,
}

#[derive(Debug)]
struct Member {
    command: Command,
    process: Child,
    /// Its client URL, with the load generator's certificate if it needs one.
    target: Target,
}

/// The resources that all members have used since their start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spent {
    pub(crate) cpu: Duration,
    /// The bytes that they have dirtied in the page cache.
    pub(crate) dirtied_bytes: u64,
    pub(crate) device: DeviceCounts,
}

impl Processes {
    /// Starts the members. Each gets `flags` in addition to its name and addresses.
    pub(crate) fn start(
        binary: &Path,
        launch: &Launch,
        members: u32,
        has_tls: bool,
        flags: &[&str],
    ) -> Result<Self> {
        let dir = TempDir::with_prefix_in("quorate-load-", &launch.parent)?;
        // Under this name Quorate takes etcd's command line.
        let link = std::path::absolute(dir.path().join("etcd"))?;
        std::os::unix::fs::symlink(binary, &link)?;
        let log = File::create(dir.path().join("log"))?;
        let addresses = free_addresses(3 * members)?;
        let (triples, _) = addresses.as_chunks();
        let scheme = if has_tls { "https" } else { "http" };
        let name = |peer: &SocketAddr| format!("m{}", peer.port());
        let names: Vec<_> = triples.iter().map(|[_, peer, _]| name(peer)).collect();
        let all: Vec<_> = triples
            .iter()
            .map(|[_, peer, _]| format!("{}={scheme}://{peer}", name(peer)))
            .collect();
        let client_tls = has_tls.then(|| tls::certify(dir.path(), &names)).transpose()?;
        let preload = if launch.is_counted { preload_counters(dir.path())? } else { None };
        let signs = flags.contains(&BFT_FLAG);
        if signs {
            let mut init = Command::new(binary);
            init.current_dir(dir.path()).args([
                "pki",
                "init",
                "pki",
                "--members",
                &names.join(","),
            ]);
            let said = init.output().with_context(|| format!("start {}", binary.display()))?;
            if !said.status.success() {
                bail!("make signing keys: {}", String::from_utf8_lossy(&said.stderr).trim_end());
            }
        }
        let start = |&[address, peer, http]: &[SocketAddr; 3]| {
            let name = name(&peer);
            let url = format!("{scheme}://{address}");
            let target = Target::parse(&url, client_tls.as_ref())?;
            let mut command = Command::new(&link);
            // The caller's environment may name a data directory that is in use.
            command.env_clear().envs(preload.iter().map(|library| ("LD_PRELOAD", library)));
            command.current_dir(dir.path()).stdout(log.try_clone()?).stderr(log.try_clone()?).args(
                [
                    format!("--name={name}"),
                    format!("--listen-client-urls={url}"),
                    format!("--advertise-client-urls={url}"),
                    format!("--listen-peer-urls={scheme}://{peer}"),
                    format!("--initial-advertise-peer-urls={scheme}://{peer}"),
                    format!("--initial-cluster={}", all.join(",")),
                    format!("--quota-backend-bytes={QUOTA_BYTES}"),
                ],
            );
            command.args(flags);
            if has_tls {
                command.args(tls::flags(&name));
                // Without it, etcd serves gRPC over TLS through Go's slower HTTP server.
                command.arg(format!("--listen-client-http-urls=https://{http}"));
            }
            if signs {
                command.args([
                    format!("--signing-key-file=pki/members/{name}/signing.key"),
                    format!("--signing-cert-file=pki/members/{name}/signing.crt"),
                    "--trusted-root-file=pki/root.pub".to_owned(),
                ]);
            }
            let process = command.spawn().with_context(|| format!("start {}", binary.display()))?;
            Ok(Member { command, process, target })
        };
        let members = triples.iter().map(start).collect::<Result<_>>()?;
        Ok(Self { members, dir, is_counted: launch.is_counted })
    }

    /// Waits until every member answers a linearizable read.
    pub(crate) async fn ready(&mut self) -> Result<()> {
        tokio::time::timeout(START_WAIT_MAX, self.find_leader())
            .await
            .context("the members do not answer")?
    }

    async fn find_leader(&mut self) -> Result<()> {
        let mut leader = 0;
        for (number, member) in self.members.iter_mut().enumerate() {
            let leads = loop {
                if let Ok(leads) = requests::leads(&member.target).await {
                    break leads;
                }
                if let Some(status) = member.process.try_wait()? {
                    let log = fs::read_to_string(self.dir.path().join("log"))?;
                    bail!(
                        "a member has ended, {status}: {}",
                        log.lines().last().unwrap_or_default()
                    );
                }
                tokio::time::sleep(READY_INTERVAL).await;
            };
            leader = if leads { number } else { leader };
        }
        self.members.rotate_left(leader);
        Ok(())
    }

    /// Kills every member and starts it again.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.members.iter_mut().for_each(Member::kill);
        for member in &mut self.members {
            member.process = member.command.spawn()?;
        }
        Ok(())
    }

    pub(crate) fn targets(&self) -> impl Iterator<Item = &Target> + Clone {
        self.members.iter().map(|member| &member.target)
    }

    /// The members' working directory.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn is_counted(&self) -> bool {
        self.is_counted
    }

    pub(crate) fn spent(&self) -> Result<Spent> {
        Ok(Spent {
            cpu: self.ids().map(cpu).sum::<Result<_>>()?,
            device: DeviceCounts::of(self.dir()),
            dirtied_bytes: self
                .ids()
                .map(|id| number(id, "io", "write_bytes:"))
                .sum::<Result<_>>()?,
        })
    }

    /// The disk space of all members' files, without their logs.
    pub(crate) fn stored_bytes(&self) -> Result<u64> {
        stored_bytes(self.dir.path())
    }

    /// The resident memory of all members.
    pub(crate) fn resident_bytes(&self) -> Result<u64> {
        self.ids().map(|id| Ok(number(id, "status", "VmRSS:")? << 10)).sum()
    }

    /// The highest resident memory of any member since the previous call.
    pub(crate) fn take_peak_bytes(&self) -> Result<u64> {
        self.ids().try_fold(0, |most, id| {
            let peak = number(id, "status", "VmHWM:")? << 10;
            fs::write(format!("/proc/{id}/clear_refs"), "5").context("reset the peak of memory")?;
            Ok(peak.max(most))
        })
    }

    /// The most memory of any member that no file backs. Resident memory counts a file that a
    /// server maps, as etcd does, but not one that it reads through the page cache.
    pub(crate) fn anonymous_bytes(&self) -> Result<u64> {
        self.ids()
            .try_fold(0, |most: u64, id| Ok(most.max(number(id, "status", "RssAnon:")? << 10)))
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u32> {
        self.members.iter().map(|member| member.process.id())
    }
}

impl Member {
    fn kill(&mut self) {
        // This fails only if the process has already exited.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Finds free ports below the ephemeral range, so that no outgoing connection takes one meanwhile.
fn free_addresses(count: u32) -> Result<Vec<SocketAddr>> {
    let addresses =
        (fastrand::u16(10_000..19_000)..20_000).map(|port| ([127, 0, 0, 1], port).into());
    let free: Vec<SocketAddr> =
        addresses.filter(|it| TcpListener::bind(it).is_ok()).take(count as usize).collect();
    anyhow::ensure!(free.len() == count as usize, "no {count} ports are free below 20000");
    Ok(free)
}

fn stored_bytes(dir: &Path) -> Result<u64> {
    let entries = fs::read_dir(dir)?.flatten().filter(|it| {
        ["wal", "log", TLS_DIR, COUNTERS_DIR].iter().all(|name| it.file_name() != *name)
    });
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => stored_bytes(&entry.path()),
        // A running member has just removed it.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(0),
        found => Ok(found?.blocks() * 512),
    });
    sizes.sum()
}

fn read(id: impl Display, file: &str) -> Result<String> {
    let path = format!("/proc/{id}/{file}");
    fs::read_to_string(&path).context(path)
}

/// The CPU time of a process, given its id, or of `thread-self`.
pub(crate) fn cpu(id: impl Display) -> Result<Duration> {
    let stat = read(id, "stat")?;
    let behind_name = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    behind_name.skip(11).take(2).map(|ticks| Ok(TICK * ticks.parse()?)).sum()
}

fn number(id: u32, file: &str, label: &str) -> Result<u64> {
    let text = read(id, file)?;
    let word = text.split_whitespace().skip_while(|word| *word != label).nth(1);
    Ok(word.with_context(|| format!("/proc/{id}/{file} has no {label}"))?.parse()?)
}
