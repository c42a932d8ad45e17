//! Memory for the virtio drivers. Devices see the same addresses as the processor.

use alloc::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use core::ptr::NonNull;
use virtio_drivers::{BufferDirection, Hal, PAGE_SIZE, PhysAddr};

/// The end of the address range that `entry.rs` maps.
const MAPPED_BYTES: u64 = 4 << 30;

/// Shares the heap with devices.
pub struct Dma;

// SAFETY: allocations are zeroed, aligned to a page and used by nothing else. Every address that is
// returned is mapped to itself.
unsafe impl Hal for Dma {
    fn dma_alloc(pages: usize, _: BufferDirection) -> (PhysAddr, NonNull<u8>) {
        // SAFETY: the layout has at least one page.
        let memory = unsafe { alloc_zeroed(layout(pages)) };
        (memory as PhysAddr, NonNull::new(memory).unwrap_or_else(|| handle_alloc_error(layout(pages))))
    }

    unsafe fn dma_dealloc(_: PhysAddr, memory: NonNull<u8>, pages: usize) -> i32 {
        // SAFETY: the caller passes the pointer that `dma_alloc` returned for this many pages.
        unsafe { dealloc(memory.as_ptr(), layout(pages)) };
        0
    }

    unsafe fn mmio_phys_to_virt(address: PhysAddr, bytes: usize) -> NonNull<u8> {
        if address + bytes as u64 > MAPPED_BYTES {
            stop!("unusable device: its registers are above 4 GiB. Start QEMU with -m 32 and fewer devices.");
        }
        NonNull::new(address as *mut u8).expect("the driver refuses a device without an address")
    }

    unsafe fn share(buffer: NonNull<[u8]>, _: BufferDirection) -> PhysAddr {
        buffer.cast::<u8>().as_ptr() as PhysAddr
    }

    unsafe fn unshare(_: PhysAddr, _: NonNull<[u8]>, _: BufferDirection) {}
}

fn layout(pages: usize) -> Layout {
    Layout::from_size_align(pages.max(1) * PAGE_SIZE, PAGE_SIZE).expect("a queue has few pages")
}
