//! A device against the real key space.

use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_kv::{Command, Committed, Reply, Store};
use quorate_etcd_proto::etcdserverpb as pb;

use super::*;

struct Server(Store);

impl Server {
    fn new() -> Self {
        Self(Store::open(Box::new(MemoryEngine::new())).unwrap())
    }

    fn run(&mut self, command: &Command) -> Reply {
        let index = self.0.applied().index + 1;
        let command = command.encode();
        let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 1 << 20 };
        self.0.apply(&[entry], Durability::Relaxed).unwrap().replies.remove(0).unwrap()
    }

    fn send(&mut self, delivery: &Delivery) -> pb::TxnResponse {
        let Reply::Txn(response) = self.run(&Command::Txn(delivery.request.clone())) else {
            panic!()
        };
        response
    }

    fn drain(&mut self, device: &Device) -> Result<(), Error> {
        while let Some(delivery) = device.next_delivery()? {
            device.confirm(&delivery, &self.send(&delivery))?;
        }
        Ok(())
    }

    fn read(&self, request: &pb::RangeRequest) -> pb::RangeResponse {
        self.0.reader().range(request).unwrap()
    }

    fn refresh(&self, device: &Device) {
        let mut page = Some(device.begin_refresh().unwrap());
        while let Some(asked) = page {
            page = device.refresh(asked.clone(), &self.read(&asked.request)).unwrap();
        }
    }

    fn put(&mut self, key: &str, value: &'static str) {
        let key = key.to_owned().into();
        let value = value.into();
        self.run(&Command::Put(pb::PutRequest { key, value, ..Default::default() }));
    }

    /// Every value that the key has had.
    fn history(&self, key: &str) -> Vec<Bytes> {
        let revisions = self.0.reader().events(1, usize::MAX, usize::MAX).unwrap();
        let pairs = revisions.iter().flat_map(|it| &it.events).filter_map(|it| it.kv.clone());
        pairs.filter(|pair| pair.key == key).map(|pair| pair.value).collect()
    }
}

fn open(dir: &tempfile::TempDir, name: &str) -> Device {
    Device::open(&dir.path().join(name), Some(b"d/")).unwrap()
}

#[test]
fn lost_answers_and_restarts_repeat_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::new();
    for value in ["1", "2", "3"] {
        open(&dir, "a").put(b"d/k", value.as_bytes()).unwrap();
        let unanswered = open(&dir, "a").next_delivery().unwrap().unwrap();
        server.send(&unanswered);
        let device = open(&dir, "a");
        device.put(b"d/other", value.as_bytes()).unwrap();
        server.drain(&device).unwrap();
        server.send(&unanswered);
    }
    assert_eq!(server.history("d/k"), ["1", "2", "3"]);
    assert_eq!(server.history("d/other"), ["1", "2", "3"]);
    let status = open(&dir, "a").status().unwrap();
    assert_eq!((status.delivered, status.waiting, status.waiting_bytes), (6, 0, 0));
}

#[test]
fn refresh_never_hides_own_writes() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::new();
    let device = open(&dir, "a");
    (0..300).for_each(|n| server.put(&format!("d/{n:03}"), "theirs"));
    device.put(b"d/000", b"mine").unwrap();
    device.delete(b"d/001").unwrap();
    server.refresh(&device);
    let seen = || [b"d/000", b"d/001", b"d/299"].map(|key| device.get(key).unwrap());
    let expected = [Some(b"mine".to_vec()), None, Some(b"theirs".to_vec())];
    assert_eq!(seen(), expected);

    let page = device.begin_refresh().unwrap();
    let overtaken = server.read(&page.request);
    server.drain(&device).unwrap();
    device.refresh(page, &overtaken).unwrap();
    assert_eq!(seen(), expected);

    server.put("d/000", "later");
    server.run(&Command::DeleteRange(pb::DeleteRangeRequest {
        key: "d/299".into(),
        ..Default::default()
    }));
    server.refresh(&device);
    assert_eq!(seen(), [Some(b"later".to_vec()), None, None]);
}

#[test]
fn copy_of_a_device_keeps_its_outbox() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::new();
    drop(open(&dir, "a"));
    std::fs::copy(dir.path().join("a"), dir.path().join("b")).unwrap();
    let original = open(&dir, "a");
    let copy = open(&dir, "b");
    original.put(b"d/k", b"a").unwrap();
    copy.put(b"d/k", b"b").unwrap();
    server.drain(&original).unwrap();
    assert!(matches!(server.drain(&copy), Err(Error::Diverged(_))));
    copy.start_over().unwrap();
    server.drain(&copy).unwrap();
    assert_eq!(server.history("d/k"), ["a", "b"]);
}

