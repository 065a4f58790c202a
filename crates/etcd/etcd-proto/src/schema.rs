//! The protocol definitions as data: the descriptions of messages and services that JSON
//! transcoding and gRPC reflection need.

use std::fmt;

#[allow(clippy::unreadable_literal, reason = "generated code")]
mod tables {
    use super::{Field, FieldKind, File, MessageType, Rpc};
    include!("generated/schema.rs");
}

/// One `.proto` file. All names in it are qualified by its package.
#[derive(Debug)]
pub struct File {
    /// Its path, as others import it.
    pub name: &'static str,
    /// The files that it imports.
    pub imports: &'static [&'static str],
    /// Its services.
    pub services: &'static [&'static str],
    /// Its enumerations outside of messages.
    pub enums: &'static [&'static str],
    /// Its messages outside of other messages.
    pub messages: &'static [&'static MessageType],
    /// The methods of its services.
    pub rpcs: &'static [Rpc],
    /// Its encoded `google.protobuf.FileDescriptorProto`.
    pub descriptor: &'static [u8],
}

/// A method of a service.
#[derive(Debug)]
pub struct Rpc {
    /// `/package.Service/Method`.
    pub path: &'static str,
    /// Its request type.
    pub request: &'static MessageType,
    /// Its response type.
    pub response: &'static MessageType,
}

/// A type of message.
pub struct MessageType {
    /// `package.Message`.
    pub name: &'static str,
    /// In the order of their declaration.
    pub fields: &'static [Field],
}

/// Only the name: a type may contain itself.
impl fmt::Debug for MessageType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    /// Its number on the wire.
    pub number: u32,
    /// Its name as declared.
    pub name: &'static str,
    /// Its name in lower camel case.
    pub json_name: &'static str,
    /// The type of its values.
    pub kind: FieldKind,
    /// Whether it is a list.
    pub is_repeated: bool,
    /// The index of the `oneof` that it belongs to in its message.
    pub oneof: Option<u8>,
}

/// The types of fields that the protocol uses.
#[derive(Clone, Copy, Debug)]
pub enum FieldKind {
    /// `bool`.
    Bool,
    /// `int32`.
    Int32,
    /// `int64`.
    Int64,
    /// `uint32`.
    Uint32,
    /// `uint64`.
    Uint64,
    /// `string`.
    String,
    /// `bytes`.
    Bytes,
    /// An enumeration, with the names and numbers of its values.
    Enum(&'static [(&'static str, i32)]),
    /// Another message.
    Message(&'static MessageType),
}

/// All files.
pub fn files() -> &'static [File] {
    tables::FILES
}

/// The method at a gRPC path.
pub fn rpc(path: &str) -> Option<&'static Rpc> {
    files().iter().flat_map(|file| file.rpcs).find(|rpc| rpc.path == path)
}

/// The type of message with this qualified name.
pub fn message(name: &str) -> Option<&'static MessageType> {
    files().iter().flat_map(|file| file.messages).copied().find(|message| message.name == name)
}
