//! Compiles RocksDB in a few groups of files instead of file by file, which is much quicker, and caches the archive for
//! other checkouts.
//!
//! A C++ compiler spends most of its time on the same headers again and again. So each group is one file that includes
//! several sources. Flags and definitions are those of librocksdb-sys' build script. Other systems and more
//! features are not supported.
use std::collections::hash_map::DefaultHasher;
use std::fs::{self, File, OpenOptions};
use std::hash::{Hash, Hasher};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use std::{env, thread};

use crate::patch;

/// The most sources in one group. Larger groups share more headers; smaller ones use more processors and less memory.
const GROUP_SOURCES: usize = 28;
/// Without full optimization, the compiler needs less memory for each source.
const RARE_GROUP_SOURCES: usize = 46;
/// The optimization level, as in RocksDB's own release builds. It does not depend on cargo's profile, so all builds share
/// one archive.
const OPT_LEVEL: u32 = 2;
/// The optimization level of all sources but [`FREQUENT`]. Not 0: the linker keeps any one copy of an inline function,
/// also for the others.
const RARE_OPT_LEVEL: &str = "g";
/// The prefixes of the sources that do work for each key or block. Bramble runs the others once for a start, a flush or a
/// compaction, or never, or they only pass a call on.
#[rustfmt::skip]
const FREQUENT: &[&str] = &[
    "cache/cache_key", "cache/lru_cache", "cache/sharded_cache",
    "db/arena_wrapped_db_iter", "db/compaction/compaction_iterator", "db/compaction/compaction_outputs",
    "db/db_impl/db_impl.cc", "db/db_impl/db_impl_write", "db/db_iter", "db/dbformat", "db/file_indexer", "db/memtable",
    "db/output_validator", "db/range_", "db/table_cache", "db/version_set", "db/write_batch.cc", "db/write_thread",
    "file/file_prefetch_buffer", "file/random_access_file_reader", "file/writable_file_writer",
    "memory/arena", "memory/concurrent_arena", "memtable/skiplistrep",
    "monitoring/instrumented_mutex", "monitoring/perf_", "port/port_posix",
    "table/block_based/binary_search", "table/block_based/block.cc", "table/block_based/block_based_table_builder",
    "table/block_based/block_based_table_iterator", "table/block_based/block_based_table_reader",
    "table/block_based/block_builder", "table/block_based/block_cache", "table/block_based/block_prefetcher",
    "table/block_based/data_block_", "table/block_based/filter_", "table/block_based/flush_block_policy",
    "table/block_based/full_filter_block", "table/block_based/index_", "table/block_based/partitioned_",
    "table/block_based/reader_common", "table/block_based/uncompression_dict_reader",
    "table/block_fetcher", "table/compaction_merging_iterator", "table/format", "table/get_context",
    "table/merging_iterator",
    "util/cleanable", "util/coding", "util/comparator", "util/compression.cc", "util/crc32c", "util/dynamic_bloom",
    "util/hash", "util/random", "util/slice", "util/status", "util/thread_local", "util/xxhash",
];
/// The features of librocksdb-sys that are supported here, as cargo names them for a build script.
const FEATURES: [&str; 5] = ["BINDGEN_RUNTIME", "BINDGEN_STATIC", "LZ4", "LZ4_SYS", "STATIC"];
/// Processor features, and the compiler flags for them.
const PROCESSOR: [(&str, &str); 7] = [
    ("sse2", "-msse2"),
    ("sse4.1", "-msse4.1"),
    ("sse4.2", "-msse4.2"),
    ("avx2", "-mavx2"),
    ("bmi1", "-mbmi"),
    ("lzcnt", "-mlzcnt"),
    ("pclmulqdq", "-mpclmul"),
];
const ARCHIVE: &str = "librocksdb.a";
const UNPATCHED_BUILD: &str = "With ROCKSDB_COMPILE=1, RocksDB is compiled file by file, and without Bramble's patches. That \
    takes much longer, and the server's writes then pause whenever RocksDB syncs its directory";

