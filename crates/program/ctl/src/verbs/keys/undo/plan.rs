//! The file that holds an undo between showing and writing: `docs/formats/undo-plan.md`.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write},
    os::unix::fs::FileExt,
    path::Path,
};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use prost::Message;
use quorate_etcd_proto::{etcdserverpb::ResponseHeader, mvccpb::KeyValue};
use sha2::{Digest, Sha256};
use tempfile::NamedTempFile;

use crate::backup_scratch::Reserve;

const MAGIC: &[u8] = b"quorate undo plan 1\n";
/// Has the same length. An earlier release must not write such a plan behind kube-apiserver.
const API_SERVER_MAGIC: &[u8] = b"quorate undo plan 2\n";
const PENDING: u8 = b'p';
const DONE: u8 = b'd';
const END: u8 = b'e';
const RECORD_HEAD_BYTES: u64 = 5;

/// The cluster that the difference was shown for.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Head {
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
    #[prost(int64, tag = "2")]
    pub(super) revision: i64,
    /// A proxy's namespace has the cluster's id and revision, and other keys.
    #[prost(string, repeated, tag = "3")]
    pub(super) endpoints: Vec<String>,
    /// The namespace of the proxy there, or empty. Release 0.3.0 wrote none, and skipped no lock.
    #[prost(string, optional, tag = "4")]
    pub(super) namespace: Option<String>,
    /// The key of the Kubernetes namespace that the plan writes into, or empty.
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) kubernetes_namespace: Bytes,
    /// Its steps are written through kube-apiserver.
    #[prost(bool, tag = "6")]
    pub(super) is_for_api_server: bool,
}

impl Head {
    /// A cluster with an earlier revision was restored or bootstrapped again.
    pub(super) fn fits(&self, cluster_id: u64, revision: i64) -> bool {
        cluster_id == self.cluster_id && revision >= self.revision
    }

    /// Why the plan is not for the cluster that has answered with `header`.
    pub(super) fn misfit(&self, header: &ResponseHeader) -> Option<String> {
        (!self.fits(header.cluster_id, header.revision)).then(|| {
            format!(
                "the plan is for cluster {:x} at revision {}, and this is cluster {:x} at revision \
                 {}: give the same --endpoints, or run undo without --apply",
                self.cluster_id, self.revision, header.cluster_id, header.revision
            )
        })
    }
}

/// The change of one key.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Step {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    /// The key's revision as it was shown; 0 if it was absent.
    #[prost(int64, tag = "2")]
    pub(super) mod_revision: i64,
    #[prost(bool, tag = "3")]
    pub(super) is_deletion: bool,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) value: Bytes,
    #[prost(int64, tag = "5")]
    pub(super) lease: i64,
    /// The lease was gone when the difference was shown.
    #[prost(bool, tag = "6")]
    pub(super) is_lease_gone: bool,
    /// Lower ranks are written first. Release 0.3.0 wrote none.
    #[prost(uint32, tag = "7")]
    pub(super) rank: u32,
    /// The hash of the value that was shown; empty if there was none. Release 0.3.0 wrote none.
    #[prost(bytes = "vec", tag = "8")]
    pub(super) shown_hash: Vec<u8>,
    /// The size of that value.
    #[prost(uint64, tag = "9")]
    pub(super) shown_bytes: u64,
    /// The object exists, and gets only the owners and the field managers that the value has.
    #[prost(bool, tag = "10")]
    pub(super) is_link_only: bool,
    /// It is a custom resource, and its namespace has claims that are newer than its value.
    #[prost(bool, tag = "11")]
    pub(super) has_newer_claims: bool,
    /// A controller owns it, and would not derive it again.
    #[prost(bool, tag = "12")]
    pub(super) is_needed_by_owner: bool,
}

impl Step {
    /// Whether the key was absent.
    pub(super) fn creates(&self) -> bool {
        self.mod_revision == 0
    }

    /// This step, for a key that is now as given.
    pub(super) fn over(self, now: Option<&KeyValue>) -> Self {
        let shown_hash = now.map_or_else(Vec::new, |it| Sha256::digest(&it.value).to_vec());
        let (mod_revision, shown_bytes) =
            now.map_or((0, 0), |it| (it.mod_revision, it.value.len() as u64));
        Self { mod_revision, shown_hash, shown_bytes, ..self }
    }

