//! A store whose data the operator has set aside, so that its member could join another store with the same past.
use serde::{Deserialize, Serialize};

/// What a member has given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonedStore {
    /// The ID of the store's incarnation.
    pub incarnation: u64,
    /// Other members may have carried the store on, so the operator's choice does not cover later revisions.
    pub revision: i64,
}
