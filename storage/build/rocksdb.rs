//! Compiles the RocksDB sources that are part of `librocksdb-sys`.
//!
//! The sources and preprocessor definitions are the ones that `librocksdb-sys` uses on Linux with
//! the features `lz4` and `zstd`. Compare them with its `build.rs` when you upgrade that crate.

use crate::variable;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The file that [`RocksDb::compile`] creates.
pub(crate) const LIBRARY: &str = "librocksdb.a";

/// Most of the time for a single source file goes into headers that all files share, so files are
/// compiled in groups of up to about this size. Larger groups need more memory and keep fewer cores busy.
const GROUP_BYTES_MAX: u64 = 1_000_000;

/// Sources that no read, write, flush or compaction of raftkv spends time in. They are compiled with
/// at most `-O1`, which takes less than half as long as `-O2`.
const RARELY_USED: [&str; 7] =
    ["options/", "table/cuckoo/", "table/plain/", "test_util/", "tools/", "trace_replay/", "utilities/"];

const DEFINITIONS: [&str; 12] = [
    "NDEBUG",
    "LZ4",
    "ZSTD",
    "HAVE_ALIGNED_NEW",
    "HAVE_UINT128_EXTENSION",
    "OS_LINUX",
    "ROCKSDB_PLATFORM_POSIX",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_SCHED_GETCPU_PRESENT",
    "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "ROCKSDB_FALLOCATE_PRESENT",
    "ROCKSDB_RANGESYNC_PRESENT",
];

/// Rust's target features with the compiler flags that enable RocksDB's code for them.
const FEATURE_FLAGS: [(&[&str], &str); 6] = [
    (&["sse4.2"], "-msse4.2"),
    (&["pclmulqdq"], "-mpclmul"),
    // RocksDB assumes that a processor with AVX has PCLMULQDQ.
    (&["avx2", "pclmulqdq"], "-mavx2"),
    (&["bmi1"], "-mbmi"),
    (&["lzcnt"], "-mlzcnt"),
    (&["crc", "aes"], "-march=armv8-a+crc+aes+crypto"),
];

/// The texts of C++ files that together include every source file.
#[derive(Hash)]
struct Groups {
    often_used: Vec<String>,
    rarely_used: Vec<String>,
}

/// The sources of RocksDB, and how to compile them.
pub(crate) struct RocksDb {
    /// The directory of the `librocksdb-sys` package.
    package: PathBuf,
    lz4_headers: PathBuf,
    zstd_headers: PathBuf,
    /// Has no include directories, because their paths differ between profiles.
    settings: cc::Build,
    /// The optimization level in `settings`.
    level: u32,
}

