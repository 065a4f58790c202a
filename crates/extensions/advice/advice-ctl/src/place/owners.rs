//! Observes the demand for prefixes of etcd's key space, and hands them to the parent or a site.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, anyhow};
use bytes::Bytes;
use quorate_advice::locality::{DataApi, DataSpec, Demand, Planner, Topology};
use quorate_cli_common::CliError;
use quorate_ctl::{args::prefix_range, client::session::Session};
use quorate_etcd_proto::etcdserverpb::{MemberListRequest, RangeRequest, StatusRequest};
use quorate_sites::{AccessCount, AdminReply, AdminRequest, PrefixOrder, PrefixShare, SiteChange};
use quorate_sites_ctl::site;

use super::{Finding, SYNC, amount};

/// The number of keys sampled to estimate a prefix's mean key-value size.
const SAMPLED_KEYS: i64 = 32;
/// The term of a new grant.
const TERM: Duration = Duration::from_hours(24);

/// The parent's counts when the observation began.
pub(super) struct OwnerSurvey(Vec<AccessCount>);

impl OwnerSurvey {
    pub(super) async fn begin(session: &Session) -> Result<Self, CliError> {
        Ok(Self(site::admin(session, AdminRequest::status()).await?.accesses))
    }

    pub(super) async fn end<'a>(
        self,
        session: &Session,
        topology: &'a Topology,
        seconds: f64,
    ) -> Result<Vec<Finding<'a>>, CliError> {
        let status = site::admin(session, AdminRequest::status()).await?;
        let leader = leader_place(session, topology).await?;
        let mut findings = Vec::new();
        for data in topology.data.iter().filter(|data| data.api == DataApi::Etcd) {
            let (keys, key_bytes) = size(session, data).await?;
            let mut demand: BTreeMap<usize, Demand> = BTreeMap::new();
            let counts = (status.accesses.iter().map(|it| (it, 1.0)))
                .chain(self.0.iter().map(|it| (it, -1.0)));
            for (count, sign) in counts.filter(|(it, _)| overlaps(&it.prefix, data)) {
                let place =
                    if count.site.is_empty() { leader } else { place(topology, &count.site)? };
                let sum = demand.entry(place).or_insert(Demand { place, ..Demand::default() });
                sum.reads += sign * amount(count.reads);
                sum.writes += sign * amount(count.writes);
            }
            let rates = |Demand { place, reads, writes, .. }| {
                let reads = reads.max(0.0) / seconds;
                let writes = writes.max(0.0) / seconds;
                let read_bytes = reads * key_bytes;
                let written_bytes = writes * key_bytes;
                Demand { place, reads, writes, read_bytes, written_bytes }
            };
            let demand: Vec<Demand> = demand.into_values().map(rates).collect();
            let planner =
                Planner { topology, data, demand: &demand, bytes: keys * key_bytes, sync: SYNC };
            let mut assessment = planner.owners(owner(topology, &status, data)?, leader);
            // An owner may write, so a grant would give such a site more than the operator did.
            for (at, site) in topology.sites.iter().enumerate() {
                let name = topology.name(site.place);
                if shares(&status, name, data).any(|share| !share.is_writable) {
                    let why = format!("it is shared read-only with {name}");
                    assessment = assessment.without_site(at, &why);
                }
            }
            let requests = demand.iter().map(|it| (it.place, it.requests())).collect();
            findings.push(Finding { data, requests, assessment, permitted: Vec::new() });
        }
        Ok(findings)
    }
}

fn overlaps(prefix: &[u8], data: &DataSpec) -> bool {
    prefix.starts_with(data.prefix.as_bytes()) || data.prefix.as_bytes().starts_with(prefix)
}

/// A site's shares that overlap the prefix.
fn shares<'a>(
    status: &'a AdminReply,
    site: &'a str,
    data: &'a DataSpec,
) -> impl Iterator<Item = &'a PrefixShare> {
    let sites = status.sites.iter().filter(move |it| it.name == site);
    sites.flat_map(|it| &it.shares).filter(|share| overlaps(&share.prefix, data))
}

fn place(topology: &Topology, site: &str) -> anyhow::Result<usize> {
    topology.place(site).with_context(|| format!("the site {site:?} is not in the topology file"))
}

