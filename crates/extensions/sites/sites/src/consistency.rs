//! Consistency per request: the levels, session tokens, and the steps that a read takes for each.
//!
//! A request may be served at a stronger level than it asks for, never at a weaker one. A caller
//! that accepts less lists several levels, which are tried in order.

use std::{collections::BTreeMap, fmt, str::FromStr};

use crate::{
    KeyLocation, PrefixHolding, SiteRefusal, SiteSpan, SiteView, locate, parent, shown, site,
};

/// The metadata that lists a request's levels, and names the level of its reply.
pub const LEVEL_HEADER: &str = "quorate-consistency";
/// The metadata with a [`SessionToken`], in both directions.
pub const SESSION_HEADER: &str = "quorate-session";
/// The reply's metadata that bounds its staleness: milliseconds, or `unknown`.
pub const STALENESS_HEADER: &str = "quorate-staleness-ms";
/// The most clusters in one session.
pub const SESSION_PLACES_MAX: usize = 32;

/// The consistency level that a request asks for, or that its reply has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Consistency {
    /// Linearizable, and the parent has it.
    Global,
    /// Linearizable at the site that owns the keys.
    Site,
    /// No older than anything that the session has read or written.
    Session,
    /// At most this many milliseconds old.
    Bounded(u64),
    /// This member's current state, however stale.
    Local,
}

/// The reason why a request's level cannot be met.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsistencyError {
    /// The site can't serve the keys.
    #[error(transparent)]
    Refused(#[from] SiteRefusal),
    /// The parent has only a copy.
    #[error("{prefix} is owned by site {site}: ask there, or for a weaker consistency level")]
    OwnedBySite {
        /// The prefix, quoted.
        prefix: String,
        /// Its owner.
        site: String,
    },
    /// The parent's copy may be older than the bound.
    #[error("the copy here may be {0} ms old")]
    TooStale(u64),
    /// The metadata can't be read.
    #[error("{0}")]
    Malformed(String),
}

impl Consistency {
    /// Reads levels that are separated by commas.
    ///
    /// # Errors
    /// One is unknown, or there are more than five.
    pub fn list(text: &str) -> Result<Vec<Self>, ConsistencyError> {
        if text.split(',').count() > 5 {
            return Err(ConsistencyError::Malformed("more than five consistency levels".into()));
        }
        text.split(',').map(|level| level.trim().parse()).collect()
    }
}

impl FromStr for Consistency {
    type Err = ConsistencyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bounded = || {
            let time = text.strip_prefix("bounded(")?.strip_suffix(')')?;
            let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];
            let (count, unit) =
                units.iter().find_map(|(name, unit)| Some((time.strip_suffix(name)?, *unit)))?;
            count.parse::<u64>().ok()?.checked_mul(unit).map(Self::Bounded)
        };
        match text {
            "global" => Ok(Self::Global),
            "site" => Ok(Self::Site),
            "session" => Ok(Self::Session),
            "local" => Ok(Self::Local),
            _ => bounded().ok_or_else(|| {
                ConsistencyError::Malformed(format!(
                    "{} is not a consistency level: use global, site, session, local, or bounded(T) \
                     with a whole number of ms, s, m or h",
                    shown(text.as_bytes())
                ))
            }),
        }
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Global => f.write_str("global"),
            Self::Site => f.write_str("site"),
            Self::Session => f.write_str("session"),
            Self::Bounded(ms) => write!(f, "bounded({ms}ms)"),
            Self::Local => f.write_str("local"),
        }
    }
}

/// The consistency metadata of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The level that it got.
    pub level: Consistency,
    /// The bound on its staleness, if known.
    pub staleness_ms: Option<u64>,
}

impl Receipt {
    /// The receipt of a linearizable request for keys with this location. A site's keys are
    /// `global` only once the parent has them.
    pub fn current(location: &KeyLocation) -> Self {
        let is_at_site = matches!(location, KeyLocation::Site(_));
        let level = if is_at_site { Consistency::Site } else { Consistency::Global };
        Self { level, staleness_ms: Some(0) }
    }
}

