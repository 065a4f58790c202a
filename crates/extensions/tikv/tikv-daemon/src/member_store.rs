//! The store of a member, from the member's start to its stop.

use std::sync::Arc;

use anyhow::Context;
use quorate_advice_daemon::AdviserPart;
use quorate_assembly::{Directories, Member, MemberPart, Ports, StopStage, Stopping};
use quorate_console::StoreSource;
use quorate_etcd_api::JoinedStores;
use quorate_etcd_server::Handle;
use quorate_tasks::Task;

use crate::{Regions, regions::StoreAdmission};

/// The part of a member that runs with `--tikv`.
#[derive(Debug)]
pub struct StorePart {
    /// Its store of regions.
    pub regions: Regions,
    ports: Ports,
    handle: Handle,
    directories: Arc<Directories>,
    task: Option<Task>,
}

/// Lets `member` admit stores, and gives it one of its own if its settings ask for that.
pub(crate) fn attach(member: &mut Member) {
    let regions = Regions::of_member(&member.process, &member.handle);
    let ports = member.process.ports.clone();
    let tls = member.process.config.client_tls.clone();
    let admission =
        Arc::new(StoreAdmission::new(&ports.runtime, member.handle.clone(), regions.as_ref(), tls));
    let dialer = crate::dialer::of(&ports, member.process.config.peer_tls.clone());
    let confirmations = Arc::new(admission.confirmations(dialer));
    member.attachments.layers.insert::<Arc<dyn JoinedStores>>(Arc::clone(&confirmations) as _);
    member.attachments.tickers.push(Arc::new(move || confirmations.tick()));
    member.store_answers = Some(Arc::new(move |question| {
        let admission = Arc::clone(&admission);
        Box::pin(async move { admission.answer(&question).await })
    }));
    let Some(regions) = regions else { return };
    if let Some(AdviserPart(adviser)) = member.part() {
        regions.report_to(adviser);
    }
    member.store_inbox = Some(regions.inbox());
    member.attachments.layers.insert(regions.side());
    member.attachments.layers.insert::<Arc<dyn StoreSource>>(Arc::new(regions.clone()));
    member.attachments.layers.insert(regions.local_dialer());
    member.attachments.services.extend(regions.services());
    let handle = member.handle.clone();
    let directories = Arc::clone(&member.directories);
    member.add_part(Box::new(StorePart { regions, ports, handle, directories, task: None }));
}

impl MemberPart for StorePart {
    /// The store opens as soon as the cluster allows it.
    fn open(&mut self) -> anyhow::Result<()> {
        debug_assert!(self.task.is_none(), "a member opens its store once");
        let work = self.regions.clone().drive(self.handle.clone(), Arc::clone(&self.directories));
        self.task = Some(self.ports.spawn_vital("tikv", Box::pin(work)).context("start a thread")?);
        Ok(())
    }

    fn stop<'a>(&'a mut self, stage: StopStage, step: &'a dyn Fn(&'static str)) -> Stopping<'a> {
        Box::pin(async move {
            let Some(task) = self.task.take_if(|_| stage == StopStage::PortClosed) else {
                return true;
            };
            step("close the store of regions");
            self.regions.stop(task).await
        })
    }
}
