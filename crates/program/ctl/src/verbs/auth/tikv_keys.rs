//! The flags by which `role grant-permission` and `revoke-permission` name keys of TiKV's API.

use std::ffi::OsString;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use clap::Args;
use quorate_cli_common::CliError;
use quorate_etcd_kv::auth::TikvGrant;
use quorate_etcd_proto::authpb::permission::Type;
use serde::Deserialize;

use crate::{
    args::{bad_arguments, bytes, no_end, prefix_end},
    client::{pd_http::PdHttp, session::Session},
    print::shown_text,
};

/// The first bytes of API V2's raw and transactional keys. The keyspace's id follows.
const MODES: [u8; 2] = *b"rx";

/// The choice of TiKV's keys in place of etcd's.
#[derive(Clone, Debug, Args)]
pub(crate) struct TikvKeys {
    /// Apply to raw and transactional keys of TiKV's API, instead of etcd's keys
    #[arg(long)]
    tikv: bool,
    /// Apply to this keyspace of TiKV's API V2: to all of it, or to KEY within it
    #[arg(long, value_name = "NAME")]
    keyspace: Option<String>,
}

impl TikvKeys {
    pub(super) fn is_chosen(&self) -> bool {
        self.tikv || self.keyspace.is_some()
    }

    /// The grants for the range that `keys` and the two flags name.
    pub(super) async fn grants(
        &self,
        session: &Session,
        kind: Type,
        keys: &[OsString],
        [is_prefix, is_from_key]: [bool; 2],
    ) -> Result<Vec<TikvGrant>, CliError> {
        let (start, end) = match (keys, is_prefix, is_from_key) {
            ([], false, false) if self.keyspace.is_some() => (Bytes::new(), Bytes::new()),
            ([key], false, true) => (bytes(key.clone()), Bytes::new()),
            ([key], true, false) => (bytes(key.clone()), end_of_prefix(&bytes(key.clone()))),
            ([key], false, false) => {
                (bytes(key.clone()), [key.as_encoded_bytes(), &[0]].concat().into())
            }
            ([key, end], false, false) if key.as_encoded_bytes() < end.as_encoded_bytes() => {
                (bytes(key.clone()), bytes(end.clone()))
            }
            _ => {
                return Err(bad_arguments(
                    "name TiKV's keys as KEY, KEY END with a greater END, KEY --prefix, KEY \
                     --from-key, or --keyspace NAME",
                ));
            }
        };
        let grant = TikvGrant { kind, start, end };
        let Some(name) = &self.keyspace else { return Ok(vec![grant]) };
        let id = keyspace_id(session, name).await?;
        Ok(MODES.map(|mode| within(mode, id, &grant)).into())
    }
}

/// Empty if no key is behind the prefix.
fn end_of_prefix(prefix: &[u8]) -> Bytes {
    Some(prefix_end(prefix)).filter(|end| *end != no_end()).unwrap_or_default()
}

fn within(mode: u8, keyspace: u32, grant: &TikvGrant) -> TikvGrant {
    let first = (u32::from(mode) << 24) + (keyspace & 0xFF_FFFF);
    let key = |prefix: u32, key: &[u8]| Bytes::from([&prefix.to_be_bytes()[..], key].concat());
    let end = if grant.end.is_empty() { key(first + 1, &[]) } else { key(first, &grant.end) };
    TikvGrant { kind: grant.kind, start: key(first, &grant.start), end }
}

async fn keyspace_id(session: &Session, name: &str) -> anyhow::Result<u32> {
    #[derive(Deserialize)]
    struct Listed {
        keyspaces: Vec<Keyspace>,
    }
    #[derive(Deserialize)]
    struct Keyspace {
        id: u32,
        name: String,
    }
    let pd = PdHttp::connect(session).await?;
    let Listed { keyspaces } =
        pd.get("/pd/api/v2/keyspaces").await.context("list the keyspaces")?;
    keyspaces.into_iter().find(|it| it.name == name).map(|it| it.id).ok_or_else(|| {
        anyhow!("no keyspace is named {name:?}: create it with POST /pd/api/v2/keyspaces")
    })
}

/// A grant's keys, as `role get` shows them.
pub(super) fn described(TikvGrant { start, end, .. }: &TikvGrant) -> String {
    let first = shown_text(start);
    if let [mode, id @ ..] = &start[..]
        && let [high, middle, low] = *id
        && MODES.contains(mode)
    {
        let id = u32::from_be_bytes([0, high, middle, low]);
        let all = TikvGrant { kind: Type::Read, start: Bytes::new(), end: Bytes::new() };
        // Keys that are text also fit the layout, but no keyspace has so high an id.
        if high == 0 && within(*mode, id, &all).end == end {
            return format!(
                "keyspace {id}, {}",
                if *mode == b'r' { "raw" } else { "transactional" }
            );
        }
    }
    if end.is_empty() {
        format!("[{first}, <open ended>")
    } else if end.strip_suffix(&[0]) == Some(start) {
        first
    } else if *end == end_of_prefix(start) {
        format!("[{first}, {}) (prefix {first})", shown_text(end))
    } else {
        format!("[{first}, {})", shown_text(end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspace_grant_ends_where_the_clients_end_their_scans() {
        let all = TikvGrant { kind: Type::Read, start: Bytes::new(), end: Bytes::new() };
        let grant = within(b'x', 255, &all);
        assert_eq!([&grant.start[..], &grant.end], [b"x\0\0\xff", b"x\0\x01\0"]);
        assert_eq!(described(&grant), "keyspace 255, transactional");
        let part = within(b'r', 1, &TikvGrant { start: "a".into(), end: "b".into(), ..all });
        assert_eq!([&part.start[..], &part.end], [b"r\0\0\x01a", b"r\0\0\x01b"]);
    }
}
