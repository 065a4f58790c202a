//! Writes a file from front to back, children before their parents. It holds one open node for each
//! level of each tree.
//!
//! The meta pages come first and record where the file ends. So the same pairs are written twice:
//! to a writer that only measures, and to one that begins with its [`Layout`].

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};

use super::{
    BRANCH, ELEMENT_BYTES, FREELIST, HEADER_BYTES, IS_BUCKET, LEAF, MAGIC, META, VERSION, checksum,
};

const PAGE_BYTES: usize = 4096;
/// The page after the meta pages; the freelist is empty.
const FREELIST_PAGE: u64 = 2;
/// A leaf grows by overflow pages until it holds this many times what it leaves unused.
const USED_PER_UNUSED: usize = 8;

/// The contents of the meta pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    pub(crate) fn size_bytes(self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

#[derive(Debug)]
pub(crate) struct BoltWriter {
    pages: Pages,
    /// The last one had the last pair.
    buckets: Vec<(&'static str, Tree)>,
}

impl BoltWriter {
    /// A file with these buckets. Without a layout it only measures.
    pub(crate) fn new(buckets: impl Iterator<Item = &'static str>, layout: Option<Layout>) -> Self {
        let mut pages = Pages { next: 0, out: layout.map(|_| Vec::new()), chunk_bytes: 0 };
        for transaction in 0..FREELIST_PAGE {
            let meta = layout.map_or_default(|layout| meta(layout, transaction));
            pages.push(META, 0, [&meta, &[]]);
        }
        pages.push(FREELIST, 0, [&[], &[]]);
        let mut writer = Self { pages, buckets: Vec::new() };
        buckets.for_each(|name| writer.enter(name));
        writer
    }

    /// Adds a pair, whose key is greater than all before it in its bucket.
    pub(crate) fn put(&mut self, bucket: &'static str, key: &[u8], value: &[u8]) {
        if self.buckets.last().is_none_or(|(name, _)| *name != bucket) {
            self.enter(bucket);
        }
        let (_, tree) = self.buckets.last_mut().expect("a bucket was entered");
        tree.put(&mut self.pages, key, value);
    }

    /// Makes `bucket` the last one, and creates it if it is new.
    fn enter(&mut self, bucket: &'static str) {
        let known = self.buckets.iter().position(|(name, _)| *name == bucket);
        let tree = known.map(|nth| self.buckets.remove(nth).1);
        self.buckets.push((bucket, tree.unwrap_or_default()));
    }

    /// Closes all nodes.
    pub(crate) fn finish(&mut self) -> Layout {
        let mut top = Tree { flags: IS_BUCKET, ..Tree::default() };
        for (name, tree) in self.buckets.drain(..).collect::<BTreeMap<_, _>>() {
            let bucket = [tree.finish(&mut self.pages).to_le_bytes(), [0; 8]];
            top.put(&mut self.pages, name.as_bytes(), bucket.as_flattened());
        }
        Layout { root: top.finish(&mut self.pages), pages: self.pages.next }
    }

    /// The pages that were closed since the last call.
    pub(crate) fn take(&mut self) -> Bytes {
        let chunk = self.pages.out.as_mut().map_or_default(std::mem::take);
        self.pages.chunk_bytes = chunk.len();
        chunk.into()
    }
}

fn meta(layout: Layout, transaction: u64) -> Vec<u8> {
    let mut meta = Vec::new();
    for field in [MAGIC, VERSION, narrow(PAGE_BYTES), 0] {
        meta.put_u32_le(field);
    }
    for field in [layout.root, 0, FREELIST_PAGE, layout.pages, transaction] {
        meta.put_u64_le(field);
    }
    meta.put_u64_le(checksum(&meta));
    meta
}

#[derive(Debug)]
struct Pages {
    next: u64,
    /// `None` while the file is only measured.
    out: Option<Vec<u8>>,
    /// The size of the last chunk, which the next one is likely to have.
    chunk_bytes: usize,
}

impl Pages {
    /// Adds a node, and returns its first page.
    fn push(&mut self, kind: u16, elements: usize, [table, data]: [&[u8]; 2]) -> u64 {
        self.push_with(kind, elements, table.len() + data.len(), |out| {
            out.extend_from_slice(table);
            out.extend_from_slice(data);
        })
    }