    /// The bytes that it adds to a batch. The key is in the comparison and in both branches, and
    /// the value that was shown is read first.
    pub(super) fn batch_bytes(&self) -> u64 {
        ((3 * self.key.len() + self.value.len()) as u64).saturating_add(self.shown_bytes)
    }

    /// Whether the revision that was shown stands for another value now.
    pub(super) fn is_revision_reused(&self, now: &KeyValue) -> bool {
        now.mod_revision == self.mod_revision && Sha256::digest(&now.value)[..] != self.shown_hash
    }

    /// The step that would repeat this one, which is done, if its write is gone: the key is absent,
    /// or unchanged since the preview's revision. A key with a living lease is meant to go.
    pub(super) fn again(&self, now: Option<&KeyValue>, preview_revision: i64) -> Option<Self> {
        let is_meant_to_stay = !self.is_deletion && (self.lease == 0 || self.is_lease_gone);
        let is_gone = now.map_or(is_meant_to_stay, |now| now.mod_revision <= preview_revision);
        is_gone.then(|| self.clone().over(now))
    }

    /// Whether the key is already as planned.
    pub(super) fn is_reached(&self, now: Option<&KeyValue>, without_lease: bool) -> bool {
        now.map_or(self.is_deletion, |now| {
            let has_lease = now.lease == self.lease || (without_lease && now.lease == 0);
            !self.is_deletion && now.value == self.value && has_lease
        })
    }
}

/// A step as it is read.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) step: Step,
    pub(super) is_done: bool,
    pub(super) offset: u64,
}

impl Entry {
    /// Whether this run must write it.
    pub(super) fn is_due(&self, without_lease: bool) -> bool {
        !self.is_done && (without_lease || !self.step.is_lease_gone)
    }
}

/// A plan that is being written. Only its owner can read it, and it is removed unless it is kept.
pub(super) struct PlanWriter {
    out: BufWriter<NamedTempFile>,
    hash: Sha256,
    reserve: Reserve,
}

impl PlanWriter {
    pub(super) fn create(dir: &Path, head: &Head) -> Result<Self> {
        let made =
            tempfile::Builder::new().prefix("quorate-undo-").suffix(".plan").tempfile_in(dir);
        let file = made.with_context(|| {
            format!("make a file in {} (choose another with --scratch-dir)", dir.display())
        })?;
        let mut writer =
            Self { out: BufWriter::new(file), hash: Sha256::new(), reserve: Reserve::of(dir) };
        writer.out.write_all(if head.is_for_api_server { API_SERVER_MAGIC } else { MAGIC })?;
        writer.record(PENDING, &head.encode_to_vec())?;
        Ok(writer)
    }

    pub(super) fn add(&mut self, step: &Step) -> Result<()> {
        self.record(PENDING, &step.encode_to_vec())
    }

    pub(super) fn finish(mut self) -> Result<NamedTempFile> {
        self.record(END, &self.hash.clone().finalize())?;
        let file = self.out.into_inner().map_err(io::IntoInnerError::into_error);
        file.and_then(|file| file.as_file().sync_all().map(|()| file)).context(WRITING)
    }

    fn record(&mut self, state: u8, body: &[u8]) -> Result<()> {
        let length = u32::try_from(body.len())?.to_be_bytes();
        self.reserve.check(body.len() as u64).context("write the plan")?;
        self.hash.update(length);
        self.hash.update(body);
        [&[state][..], &length, body]
            .iter()
            .try_for_each(|it| self.out.write_all(it))
            .context(WRITING)
    }
}

const WRITING: &str = "write the plan (choose another disk with --scratch-dir)";

/// A whole plan, read from its first step on.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) head: Head,
    pub(super) steps: u64,
    input: BufReader<File>,
    first_step: u64,
    offset: u64,
}

