//! Forwarding for wrappers of a file system or a file.

/// Implements the named methods of [`Vfs`](crate::Vfs) or [`VfsFile`](crate::VfsFile) by
/// calling the same methods of an inner value, as in `forward_vfs!(self => self.0; list, lock);`.
///
/// The wrapper names each method, so a new required method is a compile error there instead of a
/// call that bypasses the wrapper.
#[macro_export]
macro_rules! forward_vfs {
    ($this:ident => $inner:expr; $($method:ident),+ $(,)?) => {
        $($crate::forward_vfs!(@$method $this $inner);)+
    };
    (@open $this:ident $inner:expr) => {
        fn open(
            &$this,
            path: &::std::path::Path,
            open: $crate::Open,
        ) -> ::std::io::Result<Box<dyn $crate::VfsFile>> {
            $inner.open(path, open)
        }
    };
    (@create_dir_all $this:ident $inner:expr) => {
        fn create_dir_all(&$this, dir: &::std::path::Path) -> ::std::io::Result<()> {
            $inner.create_dir_all(dir)
        }
    };
    (@list $this:ident $inner:expr) => {
        fn list(&$this, dir: &::std::path::Path) -> ::std::io::Result<Vec<String>> {
            $inner.list(dir)
        }
    };
    (@rename $this:ident $inner:expr) => {
        fn rename(
            &$this,
            from: &::std::path::Path,
            to: &::std::path::Path,
        ) -> ::std::io::Result<()> {
            $inner.rename(from, to)
        }
    };
    (@remove $this:ident $inner:expr) => {
        fn remove(&$this, path: &::std::path::Path) -> ::std::io::Result<()> {
            $inner.remove(path)
        }
    };
    (@sync_dir $this:ident $inner:expr) => {
        fn sync_dir(&$this, dir: &::std::path::Path) -> ::std::io::Result<()> {
            $inner.sync_dir(dir)
        }
    };
    (@random $this:ident $inner:expr) => {
        fn random(&$this) -> ::std::io::Result<u64> {
            $inner.random()
        }
    };
    (@free_bytes $this:ident $inner:expr) => {
        fn free_bytes(&$this, dir: &::std::path::Path) -> Option<u64> {
            $inner.free_bytes(dir)
        }
    };
    (@lock $this:ident $inner:expr) => {
        fn lock(
            &$this,
            path: &::std::path::Path,
        ) -> ::std::io::Result<Box<dyn $crate::VfsLock>> {
            $inner.lock(path)
        }
    };
    (@read_at $this:ident $inner:expr) => {
        fn read_at(&$this, buffer: &mut [u8], offset: u64) -> ::std::io::Result<usize> {
            $inner.read_at(buffer, offset)
        }
    };
    (@read_cached_at $this:ident $inner:expr) => {
        fn read_cached_at(&$this, buffer: &mut [u8], offset: u64) -> ::std::io::Result<bool> {
            $inner.read_cached_at(buffer, offset)
        }
    };
    (@prefetch $this:ident $inner:expr) => {
        fn prefetch(&$this, offset: u64, bytes: u64) -> bool {
            $inner.prefetch(offset, bytes)
        }
    };
    (@write_all_at $this:ident $inner:expr) => {
        fn write_all_at(&$this, bytes: &[u8], offset: u64) -> ::std::io::Result<()> {
            $inner.write_all_at(bytes, offset)
        }
    };
    (@write_parts_at $this:ident $inner:expr) => {
        fn write_parts_at(&$this, parts: &[&[u8]], offset: u64) -> ::std::io::Result<()> {
            $inner.write_parts_at(parts, offset)
        }
    };
    (@read_vec_at $this:ident $inner:expr) => {
        fn read_vec_at(&$this, bytes: usize, offset: u64) -> ::std::io::Result<Vec<u8>> {
            $inner.read_vec_at(bytes, offset)
        }
    };
    (@size_bytes $this:ident $inner:expr) => {
        fn size_bytes(&$this) -> ::std::io::Result<u64> {
            $inner.size_bytes()
        }
    };
    (@set_len $this:ident $inner:expr) => {
        fn set_len(&$this, size_bytes: u64) -> ::std::io::Result<()> {
            $inner.set_len(size_bytes)
        }
    };
    (@allocate $this:ident $inner:expr) => {
        fn allocate(&$this, size_bytes: u64) -> ::std::io::Result<()> {
            $inner.allocate(size_bytes)
        }
    };
    (@sync_data $this:ident $inner:expr) => {
        fn sync_data(&$this) -> ::std::io::Result<()> {
            $inner.sync_data()
        }
    };
}
