//! Checks that a peer's certificate belongs to the member that the peer claims to be.
//!
//! A certificate is bound to its holder by a subject alternative name,
//! `urn:quorate:ROLE:CLUSTER:NAME[:ID]` (`docs/formats/signing.md`). With an id it is valid for
//! that member only. With a name alone it is valid for the member known by that name or, if there
//! is none, for a member that has no name yet.

use std::collections::BTreeMap;

use x509_parser::prelude::GeneralName;

use crate::certificate::parse;

const PREFIX: &str = "urn:quorate:";

/// A member's requirements for its peers' certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindingRules {
    /// The cluster's name, unless this member's own certificate has one.
    pub cluster: String,
    /// A peer without a bound certificate is refused. Otherwise only a wrong binding is.
    pub is_required: bool,
    /// A peer without TLS is refused, even if no binding is required.
    pub requires_tls: bool,
}

/// The identity that the other side of a connection claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerClaim {
    /// The member with this id.
    Member(u64),
    /// A store that is not a member.
    Store,
    /// Any member or store of the cluster.
    Any,
}

/// The reason that a peer with a valid certificate, or without TLS, is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BindingError {
    /// The connection has no TLS.
    #[error("the connection has no TLS, which this member's policy requires")]
    Plain,
    /// There is no certificate, or it has no binding.
    #[error("the certificate is bound to no member, and --peer-require-bound-cert is set")]
    Unbound,
    /// The binding cannot be read, or there are several.
    #[error("the certificate's urn:quorate name is malformed or repeated")]
    Malformed,
    /// The certificate is for another cluster.
    #[error("the certificate is for the cluster {found:?}, not {expected:?}")]
    OtherCluster {
        /// The cluster in the certificate.
        found: String,
        /// This cluster.
        expected: String,
    },
    /// The certificate belongs to another holder.
    #[error("the certificate is that of {holder}, and is used by {claimed}")]
    OtherHolder {
        /// The holder that the certificate names.
        holder: String,
        /// The identity that the other side claims.
        claimed: String,
    },
}

impl BindingError {
    /// Its label in metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Plain => "no_tls",
            Self::Unbound | Self::Malformed => "unbound_certificate",
            Self::OtherCluster { .. } => "foreign_certificate",
            Self::OtherHolder { .. } => "impersonation",
        }
    }
}

/// The holder's identity in a certificate.
#[derive(Debug)]
pub(crate) struct Binding {
    role: String,
    pub(crate) cluster: String,
    name: String,
    id: Option<u64>,
}

impl Binding {
    /// Reads a certificate's binding; `None` if it has none.
    pub(crate) fn of(certificate: &[u8]) -> Result<Option<Self>, BindingError> {
        let parsed = parse(certificate).map_err(|_| BindingError::Malformed)?;
        let names = parsed.subject_alternative_name().map_err(|_| BindingError::Malformed)?;
        let mut bindings = names.iter().flat_map(|it| &it.value.general_names).filter_map(|name| {
            let GeneralName::URI(uri) = name else { return None };
            uri.strip_prefix(PREFIX)
        });
        match (bindings.next(), bindings.next()) {
            (None, _) => Ok(None),
            (Some(text), None) => Self::parse(text).map(Some).ok_or(BindingError::Malformed),
            (Some(_), Some(_)) => Err(BindingError::Malformed),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(':');
        let mut next = || unescape(fields.next()?).filter(|field| !field.is_empty());
        let role = next()?;
        let cluster = next()?;
        let name = next()?;
        let id = fields.next().map(|id| u64::from_str_radix(id, 16)).transpose().ok()?;
        let is_known = ["member", "store", "client"].contains(&role.as_str());
        (is_known && fields.next().is_none()).then_some(Self { role, cluster, name, id })
    }

    /// Checks the binding against `claim`. `names` holds the known names of members.
    pub(crate) fn check(
        &self,
        cluster: &str,
        claim: PeerClaim,
        names: &BTreeMap<u64, String>,
    ) -> Result<(), BindingError> {
        if self.cluster != cluster {
            let found = self.cluster.clone();
            let expected = cluster.to_owned();
            return Err(BindingError::OtherCluster { found, expected });
        }
        let (fits, claimed) = match claim {
            PeerClaim::Member(id) => (self.is_member(id, names), format!("member {id:x}")),
            PeerClaim::Store => (self.role == "store", "a store".to_owned()),
            PeerClaim::Any => (self.role != "client", "a peer".to_owned()),
        };
        if fits {
            return Ok(());
        }
        let id = self.id.map_or_default(|id| format!(" ({id:x})"));
        let holder = format!("{} {:?}{id}", self.role, self.name);
        Err(BindingError::OtherHolder { holder, claimed })
    }

    fn is_member(&self, claimed: u64, names: &BTreeMap<u64, String>) -> bool {
        self.role == "member"
            && match (self.id, names.get(&claimed)) {
                (Some(id), _) => id == claimed,
                (None, Some(name)) => *name == self.name,
                (None, None) => !names.values().any(|name| *name == self.name),
            }
    }
}

/// Undoes percent-encoding.
fn unescape(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::{PeerClaim::*, *};

    #[test]
    fn a_certificate_is_good_for_its_holder_only() {
        let names = BTreeMap::from([(1, "a".to_owned()), (2, "b:2".to_owned())]);
        for (text, claim, refusal) in [
            ("member:c:a", Member(1), None),
            ("member:c:b%3A2", Member(2), None),
            ("member:c:a", Member(2), Some("impersonation")),
            ("member:c:a", Member(3), Some("impersonation")),
            ("member:c:new", Member(3), None),
            ("member:c:new", Member(1), Some("impersonation")),
            ("member:c:renamed:1", Member(1), None),
            ("member:c:a:ff", Member(1), Some("impersonation")),
            ("member:d:a", Member(1), Some("foreign_certificate")),
            ("member:c:a", Store, Some("impersonation")),
            ("store:c:a", Member(1), Some("impersonation")),
            ("store:c:s", Store, None),
            ("store:c:s", Any, None),
            ("client:c:a", Any, Some("impersonation")),
        ] {
            let outcome = Binding::parse(text).unwrap().check("c", claim, &names);
            assert_eq!(outcome.err().map(|error| error.kind()), refusal, "{text} as {claim:?}");
        }
    }

    #[test]
    fn a_malformed_binding_is_none() {
        for text in ["", "member:c", "member::a", "god:c:a", "member:c:a:x", "member:c:a:1:2"] {
            assert!(Binding::parse(text).is_none(), "{text}");
        }
        assert_eq!(["%", "%4", "%zz", "%ff"].map(unescape), [None, None, None, None]);
    }
}
