//! The integration tests that run the server in the test process, in one program: each additional program costs
//! compile and link time.
//!
//! `http_listen.rs` and `http_full_table.rs` are separate programs because they change the limit on open files, and
//! `program.rs` because it starts child processes, which share the parent's file locks and sockets until `exec`.
mod auth;
mod common;
mod config_read;
mod gateway;
mod grpc;
mod http_health;
mod http_status_page;
mod metrics_readme;
mod node;
mod released_notes;
mod tls_handshake;
