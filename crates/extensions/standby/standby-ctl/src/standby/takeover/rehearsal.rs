//! Tries beforehand, on every member, what a take-over needs after the fence.

use anyhow::ensure;
use quorate_ctl::client::channel::Channel;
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
    pub(super) channel: Channel,
}

impl Command<'_> {
    /// Checks the standby's addresses, its terms for clients, the learner's path and the hooks.
    /// Returns the peer URLs of the learner that the take-over has to add, if any.
    pub(super) async fn rehearse(&self, source: &[SourceMember]) -> anyhow::Result<Vec<String>> {
        if let Some(script) = &self.args.stop_hook {
            hook::examine("--stop-hook", script)?;
        }
        let standby = self.standby_members().await?;
        if !self.args.own_addresses {
            addresses::check(self.session, &standby, source, self.args.timeout).await?;
        }
        let found = self.differences(&standby, source).await?;
        differences::judge(found, &self.args.accept)?;
        let learner_urls = self.rehearse_learner(&standby, source).await?;
        if let Some(script) = &self.args.check_hook {
            hook::run("--check-hook", script, source, self.args.timeout).await?;
            say("ran --check-hook");
        }
        Ok(learner_urls)
    }

    /// Refuses to go back while a member holds an address of the source that it would not leave.
    pub(super) async fn check_release(&self) -> anyhow::Result<()> {
        for url in self.takeover.members.iter().flat_map(|member| &member.client_urls) {
            if !matches!(self.source.status(url).await, Ok((_, false))) {
                continue;
            }
            let call = Some(StandbyCall::Status(StatusCall { compare: false }));
            let channel = self.session.connect_to(url).await.map_err(failed)?;
            let status = channel.unary(&StandbyRequest { call }).await.map_err(failed)?;
            ensure!(
                !status.takeover_urls.is_empty(),
                "the member at {url} has no --listen-takeover-urls, and would not leave that address \
                 to the source: restart it as a standby, and repeat. After `install.sh --finish`, \
                 /etc/quorate/quorate.yaml~ has that configuration"
            );
        }
        Ok(())
    }

    /// With `--own-addresses`, no member must listen anywhere, so some may be out of reach.
    async fn standby_members(&self) -> anyhow::Result<Vec<StandbyMember>> {
        let endpoint = self.session.connect().await.map_err(failed)?;
        let list = endpoint.unary(&MemberListRequest { linearizable: false }).await;
        let list = list.map_err(failed)?;
        let asked_id = list.header.unwrap_or_default().member_id;
        let mut members = Vec::new();
        let mut silent = 0;
        let mut has_asked = false;
        for member in list.members {
            let name = member.name;
            let urls = member.client_ur_ls;
            let is_asked = member.id == asked_id;
            let Some(url) = urls.first() else { continue };
            let ask = async {
                // The endpoint may be a tunnel, and the only way to that member.
                let channel = if is_asked && self.args.own_addresses {
                    endpoint.clone()
                } else {
                    self.session.connect_to(url).await?
                };
                let call = Some(StandbyCall::Status(StatusCall { compare: false }));
                channel.unary(&StandbyRequest { call }).await.map(|status| (status, channel))
            };
            match ask.await.map_err(failed) {
                Ok((status, channel)) => {
                    has_asked |= is_asked;
                    members.push(StandbyMember { name, urls, status, channel });
                }
                Err(error) if self.args.own_addresses => {
                    silent += 1;
                    say(&format!("the standby's member {name:?} was not compared: {error}"));
                }
                Err(error) => {
                    let text = format!("the standby's member {name:?} does not answer; start it");
                    return Err(error.context(text));
                }
            }
        }
        check_enough(members.len(), silent, has_asked)?;
        Ok(members)
    }
}

/// `has_asked`: the member at the command's endpoint is among those that `answered`.
fn check_enough(answered: usize, silent: usize, has_asked: bool) -> anyhow::Result<()> {
    ensure!(
        has_asked || answered > silent,
        "too few members of the standby answer: start them, or give --endpoints one that does"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_or_the_asked_member_must_be_compared() {
        assert!(check_enough(2, 1, false).is_ok());
        assert!(check_enough(1, 2, true).is_ok());
        assert!(check_enough(1, 1, false).is_err());
    }
}