/// Sets `ROCKSDB_LIB_DIR` for the calling build script to a directory with RocksDB's archive. Does nothing if the
/// environment names an archive already, or tells librocksdb-sys to compile RocksDB itself.
///
/// # Errors
/// There is no archive. The build must fail then, because librocksdb-sys would compile RocksDB without the [`patch`]es.
pub fn provide(version: &str) -> Result<(), String> {
    let compiles_itself = ["1", "true"].contains(&cargo("ROCKSDB_COMPILE").to_lowercase().as_str());
    if compiles_itself || env::var_os("ROCKSDB_LIB_DIR").is_some() {
        return Ok(());
    }
    if !is_known() {
        return Err(format!(
            "Bramble compiles RocksDB only for 64-bit Linux, and with no other feature than lz4. {UNPATCHED_BUILD}"
        ));
    }

    let folder = archive(version).map_err(|why| {
        format!(
            "cannot compile RocksDB: {why}. The build needs a C++20 compiler, such as g++. If the compiler was \
             killed, memory was short: build again with `--jobs 1`. {UNPATCHED_BUILD}"
        )
    })?;
    env::set_var("ROCKSDB_LIB_DIR", folder);
    env::set_var("ROCKSDB_STATIC", "1");
    Ok(())
}

/// Checks that the flags below cover this build.
fn is_known() -> bool {
    let mut features =
        env::vars().filter_map(|(name, _)| name.strip_prefix("CARGO_FEATURE_").map(str::to_owned));
    cargo("CARGO_CFG_TARGET_OS") == "linux"
        && cargo("CARGO_CFG_TARGET_POINTER_WIDTH") == "64"
        && features.all(|feature| FEATURES.contains(&feature.as_str()))
}

/// Returns the directory of the archive. That is `OUT_DIR`, so that a cleared cache does not break later builds.
fn archive(version: &str) -> Result<PathBuf, String> {
    let out = PathBuf::from(cargo("OUT_DIR"));
    let build = settings();
    let name = name(version, &build)?;
    let kept = cache().map(|cache| cache.join(name));
    if !kept.as_ref().is_some_and(|kept| share(kept, &out).is_ok()) {
        compile(version, build, &out)?;
        if let Some(kept) = kept {
            // If caching fails, the next checkout compiles RocksDB again.
            let _ = keep(&out, &kept);
        }
    }
    Ok(out)
}

/// Returns the compiler settings of librocksdb-sys' build script, without its warnings, which nobody would see.
fn settings() -> cc::Build {
    let mut build = cc::Build::new();
    build.cpp(true).opt_level(OPT_LEVEL).debug(false).warnings(false);
    build.cargo_metadata(false).emit_rerun_if_env_changed(true);
    for folder in ["rocksdb/include/", "rocksdb/", "rocksdb/third-party/gtest-1.8.1/fused-src/", "."] {
        build.include(folder);
    }
    if env::var_os("CARGO_FEATURE_LZ4").is_some() {
        build.define("LZ4", "1");
        build.includes(env::var_os("DEP_LZ4_INCLUDE"));
    }
    build.define("NDEBUG", "1");
    for name in ["HAVE_ALIGNED_NEW", "HAVE_UINT128_EXTENSION", "OS_LINUX"] {
        build.define(name, None);
    }
    let posix = ["PLATFORM_POSIX", "LIB_IO_POSIX", "SCHED_GETCPU_PRESENT"];
    for name in posix.iter().chain(&["AUXV_GETAUXVAL_PRESENT", "FALLOCATE_PRESENT", "RANGESYNC_PRESENT"]) {
        build.define(&format!("ROCKSDB_{name}"), None);
    }
    let standard = env::var("ROCKSDB_CXX_STD").unwrap_or_else(|_| "c++20".to_owned());
    build.flag(format!("-std={}", standard.trim_start_matches("-std=")));
    build.flag("-Wno-invalid-offsetof").flag("-include").flag("cstdint");
    processor(&mut build);
    build
}

