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
    buckets: BTreeMap<&'static str, Tree>,
}

impl BoltWriter {
    /// A file with these buckets. Without a layout it only measures.
    pub(crate) fn new(buckets: impl Iterator<Item = &'static str>, layout: Option<Layout>) -> Self {
        let mut pages = Pages { next: 0, out: layout.map(|_| Vec::new()) };
        for transaction in 0..FREELIST_PAGE {
            let meta = layout.map(|layout| meta(layout, transaction)).unwrap_or_default();
            pages.push(META, 0, [&meta, &[]]);
        }
        pages.push(FREELIST, 0, [&[], &[]]);
        Self { pages, buckets: buckets.map(|name| (name, Tree::default())).collect() }
    }

    /// Adds a pair, whose key is greater than all before it in its bucket.
    pub(crate) fn put(&mut self, bucket: &'static str, key: &[u8], value: &[u8]) {
        self.buckets.entry(bucket).or_default().put(&mut self.pages, key, value);
    }

    /// Closes all nodes.
    pub(crate) fn finish(&mut self) -> Layout {
        let mut top = Tree { flags: IS_BUCKET, ..Tree::default() };
        for (name, tree) in std::mem::take(&mut self.buckets) {
            let bucket = [tree.finish(&mut self.pages).to_le_bytes(), [0; 8]];
            top.put(&mut self.pages, name.as_bytes(), bucket.as_flattened());
        }
        Layout { root: top.finish(&mut self.pages), pages: self.pages.next }
    }

    /// The pages that were closed since the last call.
    pub(crate) fn take(&mut self) -> Bytes {
        self.pages.out.as_mut().map(std::mem::take).unwrap_or_default().into()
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
    out: Option<Vec<u8>>,
}

impl Pages {
    /// Adds a node, and returns its first page.
    fn push(&mut self, kind: u16, elements: usize, [table, data]: [&[u8]; 2]) -> u64 {
        let page = self.next;
        let bytes = HEADER_BYTES + table.len() + data.len();
        let pages = bytes.div_ceil(PAGE_BYTES);
        self.next += pages as u64;
        if let Some(out) = &mut self.out {
            out.put_u64_le(page);
            out.put_u16_le(kind);
            out.put_u16_le(narrow(elements));
            out.put_u32_le(narrow(pages - 1));
            out.put_slice(table);
            out.put_slice(data);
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

/// The right edge of a tree.
#[derive(Debug, Default)]
struct Tree {
    flags: u32,
    /// The sizes of key and value of each pair in the open leaf.
    sizes: Vec<(usize, usize)>,
    data: Vec<u8>,
    /// The open branches, from the bottom.
    levels: Vec<Vec<Child>>,
}

impl Tree {
    fn put(&mut self, pages: &mut Pages, key: &[u8], value: &[u8]) {
        let used = HEADER_BYTES + self.sizes.len() * ELEMENT_BYTES + self.data.len();
        let unused = used.next_multiple_of(PAGE_BYTES) - used;
        if ELEMENT_BYTES + key.len() + value.len() > unused && used >= unused * USED_PER_UNUSED {
            let leaf = self.close_leaf(pages);
            self.adopt(pages, leaf);
        }
        self.sizes.push((key.len(), value.len()));
        self.data.put_slice(key);
        self.data.put_slice(value);
    }

    fn close_leaf(&mut self, pages: &mut Pages) -> Child {
        let mut table = Vec::new();
        let mut at = self.sizes.len() * ELEMENT_BYTES;
        for &(key, value) in &self.sizes {
            for field in [self.flags, narrow(at - table.len()), narrow(key), narrow(value)] {
                table.put_u32_le(field);
            }
            at += key + value;
        }
        let page = pages.push(LEAF, self.sizes.len(), [&table, &self.data]);
        let first = self.sizes.first().and_then(|(key, _)| self.data.get(..*key));
        let child = Child { first: first.unwrap_or_default().to_vec(), page };
        self.sizes.clear();
        self.data.clear();
        child
    }

    /// No branch has a single child: bbolt panics when it deletes below one. Those that stay open
    /// get one more at the end.
    fn adopt(&mut self, pages: &mut Pages, mut child: Child) {
        for level in &mut self.levels {
            let bytes = level
                .iter()
                .chain([&child])
                .map(|child| ELEMENT_BYTES + child.first.len())
                .sum::<usize>();
            if level.len() < 2 || HEADER_BYTES + bytes <= PAGE_BYTES {
                level.push(child);
                return;
            }
            child = pages.push_branch(std::mem::replace(level, vec![child]));
        }
        self.levels.push(vec![child]);
    }

    /// Closes all nodes, and returns the root's page.
    fn finish(mut self, pages: &mut Pages) -> u64 {
        let mut child = self.close_leaf(pages);
        for mut level in self.levels {
            level.push(child);
            child = pages.push_branch(level);
        }
        child.page
    }
}

fn narrow<T: TryFrom<usize, Error: std::fmt::Debug>>(size: usize) -> T {
    T::try_from(size).expect("a node holds a few pages and one request")
}
