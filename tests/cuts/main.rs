//! Cuts each procedure that gives a directory its store after every durable write, and starts the member again as its
//! service would. The result is the state before, the state after, or a wait. It is never an empty store in place of the
//! intended one, and never more open. `tests/docs/durability.md` has the details.
mod client;
mod listing;
mod oracle;
mod procedures;
mod service;
mod sim_disk;
mod site;
mod sweep;
mod tracer;
