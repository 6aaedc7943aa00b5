//! What Bramble's own programs share. **Unstable:** any release may change or remove these items.
pub mod installation;
pub mod roll_call;
pub mod start_facts;
