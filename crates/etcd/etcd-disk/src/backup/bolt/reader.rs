//! Reads an untrusted bbolt file.
//!
//! A walk visits each page once, and each byte of a leaf once, so its time is proportional to the
//! file whatever the pages point at. It holds a leaf of the buckets, a leaf of pairs, the children
//! of the branches above them, and a bit for each page.

use anyhow::{Context, Result, ensure};
use bytes::Buf;
use quorate_vfs::VfsFile;

use super::{
    BRANCH, ELEMENT_BYTES, HEADER_BYTES, IS_BUCKET, LEAF, MAGIC, META_BYTES, VERSION, checksum,
};

/// The maximum size of a node. bbolt leaves up to four pairs in one, however large they are.
const NODE_BYTES_MAX: u64 = 512 << 20;
/// The maximum depth of a tree.
const TREE_DEPTH_MAX: usize = 32;
/// The maximum number of pages in a file: 1 TiB at the usual page size.
const FILE_PAGES_MAX: u64 = 1 << 28;
/// The page sizes of the machines that etcd runs on.
const PAGE_SIZES: [u64; 5] = [4096, 8192, 16_384, 32_768, 65_536];

/// An item that a walk visits, in the order of names and keys.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Item<'a> {
    Bucket(&'a [u8]),
    Pair { bucket: &'a [u8], key: &'a [u8], value: &'a [u8] },
}

#[derive(Debug)]
pub(crate) struct BoltFile {
    file: Box<dyn VfsFile>,
    meta: Meta,
}

#[derive(Clone, Copy, Debug)]
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl BoltFile {
    /// Opens the file at the newer of its intact meta pages.
    pub(crate) fn open(file: Box<dyn VfsFile>) -> Result<Self> {
        let size_bytes = file.size_bytes()?;
        let mut metas = Vec::new();
        for offset in [0].into_iter().chain(PAGE_SIZES) {
            let mut page = [0; HEADER_BYTES + META_BYTES + 8];
            // After the second meta page, a value may look like one.
            let is_due = metas.iter().all(|meta: &Meta| meta.page_bytes == offset);
            if is_due && offset + page.len() as u64 <= size_bytes {
                file.read_exact_at(&mut page, offset)?;
                metas.extend(
                    Meta::parse(&page).filter(|meta| [0, meta.page_bytes].contains(&offset)),
                );
            }
        }
        let newest = metas.into_iter().max_by_key(|meta| meta.transaction);
        if newest.is_none() {
            Self::check_version(&*file)?;
        }
        let meta = newest.context("invalid database: it has no meta page of bbolt")?;
        let Meta { pages, page_bytes, .. } = meta;
        ensure!(pages <= FILE_PAGES_MAX, "it has {pages} pages, more than {FILE_PAGES_MAX}");
        ensure!(
            pages * page_bytes <= size_bytes,
            "it is cut short: {size_bytes} bytes do not make {pages} pages of {page_bytes}"
        );
        Ok(Self { file, meta })
    }

    /// Refuses a file whose first meta page names a later version of bbolt's format, whatever its
    /// checksums say.
    pub(crate) fn check_version(file: &dyn VfsFile) -> Result<()> {
        let mut fields = [0; 8];
        if file.size_bytes()? >= (HEADER_BYTES + fields.len()) as u64 {
            file.read_exact_at(&mut fields, HEADER_BYTES as u64)?;
        }
        let mut fields = &fields[..];
        let magic = fields.get_u32_le();
        let found = fields.get_u32_le();
        ensure!(
            magic != MAGIC || found <= VERSION,
            "unknown version of bbolt's format: it says {found} at offset {}, and this program reads {VERSION}",
            HEADER_BYTES + 4
        );
        Ok(())
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.meta.pages * self.meta.page_bytes
    }

    /// Visits the buckets that are wanted, and their pairs.
    pub(crate) fn walk(
        &self,
        is_wanted: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(Item<'_>) -> Result<()>,
    ) -> Result<()> {
        let seen = vec![0; usize::try_from(self.meta.pages.div_ceil(8))?];
        let mut walk = Walk { of: self, seen };
        walk.tree(self.meta.root, 0, &mut Order::new(IS_BUCKET), &mut |walk, bucket, value| {
            if !is_wanted(bucket) {
                return Ok(());
            }
            visit(Item::Bucket(bucket))?;
            walk.bucket(value, &mut |_, key, value| visit(Item::Pair { bucket, key, value }))
                .with_context(|| format!("bucket {:.64}", bucket.escape_ascii().to_string()))
        })
    }
}

impl Meta {
    fn parse(page: &[u8]) -> Option<Self> {
        let (mut fields, sum) = page.get(HEADER_BYTES..)?.split_at_checked(META_BYTES)?;
        let is_whole = sum == checksum(fields).to_le_bytes();
        let [magic, version, page_bytes, _flags] = [(); 4].map(|()| fields.get_u32_le());
        let [root, _sequence, _freelist, pages, transaction] =
            [(); 5].map(|()| fields.get_u64_le());
        let page_bytes = page_bytes.into();
        (is_whole && (magic, version) == (MAGIC, VERSION) && PAGE_SIZES.contains(&page_bytes))
            .then_some(Self { page_bytes, root, pages, transaction })
    }
}

/// The flags and key order that the next element of a tree must satisfy.
struct Order {
    flags: u32,
    last: Vec<u8>,
}

impl Order {
    fn new(flags: u32) -> Self {
        Self { flags, last: Vec::new() }
    }
}

struct Header {
    page: u64,
    kind: u16,
    elements: usize,
    further_pages: u64,
}

impl Header {
    fn parse(node: &[u8]) -> Result<Self> {
        let mut header = node.get(..HEADER_BYTES).context("a node has no header")?;
        Ok(Self {
            page: header.get_u64_le(),
            kind: header.get_u16_le(),
            elements: header.get_u16_le().into(),
            further_pages: header.get_u32_le().into(),
        })
    }

    fn table<'n>(&self, node: &'n [u8]) -> Result<&'n [u8]> {
        node.get(HEADER_BYTES..HEADER_BYTES + self.elements * ELEMENT_BYTES).with_context(|| {
            format!("page {} has no room for {} elements", self.page, self.elements)
        })
    }
}

