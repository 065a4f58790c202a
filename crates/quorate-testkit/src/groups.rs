//! Watches the replicas of the further groups.

use quorate::ReplicaState;

use crate::{
    Test,
    clients::Client,
    failure::{Breach, Promise},
    machines::BUSY,
    recorder::BROKEN,
    world::World,
};

impl<T: Test> World<'_, T> {
    /// Adds changes of a member's replicas to the trace. The library survives a replica's failure,
    /// so that is found here.
    pub(crate) fn watch_replicas(&mut self, number: usize) -> Result<(), Breach> {
        let member = self.members.get_mut(number);
        let has_lost_log = self.operator.lost_log == Some(number);
        let Some(running) = member.and_then(|member| member.running.as_mut()) else {
            return Ok(());
        };
        for status in running.member.group_statuses().into_iter().filter(|it| it.id != 0) {
            let group = status.id;
            let id = running.member.id();
            let is_drawn =
                |text: String| text.contains(BUSY) || text.contains(BROKEN) || has_lost_log;
            if let Some(error) = status.failure.filter(|it| !is_drawn(it.to_string())) {
                let evidence = format!("the replica at member {id} failed: {error}");
                return Err(Breach::new(Promise::Survives, evidence).of_group(group));
            }
            let now = (status.replica, status.leader == Some(id));
            if running.replicas.insert(group, now).unwrap_or((ReplicaState::Absent, false)) != now {
                let leads = if now.1 { ", and leads" } else { "" };
                let told = format!("group {group} is {:?} at member {id}{leads}", now.0);
                self.story.tell(self.now, told);
            }
        }
        Ok(())
    }

    /// Adds a client for each replica that is to stay, which retries until it is answered.
    pub(crate) fn ask_all_replicas(&mut self) {
        for (group, members) in self.operator.placement.groups.clone() {
            for member in members {
                self.add_client(Client::insisting(member, group), self.now);
            }
        }
    }

    /// Describes each replica that lags, is open where its group has left, or outlives its group.
    pub(crate) fn unsettled_replicas(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (number, member) in self.members.iter().enumerate() {
            let Some(running) = &member.running else { continue };
            for group in 1..=self.draft.groups {
                let status = running.member.group_status(group);
                let state = status.map_or(ReplicaState::Absent, |status| status.replica);
                let index = member.index(group);
                let last = self.judges.of(group).last();
                let is_settled = match self.operator.placement.groups.get(&group) {
                    Some(members) if members.contains(&number) => {
                        state == ReplicaState::Open && index == Some(last)
                    }
                    Some(_) => state != ReplicaState::Open,
                    None => state == ReplicaState::Absent,
                };
                if !is_settled {
                    let id = number + 1;
                    let index = index.unwrap_or(0);
                    found.push(format!(
                        "group {group} is {state:?} at member {id}, at index {index} of {last}"
                    ));
                }
            }
        }
        found
    }
}
