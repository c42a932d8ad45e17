//! Configures the two allocators of a node with little memory: mimalloc for Rust, and that of the C library
//! for RocksDB.

/// Makes both allocators return freed memory to the kernel at once.
pub(super) fn release_at_once() {
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    #[cfg(target_env = "gnu")]
    map_large_blocks();
}

/// By default, glibc raises its threshold to the largest block that was freed, and keeps smaller blocks in
/// an arena for each thread. With values of 8 MB, those arenas grow to more than 200 MiB.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "mallopt has no safe wrapper")]
fn map_large_blocks() {
    const MAPPED_BYTES_MIN: libc::c_int = 256 << 10;
    // SAFETY: the function takes two integers and locks the allocator. If it fails, the default stays.
    unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN) };
}
