//! How a member is set up on its machine. The server and `bramblectl` both take their answers from here.
//!
//! | question | module |
//! |---|---|
//! | Where are its files and certificates? | [`layout`], [`credentials`] |
//! | Does it serve, join, wait or refuse? | [`startup`] |
pub mod credentials;
pub mod layout;
pub mod pasted;
pub mod startup;