/// The progress that a session has observed: for each cluster its revision and, of a site, the end
/// of its stream. The parent's name is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionToken(BTreeMap<String, (i64, u64)>);

impl SessionToken {
    /// Adds all that `view` shows.
    pub fn observe(&mut self, view: &dyn SiteView) {
        let (name, seq) = site::link(view).map_or_default(|it| (it.name, it.last.seq));
        let seen = self.0.entry(name).or_default();
        *seen = (seen.0.max(view.revision()), seen.1.max(seq));
    }
}

impl FromStr for SessionToken {
    type Err = ConsistencyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let place = |text: &str| {
            let (name, seen) = text.split_once('@')?;
            let (revision, seq) = seen.split_once('.')?;
            (name.is_empty() || crate::check_site_name(name).is_ok()).then_some(())?;
            Some((name.to_owned(), (revision.parse().ok()?, seq.parse().ok()?)))
        };
        let places: Option<BTreeMap<_, _>> = text.split_terminator(',').map(place).collect();
        places.filter(|places| places.len() <= SESSION_PLACES_MAX).map(Self).ok_or_else(|| {
            let text = format!("not a session token of at most {SESSION_PLACES_MAX} clusters");
            ConsistencyError::Malformed(text)
        })
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, (revision, seq))| write!(f, "{name}@{revision}.{seq},"))
    }
}

/// The next step of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadStep {
    /// Wait for a read barrier of this cluster, and set [`ReadGate::has_barrier`].
    Barrier,
    /// Ask the parent for [`parent::position`], and set [`ReadGate::position`].
    AskParent(PrefixHolding),
    /// Wait until more is applied.
    Wait,
    /// Read. At a site, the location must still be the same afterwards; and a `global` read of the
    /// site's own keys then waits until the parent has the stream as far as it went.
    Serve(Receipt, Option<KeyLocation>),
}

/// One read on its way to one level.
#[derive(Clone, Debug)]
pub struct ReadGate<'a> {
    /// The keys.
    pub spans: &'a [SiteSpan],
    /// The level.
    pub level: Consistency,
    /// The progress that the session has observed.
    pub session: &'a SessionToken,
    /// A read barrier has passed since the request came.
    pub has_barrier: bool,
    /// A feed's id, and its position at the parent after the request came.
    pub position: Option<(u64, u64)>,
}

