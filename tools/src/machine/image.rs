//! Finds the data directory of the member in the container image, where the owner may never have typed one.
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bramble_setup::host::container;
use bramble_setup::layout;

use super::has_data;
use super::member_settings::{CONFIG_FILE, read_config_file};

/// The image has these for the `--data-dir` of etcd's examples, which a container of its own cannot see.
const OTHER_VOLUMES: [&str; 2] = ["/etcd-data", "/data"];

/// Returns one directory, or several if any of them may be the member's. Returns none outside the image.
pub(crate) fn data_dirs() -> Vec<PathBuf> {
    let Some(volume) = container::volume() else { return Vec::new() };
    if let Some(dir) = of_running_member().or_else(in_config_file) {
        return vec![dir];
    }

    // A command other than the image's own may have made a directory with the member's name.
    let name = std::env::var("ETCD_NAME").unwrap_or_else(|_| "default".to_owned());
    let named = ["bramble", "etcd"].map(|ending| volume.join(format!("{name}.{ending}")));
    let mut in_volume = [volume.clone()].into_iter().chain(layout::in_working_directory()).chain(named);

    let mut found = Vec::from_iter(in_volume.find(|dir| has_data(dir)));
    found.extend(OTHER_VOLUMES.into_iter().map(PathBuf::from).filter(|dir| has_data(dir)));
    if found.is_empty() { vec![volume] } else { found }
}

fn in_config_file() -> Option<PathBuf> {
    let file = std::env::var_os(CONFIG_FILE)?;
    read_config_file(file.as_ref(), std::env::home_dir().as_deref()).get("data-dir").map(PathBuf::from)
}

/// The container may see the processes of others, which have another root directory.
fn of_running_member() -> Option<PathBuf> {
    let root_of = |process: &Path| process.join("root").metadata().ok().map(|root| (root.dev(), root.ino()));
    let own_root = root_of(Path::new("/proc/self"));
    let processes = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());

    for process in processes.filter(|process| root_of(process) == own_root) {
        let descriptors = process.join("fd").read_dir().into_iter().flatten().flatten();
        for file in descriptors.filter_map(|descriptor| descriptor.path().read_link().ok()) {
            if file.ends_with("LOCK")
                && let Some(dir) = file.parent()
                && super::local_member::is_running(dir)
            {
                return Some(dir.to_owned());
            }
        }
    }
    None
}
