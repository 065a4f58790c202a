//! A cluster that serves etcd's API: one that is already running, or one that is started for the
//! run.

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result, ensure};

use crate::{
    allowance::Allowance,
    client::{Channel, Dial, patiently},
    kubernetes::Objects,
    load::Workload,
    processes::{BFT_FLAG, Launch, Processes},
    requests,
};

pub(crate) struct Cluster {
    members: Members,
    /// Once the load's keys are written, the revision that has half of their versions.
    pub(crate) halfway: Option<i64>,
    /// The objects of the load `kubernetes`, once they are written.
    pub(crate) objects: Option<Arc<Objects>>,
}

enum Members {
    Running(Vec<String>, Arc<dyn Dial>, Allowance),
    Started(Processes),
}

impl Cluster {
    /// Refuses a cluster that has keys under the prefix, because all of those are deleted
    /// afterwards.
    pub(crate) async fn join(
        endpoints: &[String],
        dial: &Arc<dyn Dial>,
        load: &Workload,
    ) -> Result<Self> {
        let cluster = Self {
            members: Members::Running(endpoints.to_vec(), Arc::clone(dial), Allowance::default()),
            halfway: None,
            objects: None,
        };
        let mut ids = Vec::new();
        for channel in cluster.connect_many(endpoints.len().try_into()?).await? {
            patiently(requests::check_not_pd(&channel)).await?;
            ids.push(patiently(requests::check_unused(&channel, load)).await?);
        }
        ids.dedup();
        ensure!(ids.len() == 1, "{} are not of one cluster", endpoints.join(" and "));
        Ok(cluster)
    }

    pub(crate) fn start(program: &Path, launch: &Launch, load: &Workload) -> Result<Self> {
        let processes = Processes::start(program, launch, load.members, load.has_tls(), &[])?;
        Ok(Self { members: Members::Started(processes), halfway: None, objects: None })
    }

    pub(crate) fn start_bft(program: &Path, launch: &Launch, load: &Workload) -> Result<Self> {
        let members = load.members.max(4);
        let processes = Processes::start(program, launch, members, load.has_tls(), &[BFT_FLAG])?;
        Ok(Self { members: Members::Started(processes), halfway: None, objects: None })
    }

    pub(crate) fn processes(&mut self) -> Option<&mut Processes> {
        match &mut self.members {
            Members::Running(..) => None,
            Members::Started(processes) => Some(processes),
        }
    }

    /// Waits until every member has applied all writes so far, and sets the allowance of later
    /// connections.
    pub(crate) async fn ready(&mut self, load: &Workload) -> Result<()> {
        match &mut self.members {
            Members::Running(endpoints, dial, allowance) => {
                let mut members = Vec::new();
                for endpoint in endpoints {
                    let channel = Channel::dial(dial, endpoint).await?;
                    members.push(patiently(requests::caught_up(&channel, load.key(0))).await?);
                }
                *allowance = Allowance::of(&members);
                Ok(())
            }
            Members::Started(processes) => processes.ready().await,
        }
    }

    /// A connection to the first endpoint, or to the leader of a started cluster.
    pub(crate) async fn connect(&self) -> Result<Channel> {
        self.connect_many(1).await?.pop().context("there is no endpoint")
    }

    /// Connects to the members round-robin, beginning with the one of [`Cluster::connect`].
    pub(crate) async fn connect_many(&self, count: u32) -> Result<Vec<Channel>> {
        let mut channels = Vec::new();
        match &self.members {
            Members::Running(endpoints, dial, allowance) => {
                for endpoint in endpoints.iter().cycle().take(count as usize) {
                    channels.push(Channel::dial(dial, endpoint).await?.within(allowance));
                }
            }
            Members::Started(processes) => {
                for member in processes.targets().cycle().take(count as usize) {
                    channels.push(Channel::connect(member).await?);
                }
            }
        }
        Ok(channels)
    }

    /// Deletes the load's keys. Tries each endpoint in turn, because the loss of a member may have
    /// ended the run.
    pub(crate) async fn clean_up(self, load: &Workload) -> Result<()> {
        let Members::Running(endpoints, dial, _) = self.members else { return Ok(()) };
        let clear = async |at| requests::clear(&Channel::dial(&dial, at).await?, load, 0).await;
        let mut outcome = Ok(());
        for endpoint in &endpoints {
            outcome = clear(endpoint).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }
}
