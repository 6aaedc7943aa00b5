//! What Bramble's own programs share. **Unstable:** any release may change or remove these items.
pub mod abandoned;
pub mod access;
pub mod backup_url;
pub mod card_plan;
pub mod installation;
pub mod last_write;
pub mod roll_call;
pub mod secrets;
pub mod socket;
pub mod start_facts;
pub mod survey;
