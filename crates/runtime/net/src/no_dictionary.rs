//! Stands in for `dictionary.rs` without the feature `zstd`: no dictionary is ever trained or read.

#![allow(clippy::unused_self, reason = "the signatures are those of `dictionary.rs`")]

use bytes::Bytes;

pub(crate) const BODY_BYTES_MAX: usize = 0;

#[derive(Debug, Default)]
pub(crate) struct Learner(());

impl Learner {
    pub(crate) fn offer(&self, _: &[u8]) {}
}

/// Has no value.
#[derive(Debug)]
pub(crate) enum Packer {}

impl Packer {
    pub(crate) fn renew(_: &mut Option<Self>, _: &Learner) {}

    pub(crate) fn pack(&mut self, _: &[u8], _: &mut Vec<u8>) -> Option<(usize, usize)> {
        match *self {}
    }

    pub(crate) fn sent(&mut self) {
        match *self {}
    }

    pub(crate) fn forget_receiver(&mut self) {
        match *self {}
    }
}

#[derive(Default)]
pub(crate) struct Unpacker(());

impl Unpacker {
    /// A body that uses a dictionary is then refused for its unknown kind.
    pub(crate) fn unpack(&mut self, _: &Bytes) -> Option<Result<Bytes, ()>> {
        None
    }
}
