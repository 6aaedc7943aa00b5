//! Serves HTTP/2 with h2. hyper, which serves HTTP/1.1, would hide flow control.
//!
//! ```text
//! socket ─► client_stream ─► own_frames ─► turns ─► connection ─► stream, one task each ─► inbound ─► handler
//! ```
mod authority;
pub(super) mod client_stream;
pub(super) mod connection;
pub(super) mod flood_guard;
mod frames;
mod hpack_huffman;
pub(super) mod inbound;
mod own_frames;
pub(super) mod stream;
pub(crate) mod stream_limit;
mod turns;