impl ReadGate<'_> {
    /// The next step in this state.
    ///
    /// # Errors
    /// The level can't be had here.
    pub fn next(&self, view: &dyn SiteView, now_ms: u64) -> Result<ReadStep, ConsistencyError> {
        let location = locate(view, self.spans, Some(now_ms));
        let staleness_ms = match &location {
            Ok(KeyLocation::Cache(held)) if held.current_ms > 0 => {
                let is_sane = now_ms + crate::term::CLOCK_SKEW_MS >= held.current_ms;
                is_sane.then(|| now_ms.saturating_sub(held.current_ms))
            }
            Ok(KeyLocation::Granted { lag_ms, .. }) if self.has_barrier => Some(*lag_ms),
            Ok(_) | Err(_) => None,
        };
        let receipt = Receipt { level: self.level, staleness_ms };
        if self.level == Consistency::Local {
            return Ok(ReadStep::Serve(receipt, None));
        }
        let location = match location {
            // This member may be behind.
            Err(_) if !self.has_barrier => return Ok(ReadStep::Barrier),
            location => location?,
        };
        let here = site::link(view).map_or_default(|link| link.name);
        let is_good_enough = match self.level {
            Consistency::Session => {
                if self.session.0.get(&here).is_some_and(|seen| seen.0 > view.revision()) {
                    return Ok(ReadStep::Wait);
                }
                // Revisions of other clusters are not comparable here: only a current read covers
                // them.
                self.session.0.keys().all(|place| *place == here)
            }
            Consistency::Bounded(bound_ms) => staleness_ms.is_some_and(|ms| ms <= bound_ms),
            Consistency::Global | Consistency::Site | Consistency::Local => false,
        };
        if is_good_enough {
            return Ok(ReadStep::Serve(receipt, Some(location)));
        }
        self.current(view, location, receipt)
    }

    /// The steps of a linearizable read, or the nearest to it of a parent's copy.
    fn current(
        &self,
        view: &dyn SiteView,
        location: KeyLocation,
        receipt: Receipt,
    ) -> Result<ReadStep, ConsistencyError> {
        Ok(match &location {
            KeyLocation::Cache(held) => match self.position.filter(|(feed, _)| *feed == held.id) {
                None => ReadStep::AskParent(held.clone()),
                Some((_, position)) if held.position < position => ReadStep::Wait,
                Some(_) => ReadStep::Serve(Receipt::current(&location), Some(location)),
            },
            _ if !self.has_barrier => ReadStep::Barrier,
            KeyLocation::Parent | KeyLocation::Site(_) => {
                ReadStep::Serve(Receipt::current(&location), Some(location))
            }
            KeyLocation::Granted { owners, .. } if self.level == Consistency::Session => {
                let has_arrived = |(_, name): &(_, String)| {
                    let delivered = parent::site(view, name).map_or(0, |site| site.delivered.seq);
                    self.session.0.get(name).is_none_or(|seen| seen.1 <= delivered)
                };
                if !owners.iter().all(has_arrived) {
                    return Ok(ReadStep::Wait);
                }
                ReadStep::Serve(receipt, Some(location))
            }
            KeyLocation::Granted { lag_ms, .. }
                if matches!(self.level, Consistency::Bounded(_)) =>
            {
                return Err(ConsistencyError::TooStale(*lag_ms));
            }
            KeyLocation::Granted { owners, .. } => return Err(ConsistencyError::owned_by(owners)),
        })
    }
}

impl ConsistencyError {
    /// Names the first of [`KeyLocation::Granted`]'s owners.
    pub fn owned_by(owners: &[(bytes::Bytes, String)]) -> Self {
        let (prefix, site) = owners.first().cloned().unwrap_or_default();
        Self::OwnedBySite { prefix: shown(&prefix), site }
    }
}

impl KeyLocation {
    /// Whether keys that had this location have it still, and were not reloaded in between.
    pub fn is_kept(&self, now: &Self) -> bool {
        match (self, now) {
            (Self::Cache(then), Self::Cache(now)) => then.load_round == now.load_round,
            (Self::Site(then), Self::Site(now)) => then == now,
            // A parent's keys never go back in time, whichever cluster comes to own them.
            (Self::Parent | Self::Granted { .. }, _) => true,
            (Self::Cache(_) | Self::Site(_), _) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_read_as_they_are_written() {
        let levels = Consistency::list("global, site,session,bounded(2s),local").unwrap();
        let written: Vec<_> = levels.iter().map(ToString::to_string).collect();
        assert_eq!(written, ["global", "site", "session", "bounded(2000ms)", "local"]);
        for wrong in ["", "strong", "bounded(2)", "bounded(-1s)", "bounded(99999999999999999h)"] {
            assert!(Consistency::list(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn session_tokens_are_bounded() {
        let token =
            |places| (0..places).map(|n| format!("s{n:02}@2.1,")).collect::<Vec<_>>().concat();
        let longest = token(SESSION_PLACES_MAX);
        assert_eq!(longest.parse::<SessionToken>().unwrap().to_string(), longest);
        assert!(token(SESSION_PLACES_MAX + 1).parse::<SessionToken>().is_err());
        assert!("a@1".parse::<SessionToken>().is_err());
    }
}
