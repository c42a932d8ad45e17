//! The disk interface that the log uses, and its errors.

use crate::settings::Identity;
use alloc::string::String;

/// The unit of reading and writing. A disk must write one sector entirely or not at all.
pub const SECTOR_BYTES: usize = 512;
/// The number of bytes that are used on a disk. Smaller disks are refused.
pub const DISK_BYTES: usize = 8 << 20;

/// A block device. Buffers are whole sectors.
pub trait Disk {
    /// Returns its size in sectors.
    fn sectors(&self) -> u64;
    /// Fills the buffer from `sector` on.
    fn read(&mut self, sector: usize, buffer: &mut [u8]) -> Result<(), DiskError>;
    /// Writes from `sector` on. Until the next flush, any of the sectors may be lost.
    fn write(&mut self, sector: usize, bytes: &[u8]) -> Result<(), DiskError>;
    /// Makes all earlier writes durable.
    fn flush(&mut self) -> Result<(), DiskError>;
}

/// Why a machine cannot use its disk. Each message ends with the next step.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DiskError {
    #[error("small disk: it has {bytes} bytes. Attach a disk of at least 8 MiB.")]
    Small { bytes: u64 },
    #[error("foreign disk: it holds other data, which was not changed. Attach this member's disk, or a blank one.")]
    Foreign,
    #[error("foreign disk: it belongs to {owner}. Attach this member's disk, or correct the command line.")]
    OtherMember { owner: Identity },
    #[error("foreign disk: it has format {version}. Start the image that wrote it.")]
    OtherFormat { version: u8 },
    #[error(
        "damaged disk: sector {sector} is corrupt. Keep the disk, and attach a blank one. \
         The other members, if there are any, will repair this member."
    )]
    Damaged { sector: usize },
    #[error(
        "blank disk: a single-member cluster has no other copy. Attach its disk, or create a new cluster with \
         raftkv-boot-format."
    )]
    BlankAndAlone,
    #[error("full disk: elections have used up the log's reserved space. Create a new cluster.")]
    Full,
    #[error("failed disk: {cause}. Check the disk, then reset the machine.")]
    Failed { cause: String },
}

/// A disk in memory, for creating disk images.
impl Disk for &mut [u8] {
    fn sectors(&self) -> u64 {
        (self.len() / SECTOR_BYTES) as u64
    }

    fn read(&mut self, sector: usize, buffer: &mut [u8]) -> Result<(), DiskError> {
        buffer.copy_from_slice(&self[sector * SECTOR_BYTES..][..buffer.len()]);
        Ok(())
    }

    fn write(&mut self, sector: usize, bytes: &[u8]) -> Result<(), DiskError> {
        self[sector * SECTOR_BYTES..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}
