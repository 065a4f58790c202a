//! The layer of sites. The protocol lies above this crate, and the program plugs it in as
//! [`SiteRules`]. A store without them applies no command to a state that has sites.
//!
//! The protocol's rows lie in the `site` table, so revisions, watches, hashes and backups do not
//! see them.

mod port;
mod role;

use std::{
    marker::PhantomData,
    ops::{Bound, ControlFlow},
};

use bytes::Bytes;
use quorate_engine::{Direction, View};

pub use self::port::{SiteReader, SiteWriter};
use super::{Applier, Applying};
use crate::{Command, Error, ReadError, Reader, Reply, RevisionEvents, Store, schema::SITE};

/// The protocol of sites, as deterministic functions of the state.
#[derive(Debug)]
pub struct SiteRules {
    /// Replaces [`Command::version_of`], which keeps all commands of sites out of the log.
    pub version_of: fn(&Bytes) -> Option<u8>,
    /// Applies the content of a [`Command::Sites`], and returns that of its reply.
    pub apply: fn(SiteWriter<'_, '_>, &[u8]) -> Result<Bytes, Error>,
    /// Checks any other command at its place in the log.
    pub admit: fn(SiteReader<'_>, &Command) -> Result<(), ReadError>,
    /// Records the revision that such a command has made, in the same commit.
    pub capture: fn(SiteWriter<'_, '_>, &RevisionEvents) -> Result<(), Error>,
}

/// The reason why this cluster does not serve a request. The request had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum SiteRefusal {
    /// At a parent, a site owns the key; at a site, it is only cached.
    #[error("key is owned by another cluster")]
    NotOwner,
    /// The site neither owns nor caches the key.
    #[error("key was not given to this site")]
    NotGiven,
    /// The keys have several owners.
    #[error("request crosses owners")]
    CrossesOwners,
    /// The prefix is being loaded or handed over.
    #[error("prefix is being handed over")]
    Moving,
    /// The site has not reached its parent for the grant's term.
    #[error("term of the grant is over")]
    TermOver,
    /// The parent has not taken the site's writes for too long.
    #[error("backlog of the site is full")]
    BacklogFull,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SiteState {
    /// The cluster is or was a site or a parent.
    pub(crate) exist: bool,
    pub(super) rules: Option<&'static SiteRules>,
}

impl SiteState {
    pub(super) fn load(view: &dyn View) -> Result<Self, Error> {
        Ok(Self { exist: exist(view)?, rules: None })
    }
}

/// Applies the commands of sites, and checks and captures all others.
pub(crate) struct Sites<Next>(PhantomData<Next>);

impl<Next: Applier> Applier for Sites<Next> {
    fn apply(cx: &mut Applying<'_, '_>, command: Command) -> Result<Reply, ReadError> {
        let SiteState { exist: had_sites, rules } = cx.layers.sites;
        if !had_sites && !matches!(command, Command::Sites(_)) {
            return Next::apply(cx, command);
        }
        let rules = rules.ok_or(Error::SiteRulesMissing)?;
        cx.run.keeps_deleted_keys = had_sites;
        if let Command::Sites(content) = command {
            let outcome = (rules.apply)(SiteWriter::new(cx), &content)?;
            cx.layers.sites.exist = had_sites || exist(&cx.run.staged)?;
            return Ok(Reply::Sites(outcome));
        }
        (rules.admit)(SiteReader(cx.run.read_view()), &command)?;
        let earlier = cx.run.output.revisions.len();
        let reply = Next::apply(cx, command)?;
        if let Some(made) = cx.run.output.revisions.get(earlier).cloned() {
            (rules.capture)(SiteWriter::new(cx), &made)?;
        }
        Ok(reply)
    }
}

/// Whether the table has a row.
fn exist(view: &dyn View) -> Result<bool, Error> {
    let mut exist = false;
    view.scan(SITE, (Bound::Unbounded, Bound::Unbounded), Direction::Forward, &mut |_, _| {
        exist = true;
        ControlFlow::Break(())
    })?;
    Ok(exist)
}

impl Store {
    /// Returns the store with the rules of sites. They outlast a [restore](Store::restore).
    #[must_use]
    pub fn with_sites(mut self, rules: Option<&'static SiteRules>) -> Self {
        self.layers.sites.rules = rules;
        self
    }
}

impl Reader {
    /// Whether this cluster is a parent of sites, or a site.
    pub fn has_sites(&self) -> bool {
        self.layers.sites.exist
    }

    /// The tables that a snapshot of this state lists. Earlier builds do not know the table for
    /// sites.
    pub fn tables(&self) -> Vec<quorate_engine::Table> {
        let is_used = |table: &_| *table != SITE || self.has_sites();
        crate::TABLES.into_iter().filter(is_used).collect()
    }

    /// This state as the protocol of sites reads it.
    pub fn site_reader(&self) -> SiteReader<'_> {
        SiteReader(self.read_view())
    }
}
