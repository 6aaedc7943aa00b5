//! Encodes and decodes replicated commands, records and rows. Every future version must be able to read these formats.
//!
//! - `command`: commands in the log, in a custom tagged format; `admin`: commands for users, alarms, lease checkpoints
//!   and downgrades; `ended`: the lease expiries that an entry carries in addition to its command;
//! - `record`: etcd's messages that are part of the state;
//! - `rows`: the row keys in the two column families.
mod admin;
mod auth;
mod command;
mod ended;
pub(crate) mod record;
pub(crate) mod rows;
pub mod varint;

pub(crate) use admin::{put_alarm, read_alarm};
pub(crate) use auth::decode_permission;
pub use auth::{decode_alarm, decode_role, decode_user, encode_alarm, encode_role, encode_user};
pub use command::{STATE_VERSION, decode, encode, revoked_lease};
pub use ended::{ENDED_SINCE, decode_entry, with_ended};
#[cfg(feature = "rocks")]
pub(crate) use record::peek_numbers;
pub(crate) use record::{
    RecordSize, decode_key_value_fields, into_key_value, peek_key_value, peek_size, put_stored_field,
};
pub use record::{
    decode_key_value, decode_lease, encode_key_value, encode_lease, key_value_field_bytes,
    put_key_value_field,
};
