//! Misbehaving clients: none may harm the server or other clients.
//!
//! ```text
//!   attackers (a runtime of their own, 127.0.0.2 and up) ──►┐
//!                                                           ├── a server process: its memory by the kernel's
//!   the quiet client (its own thread, 127.0.0.1) ──────────►┘   count, its budgets by /metrics
//! ```
//! Each test runs in a [`stress::StressTest`], which checks four things: the process still runs, it stayed within
//! its memory, the well-behaved client got correct answers in time, and the server freed everything
//! afterwards. Besides, `connection_limits` tests the flags that limit a connection, and `error_texts` compares the answers
//! of both servers to calls that no library would send.
mod connection_limits;
mod error_texts;
mod malformed;
mod memory_limit;
mod messages;
mod normal_client;
mod process_stats;
mod raw;
mod readers;
mod slow;
mod stress;
mod watches;
mod windows;