#[test]
fn device_refuses_writes_beyond_its_limits() {
    let dir = tempfile::tempdir().unwrap();
    let device = open(&dir, "a");
    let value = vec![0; DEVICE_WRITE_BYTES_MAX - 3];
    assert!(matches!(device.put(b"e/k", b""), Err(Error::ForeignKey)));
    assert!(matches!(device.put(b"d/.devices/1", b""), Err(Error::ForeignKey)));
    assert!(matches!(device.put(b"d/kk", &value), Err(Error::TooLarge)));
    for _ in 0..OUTBOX_BYTES_MAX / DEVICE_WRITE_BYTES_MAX as u64 {
        device.put(b"d/k", &value).unwrap();
    }
    assert!(matches!(device.put(b"d/k", b""), Err(Error::OutboxFull)));
    drop(device);
    assert!(matches!(Device::open(&dir.path().join("a"), Some(b"e/")), Err(Error::Prefix(_))));
}

fn replace_bytes(path: &Path, old: &[u8], new: &[u8]) {
    let mut image = std::fs::read(path).unwrap();
    let places: Vec<_> = (0..image.len()).filter(|at| image[*at..].starts_with(old)).collect();
    assert!(!places.is_empty());
    for at in places {
        image[at..at + new.len()].copy_from_slice(new);
    }
    std::fs::write(path, image).unwrap();
}

/// The file that release 0.1.4 made by `init d/` and a `put` of `AMOUNT=N` to `d/N`, for N from
/// 1 to 3. It is stored as its length and its sectors that are not zero, each behind its offset.
fn released_file(path: &Path) {
    let (length, sectors) = include_bytes!("../testdata/8b1d4e8c.sparse").split_at(4);
    let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap()) as usize;
    let mut image = vec![0; number(length)];
    for sector in sectors.chunks(4 + 512) {
        image[number(&sector[..4])..][..512].copy_from_slice(&sector[4..]);
    }
    std::fs::write(path, image).unwrap();
}

fn present_file(path: &Path) {
    let device = Device::open(path, Some(b"d/")).unwrap();
    for n in 1..=3 {
        device.put(format!("d/{n}").as_bytes(), format!("AMOUNT={n}").as_bytes()).unwrap();
    }
}

#[test]
fn file_of_the_last_release_opens_whole() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::new();
    released_file(&dir.path().join("a"));
    assert_eq!(open(&dir, "a").get(b"d/2").unwrap().unwrap(), b"AMOUNT=2");
    open(&dir, "a").put(b"d/2", b"later").unwrap();
    server.drain(&open(&dir, "a")).unwrap();
    assert_eq!(server.history("d/2"), ["AMOUNT=2", "later"]);
    assert_eq!(open(&dir, "a").status().unwrap().waiting_bytes, 0);
    assert_eq!(Device::repair(&dir.path().join("a")).unwrap(), None);
}

#[test]
fn changed_write_is_not_delivered_and_repair_saves_the_others() {
    for make in [present_file, released_file] {
        let dir = tempfile::tempdir().unwrap();
        let mut server = Server::new();
        let path = dir.path().join("a");
        make(&path);
        replace_bytes(&path, b"AMOUNT=2", b"AMOUNT=9");
        assert!(matches!(Device::open(&path, None), Err(Error::Damaged(_))));
        let repair = Device::repair(&path).unwrap().unwrap();
        assert_eq!((repair.saved, repair.lost, repair.damaged_file.exists()), (2, 1, true));
        let device = open(&dir, "a");
        assert_eq!(device.get(b"d/2").unwrap(), None);
        device.put(b"d/1", b"later").unwrap();
        server.drain(&device).unwrap();
        let histories = ["d/1", "d/2", "d/3"].map(|key| server.history(key));
        assert_eq!(histories, [vec!["AMOUNT=1", "later"], vec![], vec!["AMOUNT=3"]]);
    }
}

#[test]
fn records_that_change_in_an_open_file_fail_their_checksums() {
    let dir = tempfile::tempdir().unwrap();
    present_file(&dir.path().join("a"));
    let device = open(&dir, "a");
    let change = device.begin_write().unwrap();
    change.open_table(CACHE).unwrap().insert(&b"d/1"[..], &b"AMOUNT=9"[..]).unwrap();
    change.open_table(WAITING).unwrap().remove(&b"d/2"[..]).unwrap();
    let mut outbox = change.open_table(OUTBOX).unwrap();
    let third = outbox.get(3).unwrap().unwrap().value().to_vec();
    outbox.insert(1, &third[..]).unwrap();
    drop(outbox);
    change.commit().unwrap();
    assert!(matches!(device.get(b"d/1"), Err(Error::Damaged(_))));
    assert!(matches!(device.get(b"d/2"), Err(Error::Damaged(_))));
    assert!(matches!(device.next_delivery(), Err(Error::Damaged(_))));
}

#[test]
fn late_answer_to_a_confirmed_delivery_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::new();
    let device = open(&dir, "a");
    device.put(b"d/k", b"1").unwrap();
    let first = device.next_delivery().unwrap().unwrap();
    let late = server.send(&first);
    device.put(b"d/k", b"2").unwrap();
    server.drain(&device).unwrap();
    device.confirm(&first, &late).unwrap();
    assert_eq!(device.status().unwrap().delivered, 2);
}

