//! The virtio disk. The driver polls until each request is complete.

use crate::dma::Dma;
use alloc::string::ToString;
use raftkv_boot::disk::{Disk, DiskError};
use virtio_drivers::device::blk::VirtIOBlk;
use virtio_drivers::transport::DeviceType;
use virtio_drivers::transport::pci::PciTransport;

/// The first virtio disk.
pub struct Block(VirtIOBlk<Dma, PciTransport>);

impl Block {
    /// Finds the disk, or stops the machine.
    pub fn find() -> Block {
        let Some(transport) = crate::pci::open(DeviceType::Block, false) else {
            stop!("no disk: PCI bus 0 has no virtio disk. Start QEMU with -drive file=FILE,format=raw,if=virtio.")
        };
        let device = VirtIOBlk::new(transport).unwrap_or_else(|error| stop!("{}", failed(error)));
        if device.readonly() {
            stop!("read-only disk: a member must write its log. Attach the disk without readonly=on.");
        }
        Block(device)
    }
}

impl Disk for Block {
    fn sectors(&self) -> u64 {
        self.0.capacity()
    }

    fn read(&mut self, sector: usize, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.0.read_blocks(sector, buffer).map_err(failed)
    }

    fn write(&mut self, sector: usize, bytes: &[u8]) -> Result<(), DiskError> {
        self.0.write_blocks(sector, bytes).map_err(failed)
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        self.0.flush().map_err(failed)
    }
}

fn failed(error: virtio_drivers::Error) -> DiskError {
    DiskError::Failed { cause: error.to_string() }
}
