//! The programs that tests need besides Rust: the server under test, etcd as the reference, and clients.
//!
//! `.ci/tools` puts the other programs into a cache outside of the repository. Each function that returns
//! `None` has already called [`skip`], so the test only has to return.
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

pub use crate::skip::skip;

/// The version of the reference server and of its etcdctl and etcdutl; `.ci/tools` builds them.
pub const ETCD_VERSION: &str = "3.7.4";
/// The version of the etcd that old clients were written for; `.ci/tools` builds it.
pub const ETCD_OLD_VERSION: &str = "3.5.30";
/// The versions before and after that one, whose data directories the tests import too; `.ci/tools` builds them.
pub const ETCD_OTHER_VERSIONS: [&str; 2] = ["3.4.13", "3.6.17"];
/// The version of the newest etcdctl; `.ci/tools` builds it.
pub const ETCDCTL_VERSION: &str = ETCD_VERSION;
/// The version of the etcdctl that bramblectl is compared with. It uses the client library of etcd 3.5.
pub const ETCDCTL_MODEL_VERSION: &str = "3.5.21";
/// The version of etcdutl, etcd's tool for its own files; `.ci/tools` builds it.
pub const ETCDUTL_VERSION: &str = ETCD_VERSION;
/// The version of the etcdutl that belongs to etcd 3.5; `.ci/tools` builds it.
pub const ETCDUTL_OLD_VERSION: &str = "3.5.21";

/// The version of kine, which keeps the data of k3s; `.ci/tools` builds it.
pub const KINE_VERSION: &str = "0.17.8";

/// The remedy for a test that needs mounts, devices, cgroups or namespaces.
pub const PRIVILEGED: &str = "run the tests as root, on the host or in a privileged container";

/// Returns the root of the workspace.
pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the harness is in tests/harness")
}

/// Returns the server under test: `BRAMBLE_BIN`, or this workspace's in the profile of the running test, which is brought
/// up to date first.
pub fn bramble() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| std::env::var_os("BRAMBLE_BIN").map_or_else(build, PathBuf::from)).clone()
}

/// Returns the command line client that belongs to it.
pub fn bramblectl() -> PathBuf {
    bramble().with_file_name("bramblectl")
}

/// Runs cargo, since an outdated binary would prove nothing; that is quick if nothing changed. Naming the
/// whole workspace and an example makes cargo choose the same features as for the tests, so that it compiles
/// nothing twice.
fn build() -> PathBuf {
    let mut cargo = Command::new(cargo());
    cargo.args(["build", "--profile", &profile(), "--quiet", "--workspace"]);
    cargo.args([
        "--bin",
        "bramble",
        "--bin",
        "bramblectl",
        "--bin",
        "bramble-witness",
        "--example",
        "embedded",
    ]);

    let status = outside_of_tests(&mut cargo).current_dir(workspace()).status().expect("cargo runs");
    assert!(status.success(), "the server under test does not build");
    profile_folder().join("bramble")
}

/// Returns the server as `cargo run --release` builds it, whatever the profile of the running test is.
pub fn bramble_as_shipped() -> PathBuf {
    let mut cargo = Command::new(cargo());
    cargo.args(["build", "--release", "--quiet", "--bin", "bramble"]);

    let status = outside_of_tests(&mut cargo).current_dir(workspace()).status().expect("cargo runs");
    assert!(status.success(), "the server does not build");
    profile_folder().with_file_name("release").join("bramble")
}

/// Returns whether the machine is idle; otherwise reports the test as skipped.
pub fn require_idle_machine() -> bool {
    let is_idle = crate::times::are_judged();
    if !is_idle {
        skip("BRAMBLE_TIMES is not set", ".ci/release speed, or set BRAMBLE_TIMES=1 on an idle machine");
    }
    is_idle
}

/// Returns the cargo that runs the tests.
pub fn cargo() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

/// Removes the variables that cargo and `.ci/tests` set for a test. Build scripts depend on them, and would
/// run again, with everything that needs them, now and at the next build outside of a test.
pub fn outside_of_tests(command: &mut Command) -> &mut Command {
    let inherited = std::env::vars_os().map(|(name, _)| name).filter(|name| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") || name == "RUSTC_BOOTSTRAP"
    });
    inherited.fold(command, |command, name| command.env_remove(name))
}