/// Lets the C++ code use the same processor features as the Rust code.
fn processor(build: &mut cc::Build) {
    let flags = cargo("CARGO_ENCODED_RUSTFLAGS");
    let named = flags
        .split('\x1f')
        .filter_map(|flag| flag.trim_start_matches("-C").strip_prefix("target-cpu="))
        .last();
    let features = cargo("CARGO_CFG_TARGET_FEATURE");
    let has = |name: &str| features.split(',').any(|feature| feature == name);
    match cargo("CARGO_CFG_TARGET_ARCH").as_str() {
        "x86_64" => {
            if let Some(named) = named {
                build.flag_if_supported(format!("-march={named}"));
            }
            for (_, flag) in PROCESSOR.iter().filter(|(feature, _)| has(feature)) {
                build.flag_if_supported(flag);
            }
        }
        "aarch64" => match named {
            Some(named) => {
                build.flag_if_supported(format!("-mcpu={named}"));
            }
            None if has("crc") && has("aes") => {
                build.flag_if_supported("-march=armv8-a+crc+aes+crypto");
            }
            None => {}
        },
        _ => {}
    }
}

/// Returns a name for the archive that depends on everything that affects its contents.
fn name(version: &str, build: &cc::Build) -> Result<String, String> {
    let compiler = build.try_get_compiler().map_err(|why| why.to_string())?;
    let said = compiler.to_command().arg("--version").output().map_err(|why| why.to_string())?;
    let mut hash = DefaultHasher::new();
    (GROUP_SOURCES, RARE_GROUP_SOURCES, RARE_OPT_LEVEL, FREQUENT, said.stdout, compiler.path())
        .hash(&mut hash);
    patch::PATCHES.hash(&mut hash);
    // Include paths differ between users' cargo directories and do not affect the contents.
    let mut is_include = false;
    for word in compiler.args() {
        if !(is_include && word.to_string_lossy().contains('/')) {
            word.hash(&mut hash);
        }
        is_include = word == "-I";
    }
    Ok(format!("rocksdb-{version}-{}-{:016x}", cargo("TARGET"), hash.finish()))
}

fn cache() -> Option<PathBuf> {
    let home = || Some(Path::new(&env::var_os("HOME")?).join(".cache").join("bramble"));
    env::var_os("BRAMBLE_CACHE").map(PathBuf::from).or_else(home)
}

/// Links or copies the cached archive into `out`.
fn share(kept: &Path, out: &Path) -> io::Result<()> {
    let (from, to) = (kept.join(ARCHIVE), out.join(ARCHIVE));
    let _ = fs::remove_file(&to);
    fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop))
}

/// Copies the archive from `out` to the cache. It gets its final name only when complete, so parallel builds do not
/// clash.
fn keep(out: &Path, kept: &Path) -> io::Result<()> {
    fs::create_dir_all(kept)?;
    let part = kept.join(format!("{ARCHIVE}.{}", std::process::id()));
    fs::copy(out.join(ARCHIVE), &part)?;
    fs::rename(&part, kept.join(ARCHIVE))
}

fn compile(version: &str, mut build: cc::Build, out: &Path) -> Result<(), String> {
    let failed = |why: io::Error| why.to_string();
    let list = fs::read_to_string("rocksdb_lib_sources.txt").map_err(failed)?;
    // librocksdb-sys has its own build_version.cc.
    let sources: Vec<_> =
        list.split_whitespace().filter(|source| *source != "util/build_version.cc").collect();
    let folder = out.join("groups");
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).map_err(failed)?;

    let mut rare = build.clone();
    // For Clang, `g` means 1; and Zig, which builds the packages, would take it for a debug build.
    let is_gcc = build.get_compiler().is_like_gnu();
    rare.opt_level_str(if is_gcc { RARE_OPT_LEVEL } else { "1" });

    let (frequent_sources, rare_sources): (Vec<_>, Vec<_>) =
        sources.iter().partition(|source| FREQUENT.iter().any(|prefix| source.starts_with(prefix)));
    let mut groups =
        write_groups(&folder, "frequent", &frequent_sources, GROUP_SOURCES, &build).map_err(failed)?;
    groups.extend(write_groups(&folder, "rare", &rare_sources, RARE_GROUP_SOURCES, &rare).map_err(failed)?);

    let begun = Instant::now();
    say(&format!("compiling RocksDB (librocksdb-sys {version}), once for this account: some minutes"));
    compile_groups(&groups)?;
    build.objects(groups.iter().map(Group::object)).file("build_version.cc").out_dir(&folder);
    build.try_compile("rocksdb").map_err(|why| why.to_string())?;
    say(&format!("RocksDB is compiled, after {} s", begun.elapsed().as_secs()));

    fs::rename(folder.join(ARCHIVE), out.join(ARCHIVE)).map_err(failed)?;
    fs::remove_dir_all(&folder).map_err(failed)
}

