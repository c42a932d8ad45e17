//! Stores backups in a directory or in an S3-compatible bucket. In both cases, a file appears only
//! when it is complete.

use anyhow::{Context, bail, ensure};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig, WriteMultipart};
use pki::atomic_file::AtomicFile;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use tokio::runtime::Handle;
use transport::NewFolder;

/// The name prefix of a file that is still being written.
const UNFINISHED: &str = ".raftkv-backup-";
/// S3 requires parts of at least 5 MiB, and accepts at most 10,000 parts.
const PART_BYTES_MIN: u64 = 5 << 20;
const PARTS_MAX: u64 = 9_000;
const PARTS_IN_FLIGHT: usize = 2;
const RETRIES_MAX: usize = 6;

/// The directory or bucket that stores backups. Its methods block, and must be called in the
/// context of a Tokio runtime.
pub(super) enum Destination {
    Folder { path: PathBuf, _lock: File, _new: NewFolder },
    Bucket { store: AmazonS3, prefix: ObjectPath },
}

impl Destination {
    pub(super) fn open(to: &str, with_role: bool) -> anyhow::Result<Destination> {
        match to.split_once("://") {
            Some(("s3", bucket_and_prefix)) => Destination::bucket(bucket_and_prefix, with_role),
            Some(_) => bail!("expected a directory or s3://BUCKET/PREFIX; set the S3 server's address in AWS_ENDPOINT"),
            None => Destination::folder(to.into()),
        }
    }

    fn folder(path: PathBuf) -> anyhow::Result<Destination> {
        let new = NewFolder::create(&path)?;
        let lock = File::open(&path)?;
        // While this process holds the lock, any unfinished file belongs to a backup that was
        // killed.
        let is_locked = lock.lock().is_ok();
        let folder = Destination::Folder { path, _lock: lock, _new: new };
        for name in folder.list()?.iter().filter(|name| is_locked && name.starts_with(UNFINISHED)) {
            folder.remove(name)?;
        }
        Ok(folder)
    }

    fn bucket(bucket_and_prefix: &str, with_role: bool) -> anyhow::Result<Destination> {
        let (bucket, prefix) = bucket_and_prefix.split_once('/').unwrap_or((bucket_and_prefix, ""));
        ensure!(!bucket.is_empty(), "expected s3://BUCKET/PREFIX");
        let retry = RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() };
        let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
        // Without access keys, the library would query the cloud's metadata service, and would hang
        // on machines that have no such service.
        ensure!(
            with_role || builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_some(),
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --instance-role"
        );
        let is_plain =
            builder.get_config_value(&AmazonS3ConfigKey::Endpoint).is_some_and(|it| it.starts_with("http://"));
        ensure!(
            !is_plain || std::env::var_os("AWS_ALLOW_HTTP").is_some(),
            "the S3 endpoint does not use TLS; use https://, or set AWS_ALLOW_HTTP=true"
        );
        Ok(Destination::Bucket { store: builder.build()?, prefix: ObjectPath::parse(prefix)? })
    }

    /// Starts writing a file whose length is approximately `bytes`.
    pub(super) fn create(&self, name: &str, bytes: u64) -> anyhow::Result<Upload> {
        Ok(match self {
            Destination::Folder { path, .. } => Upload::File(AtomicFile::with_prefix(&path.join(name), UNFINISHED)?),
            Destination::Bucket { store, prefix } => {
                let upload = wait(store.put_multipart(&object(prefix, name)))?;
                let part_bytes = PART_BYTES_MIN.max(bytes / PARTS_MAX).try_into()?;
                Upload::Object(WriteMultipart::new_with_chunk_size(upload, part_bytes))
            }
        })
    }

    pub(super) fn read(&self, name: &str, out: &mut impl Write) -> anyhow::Result<()> {
        match self {
            Destination::Folder { path, .. } => {
                let mut file = File::open(path.join(name))?;
                // Read from the disk rather than the page cache. This is only a hint, so it may
                // fail.
                let _advised = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
                io::copy(&mut file, out)?;
            }
            Destination::Bucket { store, prefix } => {
                let object = object(prefix, name);
                let bytes = wait(store.head(&object))?.size;
                for start in (0..bytes).step_by(PART_BYTES_MIN as usize) {
                    out.write_all(&wait(store.get_range(&object, start..bytes.min(start + PART_BYTES_MIN)))?)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn list(&self) -> anyhow::Result<Vec<String>> {
        match self {
            Destination::Folder { path, .. } => {
                fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
            }
            Destination::Bucket { store, prefix } => {
                let objects = wait(store.list_with_delimiter(Some(prefix)))?.objects;
                Ok(objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
            }
        }
    }

    pub(super) fn remove(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Destination::Folder { path, .. } => fs::remove_file(path.join(name)).map_err(anyhow::Error::from),
            Destination::Bucket { store, prefix } => wait(store.delete(&object(prefix, name))).map_err(Into::into),
        }
        .with_context(|| format!("cannot remove {name}"))
    }
}

fn object(prefix: &ObjectPath, name: &str) -> ObjectPath {
    prefix.parts().chain([name.into()]).collect()
}

pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    Handle::current().block_on(future)
}

/// A file that is being written.
pub(super) enum Upload {
    File(AtomicFile),
    Object(WriteMultipart),
}

impl Upload {
    pub(super) fn publish(self) -> io::Result<()> {
        match self {
            Upload::File(file) => file.publish(),
            Upload::Object(parts) => Ok(wait(parts.finish()).map(drop)?),
        }
    }

    pub(super) fn abort(self) {
        if let Upload::Object(parts) = self {
            // The caller already has an error to report.
            let _aborted = wait(parts.abort());
        }
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Upload::File(file) => file.write(bytes),
            Upload::Object(parts) => {
                wait(parts.wait_for_capacity(PARTS_IN_FLIGHT))?;
                parts.write(bytes);
                Ok(bytes.len())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
