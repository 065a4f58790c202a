//! The file `peers` in the data directory: the other members' peer URLs, one on each line.
//!
//! A member whose log or state is damaged can't read the member list, and its flags and `identity`
//! name only the members of its first start. This file supplies further addresses. It is only a
//! hint: a reply must carry the cluster's id, so a stale line is harmless. Each URL has a checksum
//! line, so that damage loses only that URL. Release 0.1.4 skips those lines, and writes none.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::dial_address;
use quorate_raft::NodeId;
use quorate_vfs::{Open, Vfs};

const FILE: &str = "peers";
/// The maximum bytes read from the file.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Keeps the file up to date.
#[derive(Debug)]
pub struct PeerHints {
    vfs: Arc<dyn Vfs>,
    data_dir: PathBuf,
    /// The URLs of the last write, even if it failed.
    urls: Vec<String>,
    /// The last write failed, and that was logged.
    has_failed: bool,
}

impl PeerHints {
    /// Reads the file in `data_dir`.
    pub fn open(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Self {
        let urls = read(&*vfs, data_dir);
        Self { vfs, data_dir: data_dir.to_owned(), urls, has_failed: false }
    }

    /// The URLs that were last known.
    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// Writes the file if the members other than `me` have changed.
    pub fn update(&mut self, me: NodeId, members: &[Member]) {
        let others = members.iter().filter(|member| member.id != me.0);
        let urls: Vec<_> = others.filter_map(|one| one.peer_ur_ls.first().cloned()).collect();
        // An initial member that replays its log lists only itself at first.
        if urls.is_empty() || (urls == self.urls && !self.has_failed) {
            return;
        }
        self.urls = urls;
        self.save();
    }

    /// Adds a peer that the member list lacks, by its URL or its `host:port`.
    pub fn add(&mut self, address: &str) {
        let scheme = if address.contains("://") { "" } else { "http://" };
        self.urls.push(format!("{scheme}{address}"));
        self.save();
    }

    fn save(&mut self) {
        let written = self.write();
        if let (Err(error), false) = (&written, self.has_failed) {
            let path = self.data_dir.join(FILE);
            tracing::warn!(%error, path = %path.display(), "can't save the members' addresses");
        }
        self.has_failed = written.is_err();
    }

    fn write(&self) -> io::Result<()> {
        let path = self.data_dir.join(FILE);
        let draft = path.with_extension("new");
        let file = self.vfs.open(&draft, Open::Create)?;
        file.set_len(0)?;
        let lines = self.urls.iter().flat_map(|url| [url.clone() + "\n", sum_line(url) + "\n"]);
        file.write_all_at(lines.collect::<String>().as_bytes(), 0)?;
        file.sync_data()?;
        self.vfs.rename(&draft, &path)?;
        self.vfs.sync_dir(&self.data_dir)
    }
}

/// The URLs in the file; none if it can't be read.
pub fn read(vfs: &dyn Vfs, data_dir: &Path) -> Vec<String> {
    let content = || {
        let file = vfs.open(&data_dir.join(FILE), Open::Read)?;
        let size_bytes = file.size_bytes()?.min(FILE_BYTES_MAX);
        let mut bytes = vec![0; usize::try_from(size_bytes).unwrap_or_default()];
        file.read_exact_at(&mut bytes, 0)?;
        io::Result::Ok(bytes)
    };
    let bytes = content().unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let (urls, sums): (Vec<_>, Vec<_>) = text.lines().partition(|line| line.contains("://"));
    let is_whole = |url: &&str| sums.is_empty() || sums.contains(&sum_line(url).as_str());
    urls.into_iter().filter(is_whole).map(str::to_owned).collect()
}

fn sum_line(url: &str) -> String {
    format!("sum {:08x}", crc32c::crc32c(url.as_bytes()))
}

/// The addresses to query: the file's URLs, `latest`, and the `older` ones. Once all peers use TLS,
/// older plaintext URLs are left out, since replies from them are not authenticated.
pub fn addresses<'a>(
    latest: &'a [String],
    older: impl Iterator<Item = &'a String>,
) -> BTreeSet<String> {
    let is_secure = |url: &String| url.starts_with("https://") || url.starts_with("unixs://");
    let needs_tls = !latest.is_empty() && latest.iter().all(is_secure);
    let urls = older.filter(|url| !needs_tls || is_secure(url)).chain(latest);
    urls.map(|url| dial_address(url).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_url_is_left_out() {
        let vfs = quorate_vfs::MemoryVfs::new();
        let dir = Path::new("data");
        vfs.create_dir_all(dir).unwrap();
        let members = [(1, "http://a:1"), (2, "http://b:1")].map(|(id, url)| Member {
            id,
            peer_ur_ls: vec![url.into()],
            ..Member::default()
        });
        PeerHints::open(Arc::new(vfs.clone()), dir).update(NodeId(3), &members);
        assert_eq!(read(&vfs, dir), ["http://a:1", "http://b:1"]);
        vfs.flip(&dir.join(FILE), 7, 2);
        assert_eq!(read(&vfs, dir), ["http://b:1"]);
        vfs.open(&dir.join("peers.old"), Open::Create)
            .unwrap()
            .write_all_at(b"http://c:1\n", 0)
            .unwrap();
        vfs.rename(&dir.join("peers.old"), &dir.join(FILE)).unwrap();
        assert_eq!(read(&vfs, dir), ["http://c:1"], "as release 0.1.4 wrote it");
    }

    #[test]
    fn plain_urls_are_not_asked_once_all_peers_use_tls() {
        let older = ["http://a:1", "https://b:1"].map(str::to_owned);
        for (latest, asked) in [
            ("", "a:1 https://b:1"),
            ("http://c:1 https://d:1", "a:1 c:1 https://b:1 https://d:1"),
            ("https://a:1", "https://a:1 https://b:1"),
        ] {
            let latest: Vec<_> = latest.split_whitespace().map(str::to_owned).collect();
            assert_eq!(Vec::from_iter(addresses(&latest, older.iter())).join(" "), asked);
        }
    }
}
