//! `quorate demo --topology FILE`: a parent and its sites, behind proxies that delay and can be
//! cut.
//!
//! Ports are assigned as in any demo, the parent's members first. A member of the parent advertises
//! its usual peer port, where a proxy listens, and itself listens on the next port. A site reaches
//! the parent's member *i* through a proxy on the site's first client port + 10 + *i*.

mod links;
mod proxy;

use std::{fmt, io, path::Path, sync::Arc, thread};

use anyhow::{Context, ensure};
use quorate_advice::locality::{DataApi, Topology};
use quorate_cli_common::output;
use quorate_sorted::SharedSort;
use tokio::runtime::{Builder, Runtime};

use self::{
    links::Links,
    proxy::{Origin, Target},
};
use quorate_daemon::demo::{self, Demo, Plan, Signals, check_free, other_ports, ports};

/// The maximum number of processes in a topology's demo.
const TOPOLOGY_NODES_MAX: u16 = 32;
/// The offset from a site's first client port to its first proxy to the parent.
const UPLINK_OFFSET: u16 = 10;
/// The marker file that records that the topology's grants were made in this directory.
const GRANTED: &str = "granted";

/// The simulated links of a topology. They carry bytes until this is dropped.
pub struct Network {
    topology: Topology,
    links: Arc<Links>,
    _proxies: Runtime,
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

impl Network {
    /// Starts the proxies, and plans the members behind them.
    pub fn start(topology: Topology, port: u16, home: &Path) -> anyhow::Result<(Self, Vec<Plan>)> {
        let mut plans = plans(&topology, port, home)?;
        for cluster in plans.chunk_by(|one, other| one.site == other.site) {
            ensure!(
                other_ports(cluster).is_none(),
                "--data-dir {} holds a demo with another topology or --port",
                home.display()
            );
        }
        let links = Arc::new(Links::new(topology.clone()));
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        connect(&topology, &mut plans, &links, &runtime)?;
        Ok((Self { topology, links, _proxies: runtime }, plans))
    }

    /// Starts the members, and grants the sites their prefixes. `None`: a signal has stopped it.
    pub fn start_members(
        &self,
        plans: &[Plan],
        home: &Path,
        signals: Signals,
    ) -> anyhow::Result<Option<Demo>> {
        let mut demo = Demo::start(plans, home, signals)?;
        if !demo.wait_ready(0)? {
            return Ok(None);
        }
        if !home.join(GRANTED).exists() {
            grant(&self.topology, &endpoints(plans, None))?;
            std::fs::write(home.join(GRANTED), "")?;
        }
        Ok(Some(demo))
    }

