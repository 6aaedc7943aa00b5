//! How `bramblectl` reaches a member on its own machine that accepts no more clients.
//!
//! The member must decide before it reads a byte, and an API server may call from the same address. So the administrator
//! is recognized by the port from which it connects. That grants a connection, and no permission.
use std::ops::Range;

/// These are below the ports that Linux assigns by default, so no other client has one by chance.
pub const SOURCE_PORTS: Range<u16> = 23790..23822;
