//! How the programs know that they run in the container image.

/// The image sets this variable to its volume, which turns on the image's defaults.
pub const VOLUME: &str = "BRAMBLE_IMAGE_VOLUME";

/// Returns the volume, if this process runs in the image.
pub fn volume() -> Option<std::path::PathBuf> {
    std::env::var_os(VOLUME).filter(|path| !path.is_empty()).map(Into::into)
}