/// The owning site's position in the file.
fn owner(
    topology: &Topology,
    status: &AdminReply,
    data: &DataSpec,
) -> anyhow::Result<Option<usize>> {
    let Some(grant) = status.grants.iter().find(|grant| overlaps(&grant.prefix, data)) else {
        return Ok(None);
    };
    if grant.prefix != data.prefix.as_bytes() {
        let granted = grant.prefix.escape_ascii();
        return Err(anyhow!(
            "{:?} overlaps the grant of \"{granted}\": list that prefix",
            data.prefix
        ));
    }
    let place = place(topology, &grant.site)?;
    let site = topology.sites.iter().position(|site| site.place == place);
    site.map(Some).with_context(|| format!("{} is not among the file's sites", grant.site))
}

/// The number of keys under the prefix, and their mean size.
async fn size(session: &Session, data: &DataSpec) -> Result<(f64, f64), CliError> {
    let (key, range_end) = prefix_range(data.prefix.as_bytes());
    let request = RangeRequest {
        key,
        range_end,
        limit: SAMPLED_KEYS,
        serializable: true,
        ..Default::default()
    };
    let range = session.unary(&request).await?;
    let bytes: usize = range.kvs.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
    let mean = bytes.checked_div(range.kvs.len()).unwrap_or(data.prefix.len());
    Ok((amount(range.count.unsigned_abs()), amount(mean as u64)))
}

/// The leader's place. A member's place is the part of its name before the first dot.
async fn leader_place(session: &Session, topology: &Topology) -> Result<usize, CliError> {
    if let [first, rest @ ..] = topology.parent.as_slice()
        && rest.iter().all(|place| place == first)
    {
        return Ok(*first);
    }
    let channel = session.connect().await?;
    let status = channel.unary(&StatusRequest {}).await?;
    let request = MemberListRequest { linearizable: true };
    let members = channel.unary(&request).await?.members;
    let leader = members.iter().find(|member| member.id == status.leader);
    let name = &leader.context("the parent has no leader")?.name;
    let place = name.split('.').next().and_then(|name| topology.place(name));
    Ok(place.filter(|place| topology.parent.contains(place)).with_context(|| {
        format!("the parent's leader, {name:?}, is not named after one of the parent's places")
    })?)
}

/// Performs a planned handover. The former owner keeps the prefix as a shared one, on the terms of
/// its existing share if it has one.
pub(super) async fn hand_over(
    session: &Session,
    topology: &Topology,
    finding: &Finding<'_>,
) -> Result<(), CliError> {
    let name = |site: Option<usize>| Some(topology.name(topology.sites.get(site?)?.place));
    let from = name(finding.assessment.present.as_ref().and_then(|present| present.site));
    let to = name(finding.choice()?.site);
    let prefix = Bytes::from(finding.data.prefix.clone());
    if from == to {
        return Ok(());
    }
    let is_permitted = |site: &&str| {
        let place = topology.place(site).and_then(|place| topology.places.get(place));
        let wanted = &finding.data.jurisdictions;
        let own = place.and_then(|it| it.jurisdiction.as_ref());
        wanted.is_empty() || own.is_some_and(|own| wanted.contains(own))
    };
    let status = site::admin(session, AdminRequest::status()).await?;
    let lacks_share = |site: &&str| shares(&status, site, finding.data).next().is_none();
    if let Some(from) = from.filter(is_permitted).filter(lacks_share) {
        let site = from.to_owned();
        let prefix = prefix.clone();
        let order = PrefixOrder { site, prefix, is_writable: true, ..PrefixOrder::default() };
        site::admin(session, AdminRequest::order(SiteChange::Share(order))).await?;
    }
    match to {
        Some(site) => site::grant(session, prefix, site, TERM, true).await,
        None => site::revoke(session, prefix, false, true).await,
    }
}

/// Refuses a choice that [`hand_over`] would fail on, so that no part of the plan is applied.
pub(super) async fn check_site(
    session: &Session,
    topology: &Topology,
    finding: &Finding<'_>,
) -> Result<(), CliError> {
    let Some(site) = finding.choice()?.site.and_then(|at| topology.sites.get(at)) else {
        return Ok(());
    };
    let name = topology.name(site.place);
    if site::admin(session, AdminRequest::status()).await?.sites.iter().any(|it| it.name == name) {
        return Ok(());
    }
    Err(anyhow!(
        "the parent has no site {name:?}, so nothing is changed: add the site, or remove it from \
         the topology file"
    )
    .into())
}
