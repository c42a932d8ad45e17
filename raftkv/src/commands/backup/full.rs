//! Stores one full backup.
//!
//! The snapshot is encrypted as it streams from the node to its destination, so an encrypted backup
//! never reaches a disk as plaintext.

use super::destination::{Destination, wait};
use super::names::BackupName;
use crate::commands::{Failure, progress_bar, tell, with_causes};
use anyhow::{Context, anyhow};
use backup::{Header, Recipients};
use client::Client;
use client::admin::snapshot::{ATTEMPTS_MAX, Download};
use protocol::proto::admin::SnapshotOptions;
use replica::errors::exit::CORRUPTION;
use std::io::{self, Write};
use xxhash_rust::xxh3::Xxh3;

/// The parameters of a full backup.
pub(super) struct FullBackup<'a> {
    pub(super) client: &'a Client,
    /// The destination, for messages.
    pub(super) to: &'a str,
    pub(super) recipients: Option<&'a Recipients>,
    /// Whether the stored file is read back.
    pub(super) check: bool,
}

impl FullBackup<'_> {
    /// Stores the backup, and tells the cluster. Each attempt calls `opened` before it stores anything.
    pub(super) fn store(
        &self,
        mut addresses: Vec<String>,
        destination: &mut Destination,
        mut opened: impl FnMut(&BackupName) -> anyhow::Result<()>,
    ) -> Result<BackupName, Failure> {
        let FullBackup { client, to, check, .. } = *self;
        let mut attempt = 1;
        let (name, hash) = loop {
            let mut download = wait(Download::open(client, &addresses, SnapshotOptions { stale: false, check: true }))?;
            let stored = self.copy(&mut download, destination, &mut opened);
            wait(download.close());
            match stored {
                Err(error) if error.is::<client::Error>() && attempt < ATTEMPTS_MAX => {
                    tell(&format!("{error}; restarting the download"));
                    addresses.rotate_left(1);
                }
                Err(error) if destination.drop_checksums_after(&error) => {
                    tell(&format!("{}; retrying without checksums, which some S3 servers reject", with_causes(&error)))
                }
                stored => {
                    break stored.with_context(|| format!("no backup was stored in {to}, and none was removed"))?;
                }
            }
            attempt += 1;
        };
        if check {
            let (file, mut stored) = (name.full(), Hashing(Xxh3::new(), io::sink()));
            let read = destination.reader(&file).and_then(|mut reader| io::copy(&mut reader, &mut stored));
            // If the file stayed, a later run would count it as a good backup.
            let read = read.inspect_err(|_| drop(destination.remove(&file)));
            read.with_context(|| {
                format!("cannot read {file} back to verify it, so it was removed; no older backup was removed")
            })?;
            if stored.0.digest128() != hash {
                destination.remove(&file)?;
                return Err(Failure::new(
                    CORRUPTION,
                    anyhow!("the new backup was corrupted in {to}; check that storage"),
                ));
            }
        }
        wait(client.record_backup(&addresses));
        writeln!(io::stdout(), "{}/{}", to.trim_end_matches('/'), name.full())?;
        Ok(name)
    }

    /// Returns the name of the new file, and the hash of its bytes.
    fn copy(
        &self,
        download: &mut Download,
        destination: &Destination,
        opened: &mut impl FnMut(&BackupName) -> anyhow::Result<()>,
    ) -> anyhow::Result<(BackupName, u128)> {
        let header = Header::read(&mut &download.header()[..])?;
        header.contents.cluster.parse::<pki::ClusterId>()?;
        let name = BackupName::new(&header.contents, self.recipients.is_some());
        opened(&name)?;
        let mut out = Hashing(Xxh3::new(), destination.create(&name.full(), header.file_bytes())?);
        let bar = progress_bar(header.file_bytes());
        let mut copy = |out: &mut dyn Write| {
            out.write_all(download.header())?;
            while let Some(block) = wait(download.next())? {
                out.write_all(&block)?;
                bar.inc(block.len() as u64);
            }
            anyhow::Ok(())
        };
        let written = match self.recipients {
            Some(recipients) => {
                recipients.encrypt(Some(header.lineage()), &mut out).map_err(Into::into).and_then(|mut encrypted| {
                    copy(&mut encrypted)?;
                    Ok(encrypted.finish().map(drop)?)
                })
            }
            None => copy(&mut out),
        };
        let Hashing(hash, upload) = out;
        if let Err(error) = written {
            upload.abort();
            return Err(error);
        }
        upload.publish()?;
        Ok((name, hash.digest128()))
    }
}

/// A writer that hashes the bytes that are written through it.
struct Hashing<W>(Xxh3, W);

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.write(bytes).inspect(|written| self.0.update(&bytes[..*written]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.1.flush()
    }
}
