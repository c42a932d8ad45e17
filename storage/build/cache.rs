//! A cache of compiled libraries that all builds of one user share.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::{env, io};

/// Puts the library `name` into `out_dir`. Unless the cache has it under `key`, calls `compile`
/// first, which must create the library in the empty directory that it is given.
pub(crate) fn fetch(
    key: &str,
    name: &str,
    out_dir: &Path,
    compile: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let (entry, lock) = match open_entry(key) {
        Ok(opened) => opened,
        Err(error) => {
            // Sandboxed builds often have no writable home directory.
            println!("cargo::warning=RocksDB is compiled without a cache ({error}); set XDG_CACHE_HOME to use one");
            return compile_into(out_dir, name, compile);
        }
    };
    // A concurrent build, such as an editor's, waits here and then finds the library.
    lock.lock()?;
    let (cached, wanted) = (entry.join(name), out_dir.join(name));
    if !cached.exists() {
        compile_into(&entry, name, compile)?;
    }
    // With a link or copy of its own, a target directory keeps working when the cache is deleted.
    // The old file is removed first because it may be a link to another entry.
    if wanted.exists() {
        fs::remove_file(&wanted)?;
    }
    fs::hard_link(&cached, &wanted).or_else(|_| fs::copy(&cached, &wanted).map(drop))
}

/// Creates the directory of a cache entry, and opens its lock file.
fn open_entry(key: &str) -> io::Result<(PathBuf, File)> {
    let root = env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .filter(|root| root.is_absolute())
        .or_else(|| Some(env::home_dir()?.join(".cache")))
        .ok_or_else(|| io::Error::other("there is no home directory"))?;
    let entry = root.join("raftkv/rocksdb").join(key);
    let lock = fs::create_dir_all(&entry)
        .and_then(|()| File::create(entry.join("lock")))
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", entry.display())))?;
    Ok((entry, lock))
}

/// The library appears under its name only when it is complete, so an interrupted build leaves
/// nothing that a later build would use.
fn compile_into(directory: &Path, name: &str, compile: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let unfinished = directory.join("unfinished");
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished)?;
    }
    fs::create_dir(&unfinished)?;
    compile(&unfinished)?;
    File::open(unfinished.join(name))?.sync_all()?;
    fs::rename(unfinished.join(name), directory.join(name))?;
    fs::remove_dir_all(unfinished)
}
