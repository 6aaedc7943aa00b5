//! What Bramble's own programs share. **Unstable:** any release may change or remove these items.
pub use crate::backup_storage::BackupStorage;
pub use crate::container_user::ForeignPath;
