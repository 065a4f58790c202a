//! TiKV's and PD's protocols: the messages that a server needs, as plain values.
//!
//! Names and numbers are those of [kvproto](https://github.com/pingcap/kvproto) (Apache-2.0).
//! `proto/` keeps the messages and fields that Quorate uses; [`fields`] checks the others. In
//! `BatchCommands`, a request that is not served is opaque bytes under its own number.
//!
//! Keys and values are `Bytes`. A `region_error`, and a single `KeyError` named `error`, are boxed,
//! so that a successful response and each pair of a scan stay small.
//!
//! `xtask/codegen` writes everything under `generated`; a normal build needs no protobuf compiler.

pub mod changes;
pub mod fields;
pub mod hex;
pub mod methods;

/// The low bits of a timestamp, which count within one millisecond. The bits above them are the
/// physical time, in Unix milliseconds.
pub const LOGICAL_BITS: u32 = 18;

/// The length of the mode and the keyspace id that begin a key of API V2.
pub const KEYSPACE_PREFIX_BYTES: usize = 4;

/// The `sender_id` by which Quorate's own tools ask PD for regions' bounds as they are. They serve
/// raw and transactional keys over one connection, and round plain bounds themselves.
pub const EXACT_BOUNDS_SENDER: u64 = u64::from_be_bytes(*b"\0quorate");

/// The header with which a restore by hand passes a cluster that refuses clients until its regions
/// are loaded. It gives no rights.
pub const RESTORE_HEADER: &str = "quorate-restore";

/// The raw key of API V1 that marks an unfinished restore of regions.
pub const RESTORE_MARKER_KEY: &[u8] = b"!quorate/unfinished-restore";

/// Begins the message of a region error that refuses a client's permissions. TiKV's protocol has no
/// field for that cause, so these words are part of the protocol and must never change.
pub const PERMISSION_DENIED: &str = "permission denied";

/// Modules of generated code, which is exempt from lints.
macro_rules! generated {
    ($($(#[$about:meta])* $name:ident = $file:literal;)*) => {$(
        $(#[$about])*
        #[allow(
            missing_docs,
            unused_qualifications,
            clippy::all,
            clippy::pedantic,
            clippy::allow_attributes_without_reason,
            reason = "generated code"
        )]
        pub mod $name {
            include!(concat!("generated/", $file));
        }
    )*};
}

generated! {
    /// An edge of the wait-for graph.
    deadlock = "deadlock.rs";
    /// Region errors.
    errorpb = "errorpb.rs";
    /// Keyspaces of API V2.
    keyspacepb = "keyspacepb.rs";
    /// Raw and transactional requests and responses.
    kvrpcpb = "kvrpcpb.rs";
    /// The discovery of PD's microservices.
    meta_storagepb = "meta_storagepb.rs";
    /// Stores, regions and peers.
    metapb = "metapb.rs";
    /// PD's requests and responses.
    pdpb = "pdpb.rs";
    /// The messages of the `BatchCommands` stream.
    tikvpb = "tikvpb.rs";
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use crate::{
        kvrpcpb::KvPair,
        tikvpb::batch_commands_request::{Request, request::Cmd},
    };

    #[test]
    fn an_unserved_batch_command_keeps_its_bytes() {
        // Field 22, the coprocessor's request, with two bytes.
        let request = Request::decode(&[0xb2, 0x01, 2, 0x10, 103][..]).unwrap();
        assert_eq!(request.cmd, Some(Cmd::Coprocessor(vec![0x10, 103].into())));
    }

    #[test]
    fn a_pair_has_no_room_for_an_inline_error() {
        assert!(size_of::<KvPair>() <= 80);
    }
}