    /// The same for a node whose `content_bytes` are appended by `write`, unless it only measures.
    fn push_with(
        &mut self,
        kind: u16,
        elements: usize,
        content_bytes: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> u64 {
        let page = self.next;
        let bytes = HEADER_BYTES + content_bytes;
        let pages = bytes.div_ceil(PAGE_BYTES);
        self.next += pages as u64;
        if let Some(out) = &mut self.out {
            if out.is_empty() {
                out.reserve(self.chunk_bytes + self.chunk_bytes / 8);
            }
            out.put_u64_le(page);
            out.put_u16_le(kind);
            out.put_u16_le(narrow(elements));
            out.put_u32_le(narrow(pages - 1));
            write(out);
            out.put_bytes(0, pages * PAGE_BYTES - bytes);
        }
        page
    }

    fn push_branch(&mut self, children: Vec<Child>) -> Child {
        let mut table = Vec::new();
        let mut keys = Vec::new();
        for child in &children {
            table.put_u32_le(narrow(children.len() * ELEMENT_BYTES - table.len() + keys.len()));
            table.put_u32_le(narrow(child.first.len()));
            table.put_u64_le(child.page);
            keys.put_slice(&child.first);
        }
        let page = self.push(BRANCH, children.len(), [&table, &keys]);
        Child { first: children.into_iter().next().unwrap_or_default().first, page }
    }
}

/// A node that is written, and its least key.
#[derive(Debug, Default)]
struct Child {
    first: Vec<u8>,
    page: u64,
}

impl Child {
    /// Its size in a branch.
    fn bytes(&self) -> usize {
        ELEMENT_BYTES + self.first.len()
    }
}

/// The right edge of a tree.
#[derive(Debug, Default)]
struct Tree {
    flags: u32,
    /// The sizes of key and value of each pair in the open leaf.
    sizes: Vec<(usize, usize)>,
    /// Their keys and values; only the first key while the file is measured.
    data: Vec<u8>,
    data_bytes: usize,
    /// The open branches, from the bottom.
    levels: Vec<Branch>,
}

#[derive(Debug)]
struct Branch {
    children: Vec<Child>,
    /// The size of their elements and keys.
    bytes: usize,
}

impl Branch {
    fn of(child: Child) -> Self {
        Self { bytes: child.bytes(), children: vec![child] }
    }
}

impl Tree {
    fn put(&mut self, pages: &mut Pages, key: &[u8], value: &[u8]) {
        let used = HEADER_BYTES + self.sizes.len() * ELEMENT_BYTES + self.data_bytes;
        let unused = used.next_multiple_of(PAGE_BYTES) - used;
        if ELEMENT_BYTES + key.len() + value.len() > unused && used >= unused * USED_PER_UNUSED {
            let leaf = self.close_leaf(pages);
            self.adopt(pages, leaf);
        }
        if pages.out.is_some() {
            self.data.extend_from_slice(key);
            self.data.extend_from_slice(value);
        } else if self.sizes.is_empty() {
            self.data.extend_from_slice(key);
        }
        self.sizes.push((key.len(), value.len()));
        self.data_bytes += key.len() + value.len();
    }

    fn close_leaf(&mut self, pages: &mut Pages) -> Child {
        let table_bytes = self.sizes.len() * ELEMENT_BYTES;
        let page = pages.push_with(LEAF, self.sizes.len(), table_bytes + self.data_bytes, |out| {
            // From an element to its key.
            let mut distance = table_bytes;
            for &(key, value) in &self.sizes {
                let element = [self.flags, narrow(distance), narrow(key), narrow(value)];
                out.extend_from_slice(element.map(u32::to_le_bytes).as_flattened());
                distance = distance + key + value - ELEMENT_BYTES;
            }
            out.extend_from_slice(&self.data);
        });
        let first = self.sizes.first().and_then(|(key, _)| self.data.get(..*key));
        let child = Child { first: first.unwrap_or_default().to_vec(), page };
        self.sizes.clear();
        self.data.clear();
        self.data_bytes = 0;
        child
    }

    /// No branch has a single child: bbolt panics when it deletes below one. Those that stay open
    /// get one more at the end.
    fn adopt(&mut self, pages: &mut Pages, mut child: Child) {
        for level in &mut self.levels {
            let bytes = level.bytes + child.bytes();
            if level.children.len() < 2 || HEADER_BYTES + bytes <= PAGE_BYTES {
                level.children.push(child);
                level.bytes = bytes;
                return;
            }
            child = pages.push_branch(std::mem::replace(level, Branch::of(child)).children);
        }
        self.levels.push(Branch::of(child));
    }

    /// Closes all nodes, and returns the root's page.
    fn finish(mut self, pages: &mut Pages) -> u64 {
        let mut child = self.close_leaf(pages);
        for mut level in self.levels {
            level.children.push(child);
            child = pages.push_branch(level.children);
        }
        child.page
    }
}

fn narrow<T: TryFrom<usize, Error: std::fmt::Debug>>(size: usize) -> T {
    T::try_from(size).expect("a node holds a few pages and one request")
}
