//! The thread that checks that the files for the next start exist, and that the disk still serves reads. The log
//! checks its own files (`log.rs`).

use super::space::is_stopped;
use crate::config::Configuration;
use crate::metrics::Metrics;
use crate::metrics::findings::Findings;
use crate::node::disk::own_files::IDENTITY;
use flume::Receiver;
use pki::revocation_list::RevocationLists;
use replica::consensus::shared_state::SharedState;
use rustix::io::Errno;
use std::cell::Cell;
use std::convert::Infallible;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use storage::state::{EngineError, RocksEngine};
use xxhash_rust::xxh3::xxh3_64;

const INTERVAL: Duration = Duration::from_secs(1);
/// Inodes are scarce if fewer than this many, and fewer than a tenth, are free.
const FREE_INODES_MIN: u64 = 10_000;

/// The data that the thread owns.
pub(crate) struct FileCheck {
    shared: Arc<SharedState>,
    findings: Arc<Findings>,
    metrics: Arc<Metrics>,
    data_dir: PathBuf,
    /// The contents of the identity file, which never change.
    identity: Option<Vec<u8>>,
    /// The certificates and keys that this start has found.
    pem_files: Vec<PathBuf>,
    crl: Option<PathBuf>,
    /// The hash of the last contents of `crl` that were intact, because parsing a long list takes time.
    intact_crl: Cell<Option<u64>>,
}

impl FileCheck {
    pub(crate) fn new(
        config: &Configuration,
        shared: Arc<SharedState>,
        findings: Arc<Findings>,
        metrics: Arc<Metrics>,
    ) -> FileCheck {
        let data_dir = config.node.data_dir.clone();
        let tls = config.tls.clone();
        let files = [tls.ca, tls.cert, tls.key, tls.api_cert, tls.api_key];
        let pem_files = files.into_iter().chain(tls.api_client_ca).filter(|file| file.is_file()).collect();
        let identity = fs::read(data_dir.join(IDENTITY)).ok();
        FileCheck {
            shared,
            findings,
            metrics,
            data_dir,
            identity,
            pem_files,
            crl: config.tls.crl.clone(),
            intact_crl: Cell::default(),
        }
    }

    /// Runs until the sender of `stop` is dropped.
    pub(crate) fn run(&self, stop: &Receiver<Infallible>) {
        while !is_stopped(stop, INTERVAL) {
            if let Err(error) = self.check_state(self.shared.reader().engine()) {
                self.findings.record(error.into());
            }
            let unusable_file = self.find_unusable_file();
            let free_inodes = self.scarce_inodes();
            let mut found = self.findings.lock();
            found.unusable_file = unusable_file;
            found.free_inodes = free_inodes;
        }
    }

    fn check_state(&self, engine: &RocksEngine) -> Result<(), EngineError> {
        let missing = engine.find_missing_file()?;
        let before = std::mem::replace(&mut self.findings.lock().missing, missing.clone());
        match (before, missing) {
            (None, Some(file)) => {
                tracing::error!(file = %file.display(), "a file of the state is missing or incomplete, so the next start would fail");
            }
            // A RocksDB compaction can rewrite a deleted file that is still open.
            (Some(_), None) => tracing::info!("the state has all the files that it needs again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        // Requests may not touch a failing disk for a long time, because the data that they use is cached.
        let tables = engine.table_files()?;
        let Some((table, bytes)) = tables.get(rand::random_range(0..tables.len().max(1))) else { return Ok(()) };
        let began = Instant::now();
        let read =
            self.metrics.vitals.read.during(|| File::open(table)?.read_at(&mut [0], rand::random_range(0..=*bytes)));
        self.metrics.vitals.read_times.record(began);
        if let Err(error) = read
            && !matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::MFILE | Errno::NFILE))
        {
            self.findings.record_read_error(format!("{}: {error}", table.display()));
        }
        Ok(())
    }

    fn find_unusable_file(&self) -> Option<String> {
        let is_unchanged = |contents: &[u8]| self.identity.as_ref().is_none_or(|identity| identity == contents);
        describe_fault(&self.data_dir.join(IDENTITY), is_unchanged)
            .or_else(|| self.pem_files.iter().find_map(|file| describe_fault(file, is_pem)))
            .or_else(|| describe_fault(self.crl.as_ref()?, |contents| self.is_crl(contents)))
    }

    fn is_crl(&self, contents: &[u8]) -> bool {
        let hash = Some(xxh3_64(contents));
        let is_intact = self.intact_crl.get() == hash || RevocationLists::parse(contents).is_ok();
        self.intact_crl.set(hash.filter(|_| is_intact));
        is_intact
    }

    /// A file system without a limit reports zero inodes.
    fn scarce_inodes(&self) -> Option<u64> {
        let volumes =
            ["state", "wal"].into_iter().filter_map(|name| rustix::fs::statvfs(self.data_dir.join(name)).ok());
        volumes.filter(|it| it.f_favail < FREE_INODES_MIN.min(it.f_files / 10)).map(|it| it.f_favail).min()
    }
}

fn describe_fault(file: &Path, is_intact: impl Fn(&[u8]) -> bool) -> Option<String> {
    match pki::small_file::read(file) {
        Ok(contents) => (!is_intact(&contents)).then(|| format!("{} is incomplete or damaged", file.display())),
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => None,
        Err(error) => Some(format!("{}: {error}", file.display())),
    }
}

/// A renewal replaces these files, so their contents cannot be compared with those at the start.
fn is_pem(contents: &[u8]) -> bool {
    let text = String::from_utf8_lossy(contents);
    let sections = text.matches("-----BEGIN ").count();
    sections > 0 && sections == text.matches("-----END ").count()
}
