//! The runtime support that compiled Rust expects from libc and std: a heap, a panic handler, and
//! memory functions.

use linked_list_allocator::LockedHeap;

/// Empty until `pvh.rs` has read the memory map.
#[global_allocator]
pub static HEAP: LockedHeap = LockedHeap::empty();

#[panic_handler]
fn panic(info: &core::panic::PanicInfo<'_>) -> ! {
    stop!("bug: {info}. Report this line, then reset the machine.")
}

// These functions are written in assembly, because the compiler would turn a Rust loop into a
// recursive call to the same function.
core::arch::global_asm!(
    r#"
    .globl memcpy, memmove, memset, memcmp, bcmp, strlen, rust_eh_personality, _Unwind_Resume
memmove:
    // Copying from the front is wrong only if the target starts inside the source.
    mov rax, rdi
    sub rax, rsi
    cmp rax, rdx
    jae memcpy
    mov rax, rdi
    lea rsi, [rsi + rdx - 1]
    lea rdi, [rdi + rdx - 1]
    mov rcx, rdx
    std
    rep movsb
    cld
    ret
memcpy:
    mov rax, rdi
    mov rcx, rdx
    shr rcx, 3
    rep movsq
    mov ecx, edx
    and ecx, 7
    rep movsb
    ret
memset:
    mov r8, rdi
    mov eax, esi
    mov rcx, rdx
    rep stosb
    mov rax, r8
    ret
memcmp:
bcmp:
    xor eax, eax
    mov rcx, rdx
    repe cmpsb
    je 2f
    movzx eax, byte ptr [rsi - 1]
    movzx ecx, byte ptr [rdi - 1]
    sub ecx, eax
    mov eax, ecx
2:  ret
strlen:
    mov rax, -1
3:  inc rax
    cmp byte ptr [rdi + rax], 0
    jne 3b
    ret
    // The prebuilt libraries refer to these two. Nothing unwinds, so they are never called.
rust_eh_personality:
_Unwind_Resume:
    ud2
    "#
);