/// A file that includes several sources.
struct Group {
    file: PathBuf,
    compiler: cc::Tool,
}

impl Group {
    fn object(&self) -> PathBuf {
        self.file.with_extension("o")
    }

    fn compile(&self) -> Result<(), String> {
        let mut command = self.compiler.to_command();
        command.arg("-c").arg(&self.file).arg("-o").arg(self.object());

        match command.status() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("the compiler failed on {}: {status}", self.file.display())),
            Err(why) => Err(format!("cannot run the C++ compiler: {why}")),
        }
    }
}

/// Writes files that include the sources between them.
fn write_groups(
    folder: &Path,
    name: &str,
    sources: &[&str],
    group_size: usize,
    build: &cc::Build,
) -> io::Result<Vec<Group>> {
    let groups = sources.len().div_ceil(group_size);
    let write = |(number, group): (usize, &[&str])| {
        let text = group.iter().map(|source| include(source, folder)).collect::<io::Result<String>>()?;
        let file = folder.join(format!("{name}_{number}.cc"));
        fs::write(&file, text).map(|()| Group { file, compiler: build.get_compiler() })
    };
    sources.chunks(sources.len().div_ceil(groups)).enumerate().map(write).collect()
}

/// Returns the line that includes a source, or its patched copy in `folder`.
fn include(source: &str, folder: &Path) -> io::Result<String> {
    Ok(format!("#include \"{}\"\n", patch::path_of(source, folder)?.display()))
}

/// Compiles as many groups at a time as cargo has jobs, and prints the progress.
fn compile_groups(groups: &[Group]) -> Result<(), String> {
    let next = AtomicUsize::new(0);
    let finished = AtomicUsize::new(0);
    let work = || {
        while let Some(group) = groups.get(next.fetch_add(1, Ordering::Relaxed)) {
            group.compile()?;
            let count = finished.fetch_add(1, Ordering::Relaxed) + 1;
            say(&format!("compiling RocksDB: {count} of {} parts are done", groups.len()));
        }
        Ok(())
    };

    let jobs = cargo("NUM_JOBS").parse().unwrap_or(1);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("a worker does not panic"))
    })
}

/// Prints a message for the user who waits for cargo. Cargo shows a build script's output only when the script fails,
/// so this also writes to cargo's standard error, if that is a terminal or a pipe.
fn say(what: &str) {
    println!("{what}");
    let parent = std::os::unix::process::parent_id();
    let place = PathBuf::from(format!("/proc/{parent}/fd/2"));
    let Ok(target) = fs::read_link(&place) else { return };
    let target = target.to_string_lossy();
    if ["/dev/pts/", "/dev/tty", "pipe:"].iter().any(|kind| target.starts_with(kind)) {
        let told = OpenOptions::new().write(true).open(&place);
        // Clears the terminal line, on which cargo's progress bar stands.
        let clear = if target.starts_with("pipe:") { "" } else { "\r\x1b[K" };
        let _ = told
            .and_then(|mut place: File| place.write_all(format!("{clear}     Busy: {what}\n").as_bytes()));
    }
}

/// Returns a variable that cargo sets for build scripts, or an empty text.
fn cargo(name: &str) -> String {
    env::var(name).unwrap_or_default()
}