/// Changes the row of the state within intact pages.
fn change_state(path: &Path, change_row: impl FnOnce(&mut Vec<u8>)) {
    let device = Device::open(path, None).unwrap();
    let change = device.begin_write().unwrap();
    let mut table = change.open_table(STATE).unwrap();
    let mut row = table.get(()).unwrap().unwrap().value().to_vec();
    change_row(&mut row);
    table.insert((), &row[..]).unwrap();
    drop(table);
    change.commit().unwrap();
}

#[test]
fn later_version_is_not_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a");
    present_file(&path);
    let later = State { version: FORMAT_VERSION + 1, ..State::default() };
    change_state(&path, |row| *row = later.encode_to_vec());
    let error = Device::repair(&path).unwrap_err();
    assert!(matches!(&error, Error::Storage(why) if why.contains("not supported")), "{error}");
}

#[test]
fn damaged_state_is_repaired_and_no_earlier_damaged_file_is_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a");
    present_file(&path);
    std::fs::write(dir.path().join("a.damaged"), "earlier").unwrap();
    change_state(&path, |row| *row.last_mut().unwrap() ^= 1);
    let error = Device::open(&path, None).unwrap_err();
    assert!(matches!(&error, Error::Damaged(why) if why.contains("its state")), "{error}");
    let repair = Device::repair(&path).unwrap().unwrap();
    assert_eq!((repair.saved, repair.lost), (3, 0));
    assert_eq!(repair.damaged_file, dir.path().join("a.damaged2"));
    assert_eq!(std::fs::read(dir.path().join("a.damaged")).unwrap(), b"earlier");
}

#[test]
fn released_write_that_changed_in_an_intact_page_is_not_sealed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a");
    released_file(&path);
    let database = Database::create(&path).unwrap();
    let change = database.begin_write().unwrap();
    let mut outbox = change.open_table(OUTBOX).unwrap();
    let third = outbox.get(3).unwrap().unwrap().value().to_vec();
    outbox.insert(2, &third[..]).unwrap();
    drop(outbox);
    change.commit().unwrap();
    drop(database);
    let error = Device::open(&path, None).unwrap_err();
    assert!(matches!(&error, Error::Damaged(why) if why.contains("write 2")), "{error}");
}

#[test]
fn loss_of_any_sector_loses_only_the_writes_that_repair_reports() {
    let dir = tempfile::tempdir().unwrap();
    present_file(&dir.path().join("whole"));
    let whole = std::fs::read(dir.path().join("whole")).unwrap();
    let used = whole.chunks(4096).enumerate().filter(|(_, it)| it.iter().any(|byte| *byte != 0));
    let mut repairs = 0;
    for (sector, _) in used {
        let name = sector.to_string();
        let mut image = whole.clone();
        let mut server = Server::new();
        image[sector * 4096..][..4096].fill(0);
        std::fs::write(dir.path().join(&name), image).unwrap();
        let repair = Device::repair(&dir.path().join(&name)).unwrap();
        repairs += usize::from(repair.is_some());
        server.drain(&open(&dir, &name)).unwrap();
        let has_arrived = |n: &u64| server.history(&format!("d/{n}")) == [format!("AMOUNT={n}")];
        let lost = repair.map_or(0, |repair| repair.lost);
        assert_eq!((1..=3).filter(has_arrived).count() as u64, 3 - lost, "sector {sector}");
    }
    assert!(repairs > 3, "{repairs}");
}

#[test]
fn unreadable_sector_is_damage_and_the_rest_is_read() {
    struct BadDisk(io::Cursor<Vec<u8>>);
    impl io::Read for BadDisk {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            if self.0.position() == 4096 {
                Err(io::Error::from_raw_os_error(5))
            } else {
                self.0.read(into)
            }
        }
    }
    impl io::Seek for BadDisk {
        fn seek(&mut self, to: io::SeekFrom) -> io::Result<u64> {
            self.0.seek(to)
        }
    }
    let image = repair::read_sectors(&mut BadDisk(io::Cursor::new(vec![1; 9000]))).unwrap();
    assert_eq!(image, [vec![1; 4096], vec![0; 4096], vec![1; 808]].concat());
    let unreadable = redb::StorageError::Io(io::Error::from_raw_os_error(5));
    assert!(matches!(Error::from(unreadable), Error::Damaged(_)));
    assert!(matches!(Error::from(io::Error::from_raw_os_error(28)), Error::Storage(_)));
}

#[test]
fn foreign_file_is_not_called_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a");
    std::fs::write(&path, "some text").unwrap();
    assert!(
        matches!(Device::open(&path, None), Err(Error::Storage(why)) if why.contains("another kind"))
    );
    released_file(&path);
    replace_bytes(&path, b"redb", b"\0edb");
    assert!(matches!(Device::open(&path, None), Err(Error::Damaged(_))));
}
