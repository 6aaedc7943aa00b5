//! Inspects a client's HTTP/2 frames before hyper reads them.
mod authority;
pub(super) mod client_stream;
pub(super) mod flood_guard;
mod frames;
mod hpack_huffman;
