//! Finds the volume that a container has for the data of another image, if the member would not use it.
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bramble_health::ContainerProblem;
use bramble_machine::ForeignPath;

use crate::config::earlier_data;
use crate::config::origin::Source;
use crate::config::sources::Sources;

const BITNAMI_DATA: &str = "/bitnami/etcd/data";
/// The length of the hexadecimal ID by which a container runtime names an anonymous volume.
const ANONYMOUS_ID_DIGITS: usize = 64;

/// A folder that is mounted into the container.
struct MountedVolume {
    path: PathBuf,
    /// Whether the next container gets a new one.
    is_anonymous: bool,
}

/// A volume that the member should use.
enum UnusedVolume {
    /// This directory holds data, or is where data is expected and cannot be read.
    WithData(PathBuf),
    /// The volume cannot be read, so it is unknown where in it the data is.
    Closed(ForeignPath),
    /// This directory would outlast the container, unlike the data directory.
    Empty(PathBuf),
}

pub(super) struct ContainerVolumes<'a> {
    mounted: Vec<MountedVolume>,
    sources: &'a Sources,
    /// Absolute.
    data_dir: PathBuf,
    /// The directory that etcd would use, relative to the working directory of its image.
    of_etcd: PathBuf,
}

impl MountedVolume {
    /// Reads a line of `mountinfo`.
    fn parse(line: &str) -> Option<MountedVolume> {
        let mut fields = line.split(' ').skip(3);
        let source = fields.next()?;
        let path = PathBuf::from(fields.next()?.replace("\\040", " "));

        let is_id =
            |name: &str| name.len() == ANONYMOUS_ID_DIGITS && name.bytes().all(|it| it.is_ascii_hexdigit());
        let is_anonymous = source.rsplit('/').take(2).any(is_id);
        (path.parent().is_some() && path.is_dir()).then_some(MountedVolume { path, is_anonymous })
    }
}

impl<'a> ContainerVolumes<'a> {
    pub(super) fn read(sources: &'a Sources, data_dir: &Path) -> ContainerVolumes<'a> {
        let mountinfo = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
        let name = sources.text("name").unwrap_or_else(|| "default".to_owned());
        let relative = sources.text("data-dir").map(PathBuf::from).filter(|dir| dir.is_relative());

        ContainerVolumes {
            mounted: String::from_utf8_lossy(&mountinfo).lines().filter_map(MountedVolume::parse).collect(),
            sources,
            data_dir: std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned()),
            of_etcd: relative.unwrap_or_else(|| format!("{name}.etcd").into()),
        }
    }

    /// Describes the unused volume, and the settings that use it.
    pub(super) fn problem(&self) -> Option<ContainerProblem> {
        let (cause, mut advice) = match self.find_unused()? {
            UnusedVolume::WithData(dir) => {
                let holds = if is_closed(&dir) { "may hold" } else { "holds" };
                (format!("the volume with {} {holds} earlier data", dir.display()), self.advice_to_use(&dir))
            }
            UnusedVolume::Closed(foreign) => {
                (format!("a volume may hold earlier data ({})", foreign.cause()), foreign.advice())
            }
            UnusedVolume::Empty(dir) => {
                (format!("a volume is mounted for {}", dir.display()), self.advice_to_use(&dir))
            }
        };

        if earlier_data::state(&self.data_dir).has_run() {
            advice = format!(
                "First save the present store, as under \"A store beside the volume\" in the manual's page on containers. \
                 {advice}"
            );
        }
        if self.own_volume().is_some() && !self.is_chosen() {
            advice += &format!(
                ". To leave that volume unused, name {} as the data directory",
                self.data_dir.display()
            );
        }

        let fate =
            if self.outlasts_container() { "" } else { ", which is lost when the container is replaced" };
        let cause = format!("{cause}, but the data directory is {}{fate}", self.data_dir.display());
        Some(ContainerProblem::new(cause, advice))
    }

