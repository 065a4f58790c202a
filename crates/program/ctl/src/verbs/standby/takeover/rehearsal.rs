//! Tries beforehand, on every member, what a take-over needs after the fence.

use anyhow::Context;
use quorate_etcd_kv::standby::{
    SourceMember, StandbyCall, StandbyRequest, StandbyStatus, StatusCall,
};
use quorate_etcd_proto::etcdserverpb::MemberListRequest;

use super::{Command, addresses, differences, hook, say, source::failed};

/// A member of the standby that serves clients, with its own answer.
#[derive(Debug)]
pub(super) struct StandbyMember {
    pub(super) name: String,
    /// The client URLs that it advertises.
    pub(super) urls: Vec<String>,
    pub(super) status: StandbyStatus,
}

impl Command<'_> {
    /// Checks the standby's addresses, its terms for clients, and the hooks.
    pub(super) async fn rehearse(&self, source: &[SourceMember]) -> anyhow::Result<()> {
        if let Some(script) = &self.args.stop_hook {
            hook::examine("--stop-hook", script)?;
        }
        let standby = self.standby_members().await?;
        if !self.args.own_addresses {
            addresses::check(self.session, &standby, source).await?;
        }
        let found = self.differences(&standby, source).await?;
        differences::judge(found, &self.args.accept)?;
        if let Some(script) = &self.args.check_hook {
            hook::run("--check-hook", script, source, self.args.timeout).await?;
            say("ran --check-hook");
        }
        Ok(())
    }

    async fn standby_members(&self) -> anyhow::Result<Vec<StandbyMember>> {
        let list = self.session.unary(&MemberListRequest { linearizable: false }).await;
        let mut members = Vec::new();
        for member in list.map_err(failed)?.members {
            let (name, urls) = (member.name, member.client_ur_ls);
            let Some(url) = urls.first() else { continue };
            let ask = async {
                let call = Some(StandbyCall::Status(StatusCall { compare: false }));
                self.session.connect_to(url).await?.unary(&StandbyRequest { call }).await
            };
            let silent = || format!("the standby's member {name:?} does not answer; start it");
            let status = ask.await.map_err(failed).with_context(silent)?;
            members.push(StandbyMember { name, urls, status });
        }
        Ok(members)
    }
}
