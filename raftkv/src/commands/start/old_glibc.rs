//! Lets the server load with the C library of RHEL 9.

/// The C++ library of GCC 12 refers to this function, which glibc has only since version 2.36. `build.rs` links that
/// library statically, so the reference ends here instead.
#[expect(unsafe_code, reason = "the symbol must have the name that the C++ library refers to")]
// SAFETY: the signature and the meaning are those of glibc's function.
#[unsafe(no_mangle)]
extern "C" fn arc4random() -> u32 {
    rand::random()
}
