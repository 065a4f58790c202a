//! The raw key that a cluster has from before a restore's first write until after its last check.
//!
//! It is an ordinary key that sorts early, so that a scan of the cluster shows it first.

use std::{fmt, ops::Range};

use bytes::Bytes;
use quorate_tikv_client::check_raw_error;
use quorate_tikv_proto::kvrpcpb as pb;

use super::ClusterClient;
use crate::{DataSpace, Error, error::Result};

const KEY: &[u8] = quorate_tikv_proto::RESTORE_MARKER_KEY;
const SPACE: DataSpace = DataSpace::RawV1;
/// In the key's value, between the origin and the timestamp of the run.
const SEPARATOR: &str = ", begun at timestamp ";

pub(crate) fn is_marker(space: DataSpace, key: &[u8]) -> bool {
    space == SPACE && key == KEY
}

/// A restore or an import that has begun to write to a cluster, and has not completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnfinishedRestore(Bytes);

impl UnfinishedRestore {
    pub(crate) fn new(origin: &str, timestamp: u64) -> Self {
        Self(format!("{origin}{SEPARATOR}{timestamp}").into())
    }

    pub(crate) fn is_from(&self, origin: &str) -> bool {
        self.0.starts_with(format!("{origin}{SEPARATOR}").as_bytes())
    }
}

impl fmt::Display for UnfinishedRestore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, is not finished", self.0.escape_ascii())
    }
}

impl ClusterClient {
    /// The restore or import that runs in this Quorate cluster, or was interrupted there.
    ///
    /// # Errors
    /// A store refuses the request, or it fails for two minutes.
    pub async fn unfinished_restore(&self) -> Result<Option<UnfinishedRestore>> {
        let request =
            |context, _: &_| pb::RawGetRequest { context, key: KEY.into(), cf: String::new() };
        let (answer, _) = self.router(SPACE).send(&KEY.into(), request).await?;
        check_raw_error(&answer.error)?;
        Ok((!answer.not_found).then_some(UnfinishedRestore(answer.value)))
    }

    /// Replaces `previous` with `own`, unless another run has replaced it first.
    pub(crate) async fn mark(
        &self,
        previous: Option<&UnfinishedRestore>,
        own: &UnfinishedRestore,
    ) -> Result<()> {
        let request = |context, _: &_| pb::RawCasRequest {
            context,
            key: KEY.into(),
            value: own.0.clone(),
            previous_not_exist: previous.is_none(),
            previous_value: previous.map_or_default(|it| it.0.clone()),
            ..Default::default()
        };
        let (answer, _) = self.router(SPACE).send(&KEY.into(), request).await?;
        check_raw_error(&answer.error)?;
        // An earlier copy of the request may have succeeded.
        if answer.succeed || answer.previous_value == own.0 { Ok(()) } else { Err(overtaken()) }
    }

    /// Removes the mark, if it is still `own`.
    pub(crate) async fn unmark(&self, own: &UnfinishedRestore) -> Result<()> {
        if self.unfinished_restore().await?.as_ref() != Some(own) {
            return Err(overtaken());
        }
        let request = |context, _: &_| pb::RawDeleteRequest {
            context,
            key: KEY.into(),
            ..Default::default()
        };
        let (answer, _) = self.router(SPACE).send(&KEY.into(), request).await?;
        Ok(check_raw_error(&answer.error)?)
    }

    /// The ranges of `space` on both sides of the marker.
    pub(crate) fn ranges_beside_marker(space: DataSpace) -> Vec<Range<Bytes>> {
        let whole = super::Scope::from(space).range();
        if space == SPACE {
            vec![whole.start..KEY.into(), [KEY, &[0]].concat().into()..whole.end]
        } else {
            vec![whole]
        }
    }
}

fn overtaken() -> Error {
    Error::Refused("another restore or import has begun in this cluster meanwhile".into())
}