/// Returns the folder of the running test's profile, such as `<target>/debug`.
pub fn profile_folder() -> PathBuf {
    let test = std::env::current_exe().expect("the running test has a path");
    test.ancestors().nth(5).expect("tests lie in <target>/<profile>/build/<package>/<hash>/out").to_owned()
}

/// Returns cargo's name for the running test's profile.
pub fn profile() -> String {
    let folder = profile_folder();
    let name = folder.file_name().expect("the folder has a name").to_string_lossy();
    if name == "debug" { "dev".to_owned() } else { name.into_owned() }
}

/// An earlier release of Bramble. `.ci/older` builds its programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The commit that it was built from.
    pub commit: &'static str,
}

impl Release {
    /// The release with state version 2.
    pub const FIRST: Release = Release { commit: "96860a6" };
    /// The release that added state version 3 and repository format 1.
    pub const SECOND: Release = Release { commit: "13507b2" };
    /// The release that added `bramble init`, the witness and repository format 2.
    pub const THIRD: Release = Release { commit: "4ee9946" };
    /// The release 0.1.1, which added the directory's markers and the rotation of CAs.
    pub const FOURTH: Release = Release { commit: "42117901" };
    /// The release 0.1.2, which added `YIELDED` and the `outlived-` markers of backups.
    pub const FIFTH: Release = Release { commit: "e08d4c8b" };
    /// The release 0.1.3, which added `ROLLBACK`, and the roster, settings and token to backups.
    pub const SIXTH: Release = Release { commit: "04ac37e9" };
    /// The release 0.1.4, which added `CARD`, `ROSTER` and `WRITTEN`, and reservations and k3s's settings to backups.
    pub const SEVENTH: Release = Release { commit: "df2812eb" };
    /// The release 0.1.5, which added signed manifests, the longer origin and the `.abandoned-` markers.
    pub const EIGHTH: Release = Release { commit: "55ffd019" };
    /// The release 0.1.6, which added the `continued-`, `data-lost` and `etcd-` markers.
    pub const NINTH: Release = Release { commit: "00883098" };
    /// The release 0.1.7, which added the changes between backups.
    pub const TENTH: Release = Release { commit: "610291eb" };
    /// The most recent release, 0.2.0, which added `YOUNG`, `FORCED`, the `kept-` markers and a CRC in manifests.
    pub const LAST: Release = Release { commit: "a6357929" };
    /// All releases before the last one. Their data opens, but their members do not work beside those of this version.
    pub const EARLIER: [Release; 10] = [
        Release::FIRST,
        Release::SECOND,
        Release::THIRD,
        Release::FOURTH,
        Release::FIFTH,
        Release::SIXTH,
        Release::SEVENTH,
        Release::EIGHTH,
        Release::NINTH,
        Release::TENTH,
    ];

    /// Returns its server.
    pub fn server(self) -> Option<PathBuf> {
        self.program("bramble")
    }

    /// Returns its server as `cargo run --release` has built it.
    pub fn server_as_shipped(self) -> Option<PathBuf> {
        let path = cache().join(format!("tools/release-{}-optimized/bramble", self.commit));
        let command = format!("bash .ci/older --optimized {}", self.commit);
        existing(path, &format!("{command} (needs a clone with the full git history)"))
    }

    /// Returns its `bramblectl`.
    pub fn bramblectl(self) -> Option<PathBuf> {
        self.program("bramblectl")
    }

    /// Returns its `bramble-witness`.
    pub fn witness(self) -> Option<PathBuf> {
        self.program("bramble-witness")
    }

