//! Tests of the wire format, and of real sockets on loopback.

#[cfg(test)]
#[path = "net/links.rs"]
mod links;
#[cfg(test)]
#[path = "net/messages.rs"]
mod messages;
#[cfg(test)]
#[path = "net/store_packets.rs"]
mod store_packets;
#[cfg(test)]
#[path = "net/thin_link.rs"]
mod thin_link;
#[cfg(test)]
#[path = "net/transport.rs"]
mod transport;
#[cfg(test)]
#[path = "net/wire.rs"]
mod wire;