impl RocksDb {
    /// Finds the sources and headers through the variables that cargo passes on from dependencies.
    pub(crate) fn from_environment() -> io::Result<RocksDb> {
        if variable("CARGO_CFG_TARGET_OS")? != "linux" || variable("CARGO_CFG_TARGET_POINTER_WIDTH")? != "64" {
            return Err(io::Error::other("the shared build supports only 64-bit Linux"));
        }
        let mut settings = cc::Build::new();
        // Nothing else may depend on the profile. -O2 is the level of RocksDB's own release builds.
        let level = if variable("OPT_LEVEL")? == "0" { 0 } else { 2 };
        settings.cpp(true).std("c++20").opt_level(level).debug(false).warnings(false).cargo_metadata(false);
        settings.flag("-w").flag("-include").flag("cstdint");
        // GCC 15 and later would add checks to the C++ library in unoptimized builds only.
        settings.define("_GLIBCXX_NO_ASSERTIONS", "1");
        for definition in DEFINITIONS {
            settings.define(definition, "1");
        }
        let features = variable("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
        for (needed, flag) in FEATURE_FLAGS {
            if needed.iter().all(|needed| features.split(',').any(|feature| feature == *needed)) {
                settings.flag(flag);
            }
        }
        // cc reports the variables that it reads only together with its linker instructions.
        for name in ["CXX", "CXXFLAGS"] {
            println!("cargo::rerun-if-env-changed={name}");
        }
        Ok(RocksDb {
            package: variable("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?.into(),
            lz4_headers: variable("DEP_LZ4_INCLUDE")?.into(),
            zstd_headers: variable("DEP_ZSTD_INCLUDE")?.into(),
            settings,
            level,
        })
    }

    /// Returns a name that changes with everything that affects the compiled library.
    pub(crate) fn fingerprint(&self) -> io::Result<String> {
        let compiler = self.settings.try_get_compiler().map_err(io::Error::other)?;
        let version = compiler.to_command().arg("--version").output().map_err(|error| {
            io::Error::other(format!("{}: {error}; run `scripts/setup compiler`", compiler.path().display()))
        })?;
        let mut hasher = DefaultHasher::new();
        (variable("TARGET")?, version.stdout, compiler.args(), self.groups()?).hash(&mut hasher);
        fs::read(self.lz4_headers.join("lz4.h"))?.hash(&mut hasher);
        fs::read(self.zstd_headers.join("zstd.h"))?.hash(&mut hasher);
        // The directory's name contains the version, and a published version never changes.
        let package = self.package.file_name().unwrap_or_default().display();
        fs::read(self.package.join("build_version.cc"))?.hash(&mut hasher);
        Ok(format!("{package}-{:016x}", hasher.finish()))
    }

    /// Creates [`LIBRARY`] in `directory`.
    pub(crate) fn compile(&self, directory: &Path) -> io::Result<()> {
        let mut build = self.settings.clone();
        build.includes(["rocksdb", "rocksdb/include", "."].map(|path| self.package.join(path)));
        build.include(&self.lz4_headers).include(&self.zstd_headers).out_dir(directory);
        let with_files = |name: &str, groups: &[String]| -> io::Result<cc::Build> {
            let mut build = build.clone();
            for (number, group) in groups.iter().enumerate() {
                let path = directory.join(format!("{name}-{number}.cc"));
                fs::write(&path, group)?;
                build.file(path);
            }
            Ok(build)
        };
        let Groups { often_used, rarely_used } = self.groups()?;
        let mut objects = with_files("often", &often_used)?.try_compile_intermediates().map_err(io::Error::other)?;
        // The linker keeps the first copy of each inline function, so the `-O1` copies come last.
        let mut rest = with_files("rarely", &rarely_used)?;
        objects.extend(rest.opt_level(self.level.min(1)).try_compile_intermediates().map_err(io::Error::other)?);
        build.objects(objects).try_compile("rocksdb").map_err(io::Error::other)
    }

    fn groups(&self) -> io::Result<Groups> {
        let list = fs::read_to_string(self.package.join("rocksdb_lib_sources.txt"))?;
        let (rarely_used, often_used): (Vec<&str>, Vec<&str>) =
            list.split_whitespace().partition(|file| RARELY_USED.iter().any(|folder| file.starts_with(folder)));
        Ok(Groups { often_used: self.group(&often_used)?, rarely_used: self.group(&rarely_used)? })
    }

    /// Divides `files` into groups of about the same size.
    fn group(&self, files: &[&str]) -> io::Result<Vec<String>> {
        let mut sources = Vec::new();
        for file in files {
            // RocksDB's own build generates this file. The package has a copy at its top.
            let (file, folder) =
                if *file == "util/build_version.cc" { ("build_version.cc", ".") } else { (*file, "rocksdb") };
            sources.push((file, fs::metadata(self.package.join(folder).join(file))?.len()));
        }
        let total: u64 = sources.iter().map(|(_, bytes)| bytes).sum();
        let group_bytes = total.div_ceil(total.div_ceil(GROUP_BYTES_MAX));
        let (mut groups, mut bytes_before) = (Vec::new(), 0);
        for (file, bytes) in sources {
            if bytes_before >= groups.len() as u64 * group_bytes {
                groups.push(String::new());
            }
            *groups.last_mut().expect("the first file starts a group") += &format!(
                "#include \"{file}\"
"
            );
            bytes_before += bytes;
        }
        Ok(groups)
    }
}