    /// Writes these files and directories of its source tree into `folder`.
    pub fn unpack(self, paths: &[&str], folder: &Path) {
        let mut unpack = Command::new("bash");
        unpack.args(["-c", r#"set -o pipefail; git -C "$0" archive "$@" | tar -x"#]);
        unpack.arg(workspace()).arg(self.commit).args(paths).current_dir(folder);
        assert!(unpack.status().expect("bash runs").success(), "this clone lacks the commit {}", self.commit);
    }

    fn program(self, name: &str) -> Option<PathBuf> {
        let path = cache().join(format!("tools/release-{}/{name}", self.commit));
        existing(path, &format!("bash .ci/older {} (needs a clone with the full git history)", self.commit))
    }
}

/// Returns etcd, the reference server.
pub fn etcd() -> Option<PathBuf> {
    cached(&format!("etcd-{ETCD_VERSION}"))
}

/// Returns etcd 3.5.
pub fn etcd_old() -> Option<PathBuf> {
    cached(&format!("etcd-{ETCD_OLD_VERSION}"))
}

/// Returns a directory with Patroni 4, which its file `run` starts.
pub fn patroni_newest() -> Option<PathBuf> {
    cached("patroni-4.0.6/run")?.parent().map(Path::to_owned)
}

/// Returns the directory with the programs of a kubeadm node.
pub fn kubernetes_programs() -> Option<PathBuf> {
    cached("kubernetes-1.34.3/bin/runc")?.parent().map(Path::to_owned)
}

/// Returns the directory with Helm, kubectl and the programs of a control plane.
pub fn helm_programs() -> Option<PathBuf> {
    if !cache().join("tools/helm").exists() && Command::new("micromamba").arg("--version").output().is_err() {
        skip(
            "Helm comes from conda-forge, and micromamba is missing",
            "install micromamba, then bash .ci/tools helm",
        );
        return None;
    }
    cached("helm/bin/helm")?.parent().map(Path::to_owned)
}

/// Returns the directory with CoreDNS and the CNI plugins.
pub fn pod_network() -> Option<PathBuf> {
    cached("pod-network/bin/loopback")?.parent().map(Path::to_owned)
}

/// Returns etcd 3.5.16, which leaves promoted members marked as learners in its database.
pub fn etcd_of_debian() -> Option<PathBuf> {
    cached("etcd-3.5.16")
}

/// Returns every etcd, the oldest first.
pub fn etcds() -> Option<[PathBuf; 4]> {
    let [older, newer] = etcds_of_other_versions()?;
    Some([older, etcd_old()?, newer, etcd()?])
}

/// Returns etcd 3.4 and 3.6.
pub fn etcds_of_other_versions() -> Option<[PathBuf; 2]> {
    let [older, newer] = ETCD_OTHER_VERSIONS.map(|version| cached(&format!("etcd-{version}")));
    Some([older?, newer?])
}

/// Returns the newest etcdctl.
pub fn etcdctl_newest() -> Option<PathBuf> {
    cached(&format!("etcdctl-{ETCDCTL_VERSION}"))
}

/// Returns the etcdctl that bramblectl is compared with.
pub fn etcdctl_model() -> Option<PathBuf> {
    cached(&format!("etcdctl-{ETCDCTL_MODEL_VERSION}"))
}

/// Returns etcdutl, etcd's tool for its own files.
pub fn etcdutl() -> Option<PathBuf> {
    cached(&format!("etcdutl-{ETCDUTL_VERSION}"))
}

/// Returns the etcdutl of etcd 3.5.
pub fn etcdutl_old() -> Option<PathBuf> {
    cached(&format!("etcdutl-{ETCDUTL_OLD_VERSION}"))
}

/// Returns rclone, which serves folders as S3, WebDAV and SFTP. Debian's version lacks S3.
pub fn rclone() -> Option<PathBuf> {
    let newer = cache().join("tools").join("rclone");
    if newer.exists() { Some(newer) } else { installed("rclone", "rclone") }
}

/// Returns the directory of PostgreSQL's server programs.
pub fn postgresql() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let newest = versions.map(|version| version.path().join("bin")).max();
    existing(newest.unwrap_or_else(|| "/usr/lib/postgresql".into()), "sudo apt install postgresql")
}

/// Returns MariaDB's server.
pub fn mariadb() -> Option<PathBuf> {
    existing("/usr/sbin/mariadbd".into(), "sudo apt install mariadb-server-core mariadb-client-core")
}

/// Returns OpenSSH's SFTP server.
pub fn sftp_server() -> Option<PathBuf> {
    let path = PathBuf::from("/usr/lib/openssh/sftp-server");
    existing(path, "sudo apt install openssh-sftp-server")
}

/// Returns OpenSSL's command line tool.
pub fn openssl() -> Option<PathBuf> {
    installed("openssl", "openssl")
}

/// Returns strace.
pub fn strace() -> Option<PathBuf> {
    installed("strace", "strace")
}

/// Returns GNU time.
pub fn gnu_time() -> Option<PathBuf> {
    installed("time", "time")
}

/// Returns MinIO's server and client.
pub fn minio() -> Option<(PathBuf, PathBuf)> {
    Some((storage("minio.env/bin/minio")?, storage("minio.env/bin/mc")?))
}

/// Returns the blob service of Azurite, the emulator of Azure Storage.
pub fn azurite() -> Option<PathBuf> {
    storage("azurite/node_modules/.bin/azurite-blob")
}

/// Returns a program of the tests that only run with `BRAMBLE_STORAGES=1`.
fn storage(name: &str) -> Option<PathBuf> {
    if !std::env::var("BRAMBLE_STORAGES").is_ok_and(|value| value == "1") {
        skip("BRAMBLE_STORAGES is not set", ".ci/search 1 storages");
        return None;
    }
    let path = cache().join("tools").join(name);
    existing(path, "bash .ci/tools storages")
}

/// Returns kine.
pub fn kine() -> Option<PathBuf> {
    cached(&format!("kine-{KINE_VERSION}"))
}

/// Returns Debian's etcdctl.
pub fn etcdctl_debian() -> Option<PathBuf> {
    let path = PathBuf::from("/usr/bin/etcdctl");
    existing(path, "sudo apt install etcd-client")
}

/// Returns the system's curl.
pub fn curl() -> Option<PathBuf> {
    let path = PathBuf::from("/usr/bin/curl");
    existing(path, "sudo apt install curl")
}

/// Returns the test program that uses etcd's Go client (`tests/clients/go`).
pub fn go_client() -> Option<PathBuf> {
    cached("goclient")
}

/// Returns the generator of honest traffic (`tests/clients/go/traffic`).
pub fn traffic() -> Option<PathBuf> {
    cached("traffic")
}

/// Returns the driver of etcd's robustness tests (`tests/histories/robustness`).
pub fn robustness() -> Option<PathBuf> {
    cached("robustness")
}

/// Returns a Python with the package `etcd3` (`tests/clients/python`).
pub fn python() -> Option<PathBuf> {
    cached("python/bin/python")
}

/// Returns the test program that uses the crate `etcd-client` (`tests/clients/rust`).
pub fn rust_client() -> Option<PathBuf> {
    cached("rustclient")
}

/// Returns Java and the folder of the test program that uses jetcd (`tests/clients/java`).
pub fn java_client() -> Option<(PathBuf, PathBuf)> {
    let folder = cached("javaclient")?;
    Some((installed("java", "openjdk-25-jdk-headless")?, folder))
}

/// Returns the test of the Kubernetes API server (`tests/kubernetes`).
pub fn kubernetes() -> Option<PathBuf> {
    cached("kubernetes.test")
}

/// Returns the program with Kubernetes' control plane (`tests/kubernetes/plane`).
pub fn control_plane() -> Option<PathBuf> {
    cached("control-plane")
}

/// Returns the program that describes Kubernetes' objects (`tests/kubernetes/schema`).
pub fn kubernetes_schema() -> Option<PathBuf> {
    cached("kubernetes-schema")
}

/// Returns the folder of a small Debian with systemd: version 13, or the one that `BRAMBLE_DEBIAN` names.
pub fn debian() -> Option<PathBuf> {
    let suite = std::env::var("BRAMBLE_DEBIAN").unwrap_or_else(|_| "trixie".to_owned());
    let folder = cache().join("tools").join(format!("debian-{suite}"));
    existing(folder, &format!("bash .ci/debian {suite} (as root)"))
}

/// Returns the files of a Debian for an emulated arm64 board.
pub fn board_debian() -> Option<PathBuf> {
    existing(cache().join("tools/board"), "bash .ci/board (as root)")
}

/// Returns Docker's client, if its daemon is installed too.
pub fn docker() -> Option<PathBuf> {
    let daemons = ["/usr/sbin/dockerd", "/usr/bin/dockerd"];
    if !daemons.iter().any(|daemon| Path::new(daemon).exists()) {
        return missing("dockerd", "sudo apt install docker.io");
    }
    existing("/usr/bin/docker".into(), "sudo apt install docker-cli")
}

/// Returns Docker Compose.
pub fn docker_compose() -> Option<PathBuf> {
    cached("docker-compose/bin/docker-compose")
}

/// Returns Valgrind, which counts instructions.
pub fn valgrind() -> Option<PathBuf> {
    installed("valgrind", "valgrind")
}

/// Returns git, which applies the planted bugs.
pub fn git() -> Option<PathBuf> {
    installed("git", "git")
}

/// Returns Debian's Prometheus.
pub fn prometheus() -> Option<PathBuf> {
    installed("prometheus", "prometheus")
}

/// Returns promtool, which checks Prometheus' rules and metrics; it comes with the same package.
pub fn promtool() -> Option<PathBuf> {
    installed("promtool", "prometheus")
}

/// Returns the program that drives Debian's Chromium.
pub fn chromedriver() -> Option<PathBuf> {
    installed("chromedriver", "chromium-driver")
}

/// Returns libfaketime, which changes the time that one process sees.
pub fn faketime() -> Option<PathBuf> {
    let name = format!("/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1", std::env::consts::ARCH);
    let path = PathBuf::from(name);
    existing(path, "sudo apt install libfaketime")
}

/// Whether the tests run as root and may mount file systems.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Returns whether the tests run as root, and skips the test if not. `purpose` is what it needs root for.
pub fn require_root(purpose: &str) -> bool {
    if !is_root() {
        skip(&format!("{purpose} needs root"), "run the tests as root");
    }
    is_root()
}

/// Returns whether network namespaces can be created, and skips the test if not.
pub fn require_namespaces() -> bool {
    if !require_root("creating network namespaces") {
        return false;
    }
    if Command::new("ip").arg("-V").output().is_err() {
        missing("ip", "sudo apt install iproute2");
        return false;
    }

    // Root in a container usually lacks this right. `ip netns add` also mounts.
    let probe = Command::new("unshare").args(["--net", "--mount", "true"]).output();
    let is_permitted = probe.is_ok_and(|output| output.status.success());
    if !is_permitted {
        skip("creating network namespaces is not permitted", PRIVILEGED);
    }
    is_permitted
}

/// Looks for a program on PATH and where Debian installs it.
fn installed(program: &str, package: &str) -> Option<PathBuf> {
    let search = std::env::var_os("PATH").unwrap_or_default();
    let mut folders = std::env::split_paths(&search).chain([PathBuf::from("/usr/bin")]);
    let found = folders.find_map(|folder| Some(folder.join(program)).filter(|path| path.exists()));
    found.or_else(|| missing(program, &format!("sudo apt install {package}")))
}

fn cached(name: &str) -> Option<PathBuf> {
    let path = cache().join("tools").join(name);
    let program = name.split('/').next().unwrap_or(name);
    existing(path, &format!("bash .ci/tools {program}"))
}

fn cache() -> PathBuf {
    let given = std::env::var_os("BRAMBLE_CACHE").map(PathBuf::from);
    given.unwrap_or_else(|| {
        let home = std::env::var_os("HOME").map_or_else(|| PathBuf::from("/"), PathBuf::from);
        home.join(".cache").join("bramble")
    })
}

fn existing(path: PathBuf, remedy: &str) -> Option<PathBuf> {
    if path.exists() { Some(path) } else { missing(&path.to_string_lossy(), remedy) }
}

fn missing(what: &str, remedy: &str) -> Option<PathBuf> {
    skip(&format!("{what} is missing"), remedy);
    None
}
