//! The start says how much disk space the settings need.
use bramble_tests::process::Setup;
use bramble_tests::small_disk::SmallDisk;
use bramble_tests::tools;
use bramble_tests::wait::until;

const WARNING: &str = "expect the NOSPACE alarm";

#[test]
fn the_start_warns_of_a_volume_that_the_log_would_fill() {
    if !tools::require_root("mounting a small file system") {
        return;
    }

    for (volume_mib, media, needed_mib) in [(128, "ssd", 144), (160, "ssd", 144), (160, "sd-basic", 336)] {
        let volume = SmallDisk::mount(volume_mib << 20);
        let dir = volume.path().join("data");
        let setup = Setup::bramble().data_dir(&dir).arg(format!("--media={media}"));
        let mut server = setup.clone().start();
        until("the need", || server.log().contains(&format!("needs {needed_mib} MiB")));
        assert_eq!(server.log().contains(WARNING), volume_mib < needed_mib, "{}", server.log());

        if volume_mib >= needed_mib {
            until("the log has taken its space", || dir.join("log/00000003.seg").exists());
            server.kill();
            let again = setup.start();
            until("the need", || again.log().contains("must stay free"));
            assert!(!again.log().contains(WARNING), "{}", again.log());
        }
    }
}