impl Plan {
    /// Reads all of it once, so that no step of a damaged plan is written.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let shown = path.display();
        let file = match File::options().read(true).write(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => bail!(
                "there is no plan {shown}. A plan is removed once it is all written: run undo \
                 without --apply to see whether a difference is left"
            ),
            file => file.with_context(|| format!("open {shown}"))?,
        };
        Self::check(file).with_context(|| {
            format!("{shown} is not a whole plan of this release: run undo without --apply for a new one")
        })
    }

    fn check(file: File) -> Result<Self> {
        let mut input = BufReader::new(file);
        let mut magic = [0; MAGIC.len()];
        input.read_exact(&mut magic)?;
        ensure!(magic == MAGIC || magic == API_SERVER_MAGIC, "it has another format");
        let mut plan = Self {
            head: Head::default(),
            steps: 0,
            input,
            first_step: 0,
            offset: MAGIC.len() as u64,
        };
        let (state, mut body) = plan.record()?;
        ensure!(state == PENDING, "it is damaged");
        plan.head = Head::decode(body.clone())?;
        plan.first_step = plan.offset;
        let mut hash = Sha256::new();
        loop {
            hash.update(u32::try_from(body.len())?.to_be_bytes());
            hash.update(&body);
            let state;
            (state, body) = plan.record()?;
            if state == END {
                break;
            }
            plan.steps += 1;
        }
        ensure!(*hash.finalize() == *body, "its checksum is wrong");
        plan.rewind()?;
        Ok(plan)
    }

    /// Makes the first step the next.
    pub(super) fn rewind(&mut self) -> Result<()> {
        self.offset = self.input.seek(SeekFrom::Start(self.first_step))?;
        Ok(())
    }

    /// The next of its [`Self::steps`].
    pub(super) fn next(&mut self) -> Result<Entry> {
        let offset = self.offset;
        let (state, body) = self.record().context("read the plan")?;
        Ok(Entry { step: Step::decode(body)?, is_done: state == DONE, offset })
    }

    /// The step that was read at `offset` before.
    pub(super) fn at(&mut self, offset: u64) -> Result<Entry> {
        self.offset = self.input.seek(SeekFrom::Start(offset))?;
        self.next()
    }

    /// Records that a step needs no repetition, whatever becomes of its key.
    pub(super) fn mark_done(&self, entry: &Entry) -> Result<()> {
        self.input.get_ref().write_all_at(&[DONE], entry.offset).context("update the plan")
    }

    fn record(&mut self) -> Result<(u8, Bytes)> {
        let mut head = [0; 5];
        self.input.read_exact(&mut head)?;
        let [state, length @ ..] = head;
        let length = u64::from(u32::from_be_bytes(length));
        let mut body = Vec::new();
        let read = self.input.by_ref().take(length).read_to_end(&mut body)?;
        ensure!(read as u64 == length && [PENDING, DONE, END].contains(&state), "it is damaged");
        self.offset += RECORD_HEAD_BYTES + length;
        Ok((state, body.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Release 0.5.0 wrote it for a deleted config map.
    #[test]
    fn plan_for_the_api_server_of_a_release_is_read() {
        let mut file = NamedTempFile::new().unwrap();
        file.write_all(include_bytes!("../../../../testdata/undo-plan-2")).unwrap();
        let mut plan = Plan::open(file.path()).unwrap();
        assert_eq!((plan.head.is_for_api_server, plan.head.revision, plan.steps), (true, 200, 1));
        let Entry { step, is_done, .. } = plan.next().unwrap();
        assert_eq!(step.key, "/registry/configmaps/shop/prices");
        assert!(!is_done && step.value.starts_with(b"k8s\0"));
    }

    /// Release 0.6.0 is the first to write the fields 10 to 12.
    #[test]
    fn flags_of_a_step_have_their_documented_bytes() {
        for (stored, step) in [
            (b"\x50\x01", Step { is_link_only: true, ..Step::default() }),
            (b"\x58\x01", Step { has_newer_claims: true, ..Step::default() }),
            (b"\x60\x01", Step { is_needed_by_owner: true, ..Step::default() }),
        ] {
            assert_eq!(Step::decode(stored.as_slice()).unwrap(), step);
        }
    }

    #[test]
    fn plan_fits_only_its_cluster_from_its_revision_on() {
        let head = Head { cluster_id: 7, revision: 9, ..Head::default() };
        assert!(head.fits(7, 9) && head.fits(7, 10) && !head.fits(7, 8) && !head.fits(6, 9));
    }

    #[test]
    fn step_is_reached_only_with_its_value_and_lease() {
        let put = Step { value: "v".into(), lease: 3, ..Step::default() };
        for (value, lease, reached) in [
            ("v", 3, [true; 2]),
            ("v", 0, [false, true]),
            ("v", 4, [false; 2]),
            ("w", 3, [false; 2]),
        ] {
            let now = KeyValue { value: value.into(), lease, ..KeyValue::default() };
            assert_eq!([false, true].map(|it| put.is_reached(Some(&now), it)), reached, "{now:?}");
        }
        let deletion = Step { is_deletion: true, ..Step::default() };
        assert!(deletion.is_reached(None, false) && !put.is_reached(None, false));
        assert!(!deletion.is_reached(Some(&KeyValue::default()), false));
    }

    #[test]
    fn done_step_is_offered_again_only_if_its_write_is_gone() {
        let again = |step: &Step| {
            [None, Some(3), Some(9), Some(10)].map(|revision| {
                let now = revision.map(|mod_revision| KeyValue { mod_revision, ..<_>::default() });
                step.again(now.as_ref(), 9).map(|it| it.mod_revision)
            })
        };
        let put = Step { mod_revision: 7, ..Step::default() };
        assert_eq!(again(&put), [Some(0), Some(3), Some(9), None]);
        assert_eq!(again(&Step { is_deletion: true, ..put.clone() })[..2], [None, Some(3)]);
        assert_eq!(again(&Step { lease: 1, ..put.clone() })[0], None);
        assert_eq!(again(&Step { lease: 1, is_lease_gone: true, ..put })[0], Some(0));
    }

    #[test]
    fn value_that_is_overwritten_counts_for_the_batch() {
        let now = KeyValue { value: vec![0; 100].into(), ..KeyValue::default() };
        let step = Step { key: "ab".into(), value: "v".into(), ..Step::default() };
        assert_eq!([step.batch_bytes(), step.over(Some(&now)).batch_bytes()], [7, 107]);
    }

    #[test]
    fn step_is_due_unless_done_or_left_out() {
        let due = |is_done, is_lease_gone| {
            let entry =
                Entry { step: Step { is_lease_gone, ..Step::default() }, is_done, offset: 0 };
            [false, true].map(|without_lease| entry.is_due(without_lease))
        };
        assert_eq!(
            [due(false, false), due(false, true), due(true, false)],
            [[true; 2], [false, true], [false; 2]]
        );
    }

    #[test]
    fn plan_stops_before_the_disks_reserve() {
        let home = tempfile::tempdir().unwrap();
        let mut writer = PlanWriter::create(home.path(), &Head::default()).unwrap();
        writer.reserve.bytes = u64::MAX;
        let refusal = writer.add(&Step { key: "a".into(), ..Step::default() }).unwrap_err();
        assert!(format!("{refusal:#}").contains("--scratch-dir"));
    }

    #[test]
    fn plan_keeps_its_marks_and_refuses_any_damage() {
        let home = tempfile::tempdir().unwrap();
        let head = Head {
            cluster_id: 7,
            revision: 9,
            endpoints: vec!["a:1".to_owned()],
            ..Head::default()
        };
        let steps = ["a", "b"].map(|key| Step { key: key.into(), lease: 3, ..Step::default() });
        let mut writer = PlanWriter::create(home.path(), &head).unwrap();
        for step in &steps {
            writer.add(step).unwrap();
        }
        let file = writer.finish().unwrap();
        let mut plan = Plan::open(file.path()).unwrap();
        let first = plan.next().unwrap();
        plan.mark_done(&first).unwrap();

        let mut plan = Plan::open(file.path()).unwrap();
        let read = [(); 2].map(|()| plan.next().unwrap());
        assert_eq!((plan.head, plan.steps), (head, 2));
        assert_eq!(read.each_ref().map(|it| it.is_done), [true, false]);
        assert_eq!(read.map(|it| it.step), steps);

        let whole = std::fs::read(file.path()).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &whole[..at]] {
                std::fs::write(file.path(), damaged).unwrap();
                assert!(Plan::open(file.path()).is_err(), "{at}");
            }
        }
    }
}
