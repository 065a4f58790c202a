//! Protobuf's JSON mapping, between encoded messages and text.
//!
//! It is driven by [`quorate_etcd_proto::schema`], so there is no code for any one message, and no
//! tree is built in either direction. 64-bit numbers are strings, bytes are base64, enumerations go
//! by name, and what is not set is left out.
//!
//! The printer also writes etcdctl's JSON ([`JsonDialect::Go`]).
//!
//! Left out, since etcd's API has none: maps, floating point, the well-known types.
//!
//! Source: <https://protobuf.dev/programming-guides/json/>.

mod parse;
mod print;
#[cfg(test)]
mod tests;

pub use self::{
    parse::parse,
    print::{JsonDialect, PrintError, Printer, print},
};