struct Walk<'f> {
    of: &'f BoltFile,
    seen: Vec<u8>,
}

type VisitPair<'a> = dyn FnMut(&mut Walk<'_>, &[u8], &[u8]) -> Result<()> + 'a;

impl Walk<'_> {
    fn bucket(&mut self, value: &[u8], visit: &mut VisitPair<'_>) -> Result<()> {
        let (mut head, inline) = value.split_at_checked(16).context("it has no root")?;
        match head.get_u64_le() {
            0 => self.leaf(inline, &mut Order::new(0), visit),
            root => self.tree(root, 0, &mut Order::new(0), visit),
        }
    }

    fn tree(
        &mut self,
        page: u64,
        depth: usize,
        order: &mut Order,
        visit: &mut VisitPair<'_>,
    ) -> Result<()> {
        ensure!(depth < TREE_DEPTH_MAX, "page {page} lies deeper than {TREE_DEPTH_MAX} levels");
        let node = self.node(page)?;
        let header = Header::parse(&node)?;
        if header.kind != BRANCH {
            return self.leaf(&node, order, visit);
        }
        let words = header.table(&node)?.as_chunks().0.iter();
        let children: Vec<_> = words.skip(1).step_by(2).copied().map(u64::from_le_bytes).collect();
        drop(node);
        ensure!(!children.is_empty(), "page {page} is a branch without children");
        children.into_iter().try_for_each(|child| self.tree(child, depth + 1, order, visit))
    }

    fn leaf(&mut self, node: &[u8], order: &mut Order, visit: &mut VisitPair<'_>) -> Result<()> {
        let header @ Header { page, kind, .. } = Header::parse(node)?;
        ensure!(kind == LEAF, "page {page} is of kind {kind:#x}, not a leaf");
        let mut table = header.table(node)?;
        let mut end = HEADER_BYTES + table.len();
        for number in 0..header.elements {
            let wrong = |what| format!("element {number} of page {page} {what}");
            ensure!(table.get_u32_le() == order.flags, wrong("has the wrong flags"));
            let [distance, key_bytes, value_bytes] = [(); 3].map(|()| table.get_u32_le() as usize);
            let start = distance.saturating_add(HEADER_BYTES + number * ELEMENT_BYTES);
            ensure!(start == end, wrong("does not follow the one before it"));
            end = start.saturating_add(key_bytes).saturating_add(value_bytes);
            let pair =
                node.get(start..end).with_context(|| wrong("extends past the end of its node"))?;
            let (key, value) = pair.split_at(key_bytes);
            ensure!(key > order.last.as_slice(), wrong("is out of order"));
            key.clone_into(&mut order.last);
            visit(self, key, value)?;
        }
        Ok(())
    }

    fn node(&mut self, page: u64) -> Result<Vec<u8>> {
        let BoltFile { file, meta } = self.of;
        self.claim(page)?;
        let mut head = [0; HEADER_BYTES];
        file.read_exact_at(&mut head, page * meta.page_bytes)?;
        let header = Header::parse(&head)?;
        ensure!(header.page == page, "page {page} has the header of page {}", header.page);
        let bytes = (header.further_pages + 1) * meta.page_bytes;
        ensure!(
            bytes <= NODE_BYTES_MAX,
            "page {page} begins a node of {bytes} bytes, more than {NODE_BYTES_MAX}"
        );
        (1..=header.further_pages).try_for_each(|further| self.claim(page + further))?;
        let mut node = vec![0; usize::try_from(bytes)?];
        file.read_exact_at(&mut node, page * meta.page_bytes)?;
        Ok(node)
    }

    fn claim(&mut self, page: u64) -> Result<()> {
        let pages = self.of.meta.pages;
        let seen = self.seen.get_mut(usize::try_from(page / 8)?).filter(|_| page < pages);
        let seen =
            seen.with_context(|| format!("page {page} is beyond the file's {pages} pages"))?;
        let bit = 1 << (page % 8);
        ensure!(*seen & bit == 0, "page {page} is reached twice");
        *seen |= bit;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::BufMut;
    use quorate_vfs::{MemoryVfs, Open, Vfs};

    use super::*;
    use crate::backup::tests::assert_refused;

    /// Walks a file that claims to have `pages`, and has a leaf of `further_pages` more at the end
    /// of a chain of branches.
    fn walk(pages: u64, levels: u64, further_pages: u32) -> Result<()> {
        let mut content = vec![0; HEADER_BYTES];
        content.extend([MAGIC, VERSION, 4096, 0].map(u32::to_le_bytes).concat());
        content.extend([2, 0, 0, pages, 1].map(u64::to_le_bytes).concat());
        content.put_u64_le(checksum(&content[HEADER_BYTES..]));
        for page in 2..2 + levels {
            let is_branch = page <= levels;
            content.resize(usize::try_from(page)? * 4096, 0);
            content.put_u64_le(page);
            content.put_u16_le(if is_branch { BRANCH } else { LEAF });
            content.put_u16_le(is_branch.into());
            content.put_u32_le(if is_branch { 0 } else { further_pages });
            content.extend([0, page + 1].map(u64::to_le_bytes).concat());
        }
        content.resize(40 * 4096, 0);
        let vfs = MemoryVfs::new();
        let path = Path::new("db");
        vfs.put(path, &content);
        BoltFile::open(vfs.open(path, Open::Read)?)?.walk(|_| true, |_| Ok(()))
    }

    #[test]
    fn a_database_that_is_too_deep_or_too_large_is_refused() {
        walk(40, 32, 1).unwrap();
        assert_refused(walk(40, 33, 0), "deeper than 32 levels");
        assert_refused(walk(40, 1, 1 << 17), "bytes, more than 536870912");
        assert_refused(walk(FILE_PAGES_MAX + 1, 1, 0), "pages, more than 268435456");
    }
}
