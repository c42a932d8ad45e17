//! Finds virtio devices on PCI bus 0. The firmware has assigned their addresses and interrupts.

use crate::dma::Dma;
use virtio_drivers::transport::DeviceType;
use virtio_drivers::transport::pci::bus::{Command, ConfigurationAccess, DeviceFunction, PciRoot};
use virtio_drivers::transport::pci::{PciTransport, virtio_device_type};
use x86_64::instructions::port::Port;

const ADDRESS_PORT: u16 = 0xcf8;
const DATA_PORT: u16 = 0xcfc;
const INTERRUPT_LINE_REGISTER: u8 = 0x3c;

/// Returns the first device of this type. If `wakes` is set, its interrupts wake the processor.
pub fn open(kind: DeviceType, wakes: bool) -> Option<PciTransport> {
    let mut root = PciRoot::new(Ports);
    let (location, _) = root.enumerate_bus(0).find(|(_, info)| virtio_device_type(info) == Some(kind))?;
    let mut command = Command::MEMORY_SPACE | Command::BUS_MASTER;
    // Devices share interrupt lines. A device that is never served would keep the processor awake.
    command.set(Command::INTERRUPT_DISABLE, !wakes);
    root.set_command(location, command);
    if wakes {
        crate::interrupts::wake_on(Ports.read_word(location, INTERRUPT_LINE_REGISTER) as u8);
    }
    print_line!("pci {location}: virtio {kind:?}");
    let transport = PciTransport::new::<Dma, _>(&mut root, location);
    Some(transport.unwrap_or_else(|error| stop!("unusable device at {location}: {error} Attach a virtio 1.0 device.")))
}

/// The configuration space, through I/O ports.
struct Ports;

impl Ports {
    fn select(location: DeviceFunction, register: u8) -> Port<u32> {
        let address = u32::from_be_bytes([0x80, location.bus, location.device << 3 | location.function, register]);
        // SAFETY: this only selects a register, and no other thread can select another.
        unsafe { Port::new(ADDRESS_PORT).write(address) };
        Port::new(DATA_PORT)
    }
}

impl ConfigurationAccess for Ports {
    fn read_word(&self, location: DeviceFunction, register: u8) -> u32 {
        // SAFETY: reading the configuration space changes no memory.
        unsafe { Ports::select(location, register).read() }
    }

    fn write_word(&mut self, location: DeviceFunction, register: u8, data: u32) {
        // SAFETY: the driver writes only the registers of the device that it owns.
        unsafe { Ports::select(location, register).write(data) };
    }

    unsafe fn unsafe_clone(&self) -> Ports {
        Ports
    }
}
