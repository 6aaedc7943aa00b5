//! What Bramble's own programs share. **Unstable:** any release may change or remove these items.
pub mod abandoned {
    pub use crate::abandoned::*;
}
pub mod access {
    pub use crate::access::*;
}
pub mod backup_call {
    pub use crate::backup_call::*;
}
pub mod backup_url {
    pub use crate::backup_url::*;
}
pub mod card_plan {
    pub use crate::startup::new_card::card_plan::*;
}
pub mod choice {
    pub use crate::startup::new_card::choice::*;
}
pub mod container {
    pub use crate::container::*;
}
pub mod installation {
    pub use crate::installation::*;
}
pub mod ip_urls {
    pub use crate::ip_urls::*;
}
pub mod last_write {
    pub use crate::startup::last_write::*;
}
pub mod markers {
    pub use crate::startup::markers::{check_markers, reason_to_wait};
}
pub mod printed {
    pub use crate::printed::*;
}
pub mod roll_call {
    pub use crate::startup::roll_call::*;
}
pub mod secrets {
    pub use crate::secrets::*;
}
pub mod socket {
    pub use crate::socket::*;
}
pub mod start_facts {
    pub use crate::startup::start_facts::*;
}
pub mod survey {
    pub use crate::startup::new_card::survey::*;
}
pub mod waiting {
    pub use crate::waiting::*;
}
