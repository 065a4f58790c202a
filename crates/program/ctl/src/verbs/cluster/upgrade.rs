//! `upgrade status` and `upgrade finalize`.

use clap::Subcommand;
use quorate_cli_common::CliError;
use quorate_etcd_proto::inspect::{
    MemberBuild, UpgradeFinalizeRequest, UpgradeResponse, UpgradeStatusRequest,
};
use serde::Serialize;
use serde_json::json;

use super::approvals;
use crate::{
    client::{rpc::Call, session::Session},
    print::{Answer, Lines, Table},
    verbs::settings::{BFT_FLAG, MEMBER_SETTINGS},
};

const HEAD: [&str; 5] = ["ID", "NAME", "BUILD", "SUPPORTS LEVEL", "CLUSTER LEVEL"];

/// `upgrade`
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeVerb {
    /// Show the cluster's feature level, and the build of every member
    Status,
    /// Raise the feature level; builds that do not support it can never run in this cluster again
    Finalize {
        /// The new feature level
        level: u32,
    },
}

/// Runs a verb of `upgrade`.
pub(crate) async fn run(session: &Session, verb: UpgradeVerb) -> Result<(), CliError> {
    let answer = match verb {
        UpgradeVerb::Status => session.connect().await?.unary(&UpgradeStatusRequest {}).await?,
        UpgradeVerb::Finalize { level } if session.signer.is_some() => {
            (MEMBER_SETTINGS.require(BFT_FLAG)?.raise_level)(session, level).await?;
            UpgradeResponse { feature_level: level, ..UpgradeResponse::default() }
        }
        UpgradeVerb::Finalize { level } => {
            let request = UpgradeFinalizeRequest { feature_level: level };
            approvals::ask(session, Call::of(&request)).await?
        }
    };
    session.show(&Builds(answer))
}

struct Builds(UpgradeResponse);

impl Builds {
    fn rows(&self) -> impl Iterator<Item = [String; 5]> {
        self.0.members.iter().map(|member| {
            let (build, most) = match (member.build.as_str(), member.feature_level_max) {
                (_, 0) => ("no answer", "unknown".to_owned()),
                ("", most) => ("an earlier build", most.to_string()),
                (build, most) => (build, most.to_string()),
            };
            let level = self.0.feature_level.to_string();
            [format!("{:x}", member.id), member.name.clone(), build.to_owned(), most, level]
        })
    }
}

impl Answer for Builds {
    fn simple(&self, out: &mut Lines) {
        out.line(format_args!("feature level {}", self.0.feature_level));
        for [id, name, build, most, _] in self.rows() {
            out.line(format_args!("{id}, {name}, {build}, supports level {most}"));
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.field("FeatureLevel", self.0.feature_level);
        for member in &self.0.members {
            out.field("ID", member.id);
            out.quoted("Name", member.name.as_bytes());
            out.quoted("Build", member.build.as_bytes());
            out.field("FeatureLevelMax", member.feature_level_max);
            out.line("");
        }
    }

    fn json(&self) -> impl Serialize {
        let member = |MemberBuild { id, name, build, feature_level_max: most }: &MemberBuild| json!({ "id": id, "name": name, "build": build, "feature_level_max": most });
        let members: Vec<_> = self.0.members.iter().map(member).collect();
        json!({ "feature_level": self.0.feature_level, "members": members })
    }

    fn table(&self) -> Option<Table> {
        Some(Table::new(&HEAD, self.rows().map(Vec::from)))
    }
}
