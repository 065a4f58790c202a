//! A member that runs Raft, with the parts of its extensions.

use std::{any::Any, fmt, sync::Arc};

use anyhow::Context;
use quorate_duties::{DiskUser, Feature};
use quorate_etcd_api::Settings;
use quorate_etcd_server::Handle;

use crate::{
    Attachments, Directories, MemberPart, Process, StopStage, Stopping, StoreAnswers, StoreInbox,
    peers::member_names, space,
};

/// Accepts the order to stop and to be replaced by a new member, or says why not.
pub type RebuildHook = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// All that a member runs beside its loops of consensus.
pub struct Member {
    /// The process that it runs in.
    pub process: Process,
    /// The member's key space.
    pub handle: Handle,
    /// The subsystem that reports its directory.
    pub directories: Arc<Directories>,
    /// The way to have it rebuilt.
    pub rebuild: RebuildHook,
    /// What its extensions add to the client port.
    pub attachments: Attachments,
    /// The receiver of stores' packets, if it has a store.
    pub store_inbox: Option<Arc<dyn StoreInbox>>,
    /// Answers the questions of stores on the peer port.
    pub store_answers: Option<StoreAnswers>,
    parts: Vec<Box<dyn MemberPart>>,
}

impl Member {
    /// Starts the core's tasks, and then each extension.
    pub fn start(
        mut process: Process,
        handle: &Handle,
        rebuild: RebuildHook,
    ) -> anyhow::Result<Self> {
        let Process { config, metrics, ports, .. } = &process;
        let names = member_names::follow(&process, handle.clone()).context("start a thread")?;
        let directories =
            Directories::register(&ports.volumes, &config.data_dir, &metrics.subsystems);
        let aside = Arc::clone(&directories).follow(&ports.runtime, handle.clone());
        let aside = aside.context("start a thread")?;
        let shares_disk = config.features().has(Feature::Regions);
        let user = if shares_disk { DiskUser::KeysBesideRegions } else { DiskUser::Keys };
        let disk = space::watch(&process, &config.data_dir, user, Box::new(handle.clone()))?;
        process.observers.extend([names, aside]);
        process.tasks.push(disk);
        process.memory.attach(handle.clone(), Some(Arc::clone(handle.host())));
        let mut member = Self {
            process,
            handle: handle.clone(),
            directories,
            rebuild,
            attachments: Attachments::default(),
            store_inbox: None,
            store_answers: None,
            parts: Vec::new(),
        };
        for extension in member.process.extensions.clone() {
            extension.start_member(&mut member)?;
        }
        Ok(member)
    }

    /// Adds an extension's part. Parts are opened and stopped in the order in which they were added.
    pub fn add_part(&mut self, part: Box<dyn MemberPart>) {
        self.parts.push(part);
    }

    /// The part of this type, if an extension has added it.
    pub fn part<P: MemberPart>(&self) -> Option<&P> {
        self.parts.iter().find_map(|part| (&**part as &dyn Any).downcast_ref())
    }

    /// Opens the parts. Call it once, when the peer connections can carry packets.
    pub fn open(&mut self) -> anyhow::Result<()> {
        self.parts.iter_mut().try_for_each(|part| part.open())
    }

    /// The settings of etcd's API, with the layers of the extensions.
    pub fn settings(&self) -> Settings {
        self.process.settings(&self.attachments)
    }

    /// Takes all parts through one stage of a stop.
    pub fn stop<'a>(
        &'a mut self,
        stage: StopStage,
        step: &'a dyn Fn(&'static str),
    ) -> Stopping<'a> {
        Box::pin(async move {
            match stage {
                StopStage::ClosingPort => self.process.observers.clear(),
                StopStage::Ended => self.handle.answer_all(),
                StopStage::Serving | StopStage::PortClosed | StopStage::ConsensusStopped => {}
            }
            let mut is_clean = true;
            for part in &mut self.parts {
                // A part that has panicked must not keep the others from stopping.
                is_clean &= part.stop(stage, step).await;
            }
            is_clean
        })
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("parts", &self.parts).finish_non_exhaustive()
    }
}
