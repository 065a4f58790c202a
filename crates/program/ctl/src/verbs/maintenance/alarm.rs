//! `alarm list` and `alarm disarm`.

use clap::Subcommand;
use prost::Message;
use quorate_cli_common::CliError;
use quorate_etcd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, alarm_request::AlarmAction,
};
use serde::Serialize;

use crate::{
    client::session::Session,
    print::{Answer, Lines, json},
};

/// `alarm`
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum AlarmVerb {
    /// List all alarms
    List,
    /// Disarm all alarms
    Disarm,
}

/// Runs a verb of `alarm`.
pub(crate) async fn run(session: &Session, verb: AlarmVerb) -> Result<(), CliError> {
    let client = session.connect().await?;
    let get = AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() };
    let listed = client.unary(&get).await?;
    let AlarmVerb::Disarm = verb else { return session.show(&Alarms(listed)) };
    // As in etcd's client, alarms are disarmed one by one, and the result has no header.
    let mut disarmed = AlarmResponse::default();
    for AlarmMember { member_id, alarm } in listed.alarms {
        let action = AlarmAction::Deactivate.into();
        let answer = client.unary(&AlarmRequest { action, member_id, alarm }).await?;
        disarmed.alarms.extend(answer.alarms);
    }
    session.show(&Alarms(disarmed))
}

fn name(alarm: &AlarmMember) -> String {
    let known = AlarmType::try_from(alarm.alarm);
    known.map_or_else(|_| alarm.alarm.to_string(), |alarm| alarm.as_str_name().to_owned())
}

struct Alarms(AlarmResponse);

impl Answer for Alarms {
    fn simple(&self, out: &mut Lines) {
        for alarm in &self.0.alarms {
            // Go's text format of the message, which ends with a space.
            out.line(format_args!("memberID:{} alarm:{} ", alarm.member_id, name(alarm)));
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.0.header.as_ref());
        for alarm in &self.0.alarms {
            out.id("MemberID", alarm.member_id);
            out.field("AlarmType", name(alarm));
            out.line("");
        }
    }

    fn json(&self) -> impl Serialize {
        json::message("etcdserverpb.AlarmResponse", &self.0)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.0.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_json_has_numbers_for_kinds() {
        let alarms = Alarms(AlarmResponse {
            header: None,
            alarms: vec![AlarmMember { member_id: 7, alarm: 1 }],
        });
        let text = serde_json::to_string(&alarms.json()).unwrap();
        assert_eq!(text, r#"{"alarms":[{"memberID":7,"alarm":1}]}"#);
    }
}