    fn find_unused(&self) -> Option<UnusedVolume> {
        if self.is_chosen() {
            // Bitnami's image may have used its own directory in spite of the setting.
            let dir = Path::new(BITNAMI_DATA);
            let is_below = dir.starts_with(&self.data_dir) && dir != self.data_dir;
            let may_have_data = earlier_data::has_any_data(dir) || is_closed(dir);
            return (is_below && may_have_data).then(|| UnusedVolume::WithData(dir.to_owned()));
        }

        let with_data = self.mounted.iter().find_map(|volume| self.data_in(&volume.path));
        if with_data.is_some() || self.outlasts_container() {
            return with_data;
        }

        let mut spare = self.mounted.iter().filter(|volume| !self.has_other_purpose(&volume.path));
        spare.find_map(|volume| self.usual_dir(&volume.path)).map(UnusedVolume::Empty)
    }

    fn data_in(&self, volume: &Path) -> Option<UnusedVolume> {
        if is_closed(volume) {
            let dir = self.usual_dir(volume)?;
            if dir == volume {
                return Some(UnusedVolume::WithData(dir));
            }
            return ForeignPath::for_data(volume).map(UnusedVolume::Closed);
        }

        let mut dirs = vec![volume.join(&self.of_etcd), volume.to_owned()];
        dirs.extend(["data", "etcd/data", "default.etcd"].map(|name| volume.join(name)));
        dirs.retain(|dir| *dir != self.data_dir);
        dirs.into_iter()
            .find(|dir| earlier_data::has_any_data(dir) || is_closed(dir))
            .map(UnusedVolume::WithData)
    }

    /// Returns the data directory that a volume at this path is commonly mounted for.
    fn usual_dir(&self, volume: &Path) -> Option<PathBuf> {
        let name = volume.file_name()?.to_str()?;
        let in_root = Path::new("/").join(&self.of_etcd);
        match volume.to_str()? {
            "/bitnami" | "/bitnami/etcd" => Some(BITNAMI_DATA.into()),
            "/var/lib/etcd" => Some(volume.join(&self.of_etcd)),
            _ if in_root.starts_with(volume) => Some(in_root),
            "/etcd" | "/var/etcd" => Some(volume.to_owned()),
            _ if name.ends_with(".etcd") || ["data", "etcd-data", "etcd_data"].contains(&name) => {
                Some(volume.to_owned())
            }
            _ => None,
        }
    }

    /// Returns whether the settings name a data directory in a volume. A relative path depends on the image.
    fn is_chosen(&self) -> bool {
        self.sources.text("data-dir").is_some_and(|dir| dir.starts_with('/')) && self.own_volume().is_some()
    }

    fn own_volume(&self) -> Option<&MountedVolume> {
        let enclosing = self.mounted.iter().filter(|volume| self.data_dir.starts_with(&volume.path));
        enclosing.max_by_key(|volume| volume.path.components().count())
    }

    fn outlasts_container(&self) -> bool {
        self.own_volume().is_some_and(|volume| !volume.is_anonymous)
    }

    /// Returns whether a setting names a path in a volume that is not known to be for etcd.
    fn has_other_purpose(&self, volume: &Path) -> bool {
        let is_inside = |text: &str| Path::new(text.trim_start_matches("file://")).starts_with(volume);
        !volume.to_string_lossy().contains("etcd")
            && self.sources.iter().any(|(_, given)| is_inside(&given.text))
    }

    fn advice_to_use(&self, dir: &Path) -> String {
        let setting = match self.sources.get("data-dir") {
            Some(given) if given.origin.source == Source::Flag => {
                format!("Set `--data-dir={}` in the container's command", dir.display())
            }
            _ => format!("Set `ETCD_DATA_DIR={}` in the container's environment", dir.display()),
        };

        match ForeignPath::for_data(dir) {
            Some(foreign) => format!("{setting}. {}", foreign.advice()),
            None => setting,
        }
    }
}

/// Returns whether a directory exists, and hides from this user whether it holds etcd's data.
fn is_closed(dir: &Path) -> bool {
    dir.is_dir()
        && dir.join("member/snap").metadata().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}
