//! The data that the loader passes: the command line and the memory map (Xen's `hvm_start_info`).

use alloc::string::String;
use core::ffi::{CStr, c_char};

const MAGIC: u32 = 0x336e_c578;
const RAM: u32 = 1;
/// Enough for a full log of the longest entries, with its keys.
const HEAP_BYTES_MIN: u64 = 20 << 20;
/// Higher addresses are mapped for devices.
const HEAP_END_MAX: u64 = 2 << 30;
const COMMAND_LINE_BYTES_MAX: usize = 256;

#[repr(C)]
struct StartInfo {
    magic: u32,
    version: u32,
    _flags_and_modules: [u64; 2],
    command_line: u64,
    _acpi: u64,
    regions: u64,
    region_count: u32,
}

#[repr(C)]
struct Region {
    start: u64,
    bytes: u64,
    kind: u32,
}

unsafe extern "C" {
    /// Set by `image.ld`.
    static image_end: u8;
}

/// Initializes the heap with the memory after the image, and returns the command line.
///
/// # Safety
/// `start_info` must come from the loader, and the memory outside the image must be unused.
pub unsafe fn take_over(start_info: u32) -> String {
    // SAFETY: guaranteed by the caller. The loader need not align it.
    let info = unsafe { (start_info as usize as *const StartInfo).read_unaligned() };
    if info.magic != MAGIC || info.version < 1 {
        stop!("no memory map: the loader does not support PVH version 1. Start the image with QEMU's -kernel.");
    }
    // The loader may have put the command line where the heap will be, so it is copied first.
    let mut line = [0; COMMAND_LINE_BYTES_MAX];
    let given = match info.command_line {
        0 => &[],
        // SAFETY: the loader passes a string that ends with a zero byte.
        address => unsafe { CStr::from_ptr(address as *const c_char) }.to_bytes(),
    };
    let Some(line) = line.get_mut(..given.len()) else {
        stop!("bad command line: it is too long. Use at most {COMMAND_LINE_BYTES_MAX} bytes.")
    };
    line.copy_from_slice(given);

    let start = &raw const image_end as u64;
    let bytes = (0..info.region_count as usize)
        // SAFETY: the loader passes this many regions.
        .map(|at| unsafe { (info.regions as *const Region).add(at).read_unaligned() })
        .find(|region| region.kind == RAM && (region.start..region.start + region.bytes).contains(&start))
        .map_or(0, |region| (region.start + region.bytes).min(HEAP_END_MAX) - start);
    if bytes < HEAP_BYTES_MIN {
        stop!("too little memory: {} MiB are free. Start QEMU with -m 32.", bytes >> 20);
    }
    // SAFETY: this is mapped RAM after the image, and the loader's data is not read again.
    unsafe { crate::runtime::HEAP.lock().init(start as *mut u8, bytes as usize) };
    String::from_utf8_lossy(line).into_owned()
}
