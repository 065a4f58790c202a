//! Whether the cluster keeps its majority while one member restarts.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::init::from_etcd::pod::list;

/// The answer of `ctl member list --write-out json`.
#[derive(Debug)]
pub(super) struct MemberList {
    /// The id of the member that has answered.
    pub(super) responder: u64,
    pub(super) members: Vec<Listed>,
}

#[derive(Debug)]
pub(super) struct Listed {
    pub(super) id: u64,
    /// Empty until its first start.
    pub(super) name: String,
    pub(super) client_urls: Vec<String>,
    pub(super) is_voter: bool,
}

impl MemberList {
    pub(super) fn parse(json: &[u8]) -> Result<Self> {
        let answer: Value = serde_json::from_slice(json).context("read the list of members")?;
        let id = |of: &Value, pointer| {
            of.pointer(pointer).and_then(Value::as_u64).context("the list of members lacks an id")
        };
        let members = list(&answer, "/members").iter().map(|member| {
            let urls = list(member, "/clientURLs").iter().filter_map(Value::as_str);
            Ok(Listed {
                id: id(member, "/ID")?,
                name: member["name"].as_str().unwrap_or_default().to_owned(),
                client_urls: urls.map(str::to_owned).collect(),
                is_voter: member["isLearner"] != true,
            })
        });
        let members = members.collect::<Result<_>>()?;
        Ok(Self { responder: id(&answer, "/header/member_id")?, members })
    }

    pub(super) fn id_of(&self, name: &str) -> Result<u64> {
        let member = self.members.iter().find(|it| it.name == name);
        let lacks = || format!("the cluster has no member {name}: copy this host's own directory");
        Ok(member.with_context(lacks)?.id)
    }

    /// Fails if a stop of `name` would cost the majority. In a cluster of one or two every stop
    /// does, so there it is enough that all others serve. `responder_at` returns the id of the
    /// member that serves at a URL: a load balancer's URL may lead to another.
    pub(super) fn check_stop(
        &self,
        name: &str,
        responder_at: impl Fn(&str) -> Option<u64>,
    ) -> Result<()> {
        let own = self.id_of(name)?;
        let others: Vec<_> = self.members.iter().filter(|it| it.is_voter && it.id != own).collect();
        let serves =
            |it: &Listed| it.client_urls.iter().any(|url| responder_at(url) == Some(it.id));
        let shown = |it: &&Listed| {
            if it.name.is_empty() { format!("{:x}", it.id) } else { it.name.clone() }
        };
        let down: Vec<_> = others.iter().filter(|it| !serves(it)).map(shown).collect();
        ensure!(
            down.is_empty() || 2 * (others.len() - down.len()) > others.len() + 1,
            "a restart of {name} would cost the majority, since these do not serve: {}. Start or \
             replace them, and repeat",
            down.join(" ")
        );
        Ok(())
    }
}