    /// Executes `cut PLACE` or `heal`, and returns the reply.
    pub fn execute(&self, line: &str) -> String {
        self.links.execute(line)
    }
}

pub(super) fn run(path: &Path, port: u16, home: &Path, signals: Signals) -> anyhow::Result<()> {
    let (network, plans) = Network::start(quorate_topology_file::read(path)?, port, home)?;
    let Some(demo) = network.start_members(&plans, home, signals)? else { return Ok(()) };
    let topology = &network.topology;
    let links = Arc::clone(&network.links);
    for site in topology.sites.iter().map(|site| topology.name(site.place)) {
        output::line(format_args!("site {site} endpoints={}", endpoints(&plans, Some(site))))?;
    }
    output::line(links::USAGE)?;
    thread::Builder::new().name("demo-links".to_owned()).spawn(move || execute(&links))?;
    demo.supervise(&plans)
}

fn plans(topology: &Topology, port: u16, home: &Path) -> anyhow::Result<Vec<Plan>> {
    let mut members: Vec<(Option<&str>, String)> = Vec::new();
    for (number, place) in (1..).zip(&topology.parent) {
        let name = topology.name(*place);
        let is_alone = topology.parent.iter().filter(|other| *other == place).count() == 1;
        members.push((None, if is_alone { name.to_owned() } else { format!("{name}.{number}") }));
    }
    for site in &topology.sites {
        let name = topology.name(site.place);
        members.extend((1..=site.members).map(|it| (Some(name), format!("{name}.site{it}"))));
    }
    let count = u16::try_from(members.len()).ok().filter(|count| *count <= TOPOLOGY_NODES_MAX);
    let count = count.with_context(|| {
        format!(
            "the topology has {} members, and a demo at most {TOPOLOGY_NODES_MAX}",
            members.len()
        )
    })?;
    let plan = |((site, name), (client_port, peer_port)): ((Option<&str>, String), (u16, u16))| {
        let mut plan = Plan::member(home, name, client_port, peer_port);
        plan.site = site.map(str::to_owned);
        plan
    };
    // One step more leaves room for the last site's proxies.
    Ok(members.into_iter().zip(ports(port, count + 1)?).map(plan).collect())
}

/// Starts the proxies, and adds the flags that route the nodes through them.
fn connect(
    topology: &Topology,
    plans: &mut [Plan],
    links: &Arc<Links>,
    runtime: &Runtime,
) -> anyhow::Result<()> {
    plans.iter().flat_map(Plan::ports).try_for_each(|(port, name)| check_free(port, name))?;
    let (parent, sites) = plans.split_at_mut(topology.parent.len());
    let places = || topology.parent.iter().copied();
    let addresses = parent.iter().map(|plan| format!("127.0.0.1:{}", plan.peer_port()));
    let members = Origin::Member(addresses.zip(places()).collect());
    for (plan, place) in parent.iter_mut().zip(places()) {
        let own = plan.peer_port() + 1;
        check_free(own, &plan.name)?;
        let target = Target { place, port: own };
        proxy::start(runtime, links, members.clone(), plan.peer_port(), target)?;
        plan.more_arguments.push(format!("--listen-peer-urls=http://127.0.0.1:{own}"));
    }
    let clusters = sites.chunk_by_mut(|one, other| one.site == other.site);
    for (cluster, site) in clusters.zip(&topology.sites) {
        let first = cluster.first().map_or(0, Plan::client_port) + UPLINK_OFFSET;
        let mut urls = Vec::new();
        for ((plan, place), port) in parent.iter().zip(places()).zip(first..) {
            let target = Target { place, port: plan.client_port() };
            proxy::start(runtime, links, Origin::Place(site.place), port, target)?;
            let trip = topology.distances.hop(site.place, place).map(|hop| hop.round_trip);
            urls.push((trip, format!("http://127.0.0.1:{port}")));
        }
        urls.shared_sort();
        let urls: Vec<String> = urls.into_iter().map(|(_, url)| url).collect();
        for plan in cluster {
            let name = topology.name(site.place);
            plan.more_arguments.push(format!("--site-parent={name}={}", urls.join(",")));
        }
    }
    Ok(())
}

fn endpoints(plans: &[Plan], site: Option<&str>) -> String {
    let cluster = plans.iter().filter(|plan| plan.site.as_deref() == site);
    cluster.map(Plan::endpoint).collect::<Vec<_>>().join(",")
}

/// Registers the sites with the parent, shares the listed data with all of them, and grants each
/// site its prefixes.
fn grant(topology: &Topology, parent: &str) -> anyhow::Result<()> {
    let ctl = |verb: &str, flags: &[&str], words: &[&str]| {
        demo::ctl(parent, &[&["site", verb], flags, &["--"], words].concat()).map(drop)
    };
    for site in &topology.sites {
        let name = topology.name(site.place);
        ctl("add", &["--insecure"], &[name])?;
        let mut shared = topology.data.iter().filter(|data| data.api == DataApi::Etcd);
        shared.try_for_each(|data| ctl("share", &[], &[&data.prefix, name]))?;
        site.owns.iter().try_for_each(|prefix| ctl("grant", &[], &[prefix, name]))?;
    }
    Ok(())
}

/// Executes commands from standard input until it closes.
fn execute(links: &Links) {
    let mut decoder = quorate_text::LineDecoder::new();
    while let Ok(Some(line)) = decoder.next_line(&mut io::stdin().lock()) {
        let line = String::from_utf8_lossy(&line);
        if !line.trim().is_empty() && output::line(links.execute(&line)).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topology_with_too_many_members_is_no_demo() {
        let list = |item: fn(usize) -> String| (1..12).map(item).collect::<Vec<_>>().join(",");
        let text = format!(
            "places: [{{name: p0}},{}]\nlinks: [{}]\nparent: [p0]\nsites: [{}]",
            list(|at| format!("{{name: p{at}}}")),
            list(|at| format!("{{between: [p0, p{at}], round-trip-ms: 1}}")),
            list(|at| format!("{{place: p{at}, members: 3}}")),
        );
        let error =
            plans(&Topology::parse(text.as_bytes()).unwrap(), 2379, Path::new("")).unwrap_err();
        assert_eq!(error.to_string(), "the topology has 34 members, and a demo at most 32");
    }
}
