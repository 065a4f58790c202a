//! The member whose disk turns slow.
//!
//! `quorate server` has no such switch. The story starts `quorate demo` again as its last node,
//! which takes no flag or variable of a server, listens on loopback, and needs a new directory.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context, Result};
use quorate_daemon::demo::Plan;
use quorate_vfs::{Open, RealVfs, Vfs, VfsFile};

use crate::{check_empty, cluster::three_plans};

/// What each sync takes longer once the disk is slow.
pub(crate) const SYNC_DELAY: Duration = Duration::from_millis(100);

/// The disk is slow while this file exists.
pub(crate) fn switch(home: &Path) -> PathBuf {
    home.join("slow-disk")
}

/// Three members, of which the last is started through [`run`].
pub(crate) fn plans(port: u16, home: &Path) -> Result<Vec<Plan>> {
    let mut plans = three_plans(port, home, false)?;
    let port = format!("--port={port}");
    let home = format!("--data-dir={}", home.display());
    let command = vec!["demo".to_owned(), "--show=slow-disk".to_owned(), port, home];
    plans.last_mut().context("no member")?.command = Some(command);
    Ok(plans)
}

pub(crate) fn run(port: u16, home: &Path) -> Result<()> {
    let plans = three_plans(port, home, false)?;
    let plan = plans.last().context("no member")?;
    check_empty(&plan.data_dir)?;
    quorate_daemon::run_demo_node(plan, &plans, Arc::new(SlowVfs { switch: switch(home) }))
}

#[derive(Debug)]
struct SlowVfs {
    switch: PathBuf,
}

impl Vfs for SlowVfs {
    quorate_vfs::forward_vfs!(
        self => RealVfs; create_dir_all, list, rename, remove, sync_dir, free_bytes, random, lock
    );

    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(SlowFile { inner: RealVfs.open(path, open)?, switch: self.switch.clone() }))
    }
}

#[derive(Debug)]
struct SlowFile {
    inner: Box<dyn VfsFile>,
    switch: PathBuf,
}

impl VfsFile for SlowFile {
    quorate_vfs::forward_vfs!(
        self => self.inner;
        read_at, read_vec_at, read_cached_at, prefetch, write_all_at, write_parts_at, size_bytes,
        set_len, allocate
    );

    fn sync_data(&self) -> io::Result<()> {
        if self.switch.exists() {
            thread::sleep(SYNC_DELAY);
        }
        self.inner.sync_data()
    }
}
