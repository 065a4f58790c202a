//! Counts and reports the replies that were outvoted, and keeps a proof against each liar.
//!
//! Counts belong to endpoints. Only a signature blames a member: the network can alter any reply.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_keys::signing::UserKeys;
use tokio::time::Instant;

use crate::{
    proof::{LieProof, ProvedLie},
    wire::Confirmation,
};

/// The least time between two warnings of one kind about one endpoint.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// The way in which a reply departs from the confirmed one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DissentKind {
    /// A member has signed it, and no honest member would have.
    Lie,
    /// It lacks the signature of the member that it names.
    Forged,
    /// A member has signed it, but the difference proves nothing.
    Unproved,
}

impl DissentKind {
    const ALL: [Self; 3] = [Self::Lie, Self::Forged, Self::Unproved];

    /// Its name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lie => "lie",
            Self::Forged => "forged",
            Self::Unproved => "unproved",
        }
    }
}

/// The destinations of a client's evidence.
#[derive(Clone, Debug)]
pub struct DissentReporting {
    /// The directory of proofs, which is created with the first.
    pub proof_dir: PathBuf,
    /// Shows a warning to the operator.
    pub warn: fn(&str),
    /// The time that all requests together may wait for slower members. A process that ends with
    /// its request would not see their replies otherwise.
    pub wait: Duration,
}

#[derive(Debug)]
struct Series {
    endpoint: usize,
    kind: DissentKind,
    count: u64,
    warned_at: Option<Instant>,
}

/// One client's record of outvoted replies.
#[derive(Debug)]
pub(crate) struct DissentLog {
    endpoints: Vec<String>,
    pub(crate) user: UserKeys,
    reporting: DissentReporting,
    series: Mutex<Vec<Series>>,
    /// The nonce and the replies of the last view that 2f+1 members have signed.
    pub(crate) certified_view: Mutex<(Bytes, Vec<Confirmation>)>,
}

impl DissentLog {
    pub(crate) fn new(endpoints: Vec<String>, user: UserKeys, reporting: DissentReporting) -> Self {
        let series = (0..endpoints.len()).flat_map(|endpoint| {
            DissentKind::ALL.map(|kind| Series { endpoint, kind, count: 0, warned_at: None })
        });
        let series = Mutex::new(series.collect());
        Self { endpoints, user, reporting, series, certified_view: Mutex::default() }
    }

    pub(crate) fn counts(&self) -> Vec<(&str, DissentKind, u64)> {
        let row = |it: &Series| Some((&**self.endpoints.get(it.endpoint)?, it.kind, it.count));
        self.series.lock().iter().filter_map(row).collect()
    }

    pub(crate) fn forged(&self, endpoint: usize) {
        self.note(endpoint, DissentKind::Forged, || {
            "its signature is wrong, so that member or the network to it alters replies".to_owned()
        });
    }

    pub(crate) fn unproved(&self, endpoint: usize) {
        self.note(endpoint, DissentKind::Unproved, || {
            "this proves no lie; check that the member there runs the release of the others".into()
        });
    }

    /// Reports the member that has signed the lie in `proof`, which has no view yet.
    pub(crate) fn lie(&self, endpoint: usize, proof: LieProof) {
        self.note(endpoint, DissentKind::Lie, || {
            let member = proof.lie.as_ref().map_or(0, |it| it.member);
            let (nonce, views) = self.certified_view.lock().clone();
            let kept = match self.keep(&LieProof { nonce, views, ..proof }) {
                Ok(path) => format!("`quorate audit verify` checks the proof {}", path.display()),
                Err(why) => format!("no proof is kept: {why}"),
            };
            format!("member {member:x} has signed a false reply, so replace it; {kept}")
        });
    }

    fn note(&self, endpoint: usize, kind: DissentKind, explain: impl FnOnce() -> String) {
        let mut all = self.series.lock();
        let series = all.iter_mut().find(|it| it.endpoint == endpoint && it.kind == kind);
        let Some((series, name)) = series.zip(self.endpoints.get(endpoint)) else { return };
        series.count += 1;
        if series.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            series.warned_at = Some(Instant::now());
            drop(all);
            (self.reporting.warn)(&format!("a reply from {name} was rejected: {}", explain()));
        }
    }

    /// Each member has one file, so a liar cannot fill the disk.
    fn keep(&self, proof: &LieProof) -> Result<PathBuf, String> {
        let ProvedLie { cluster_id, member, .. } = proof.verify(&self.user.root)?;
        let dir = &self.reporting.proof_dir;
        let path = dir.join(format!("lie-{cluster_id:x}-{member:x}.proof"));
        let written = fs::create_dir_all(dir).and_then(|()| replace(&path, &proof.to_file()));
        written.map_err(|error| format!("write {}: {error}", path.display()))?;
        Ok(path)
    }
}

/// Writes a file whole or not at all, for its owner only: a proof holds keys and values.
fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let draft = path.with_extension(format!("{}.part", std::process::id()));
    let file = fs::File::options().write(true).create_new(true).mode(0o600).open(&draft);
    file.and_then(|mut file| file.write_all(content).and_then(|()| file.sync_all()))
        .and_then(|()| fs::rename(&draft, path))
        .inspect_err(|_| drop(fs::remove_file(&draft)))
}
