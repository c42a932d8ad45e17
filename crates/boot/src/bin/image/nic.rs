//! The virtio network card, as a device of smoltcp.

use crate::dma::Dma;
use alloc::vec::Vec;
use smoltcp::phy::{Device, DeviceCapabilities, Medium, RxToken, TxToken};
use smoltcp::time::Instant;
use smoltcp::wire::EthernetAddress;
use virtio_drivers::device::net::VirtIONet;
use virtio_drivers::transport::DeviceType;
use virtio_drivers::transport::pci::PciTransport;

const QUEUE_FRAMES: usize = 64;
const BUFFER_BYTES: usize = 2048;
const FRAME_BYTES_MAX: usize = 1514;

/// The first virtio network card.
pub struct Nic(VirtIONet<Dma, PciTransport, QUEUE_FRAMES>);

/// A frame that has arrived.
pub struct Received(Vec<u8>);

impl Nic {
    /// Finds the card, or stops the machine.
    pub fn find() -> Nic {
        let Some(transport) = crate::pci::open(DeviceType::Network, true) else {
            stop!("no network card: PCI bus 0 has no virtio card. Start QEMU with -device virtio-net-pci,netdev=ID.")
        };
        Nic(ok_or_stop(VirtIONet::new(transport, BUFFER_BYTES)))
    }

    /// Returns its hardware address.
    pub fn address(&self) -> EthernetAddress {
        EthernetAddress(self.0.mac_address())
    }

    /// Releases the interrupt line. Call it before receiving, so that a later frame raises it.
    pub fn acknowledge(&mut self) {
        self.0.ack_interrupt();
    }

    /// Returns whether a received frame is waiting.
    pub fn has_frame(&self) -> bool {
        self.0.can_recv()
    }
}

impl Device for Nic {
    type RxToken<'a> = Received;
    type TxToken<'a> = &'a mut Nic;

    fn receive(&mut self, _: Instant) -> Option<(Received, &mut Nic)> {
        if !self.has_frame() {
            return None;
        }
        let buffer = ok_or_stop(self.0.receive());
        let frame = Received(buffer.packet().to_vec());
        ok_or_stop(self.0.recycle_rx_buffer(buffer));
        Some((frame, self))
    }

    fn transmit(&mut self, _: Instant) -> Option<&mut Nic> {
        self.0.can_send().then_some(self)
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.medium = Medium::Ethernet;
        capabilities.max_transmission_unit = FRAME_BYTES_MAX;
        capabilities
    }
}

impl RxToken for Received {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, read: F) -> R {
        read(&self.0)
    }
}

impl TxToken for &mut Nic {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, bytes: usize, fill: F) -> R {
        let mut buffer = self.0.new_tx_buffer(bytes);
        let result = fill(buffer.packet_mut());
        ok_or_stop(self.0.send(buffer));
        result
    }
}

fn ok_or_stop<T>(result: virtio_drivers::Result<T>) -> T {
    result.unwrap_or_else(|error| stop!("failed network card: {error}. Check the card, then reset the machine."))
}
