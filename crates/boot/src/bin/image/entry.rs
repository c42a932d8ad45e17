//! The boot code that runs between the loader and Rust. The PVH boot protocol starts this code in
//! 32-bit protected mode without paging, with the address of the loader's start info structure in
//! `ebx`.
//!
//! The first 4 GiB are identity-mapped, and the upper half of that range, which contains the
//! devices, is not cached. SSE is enabled, because the prebuilt `core` library uses it.

core::arch::global_asm!(
    r#"
    // XEN_ELFNOTE_PHYS32_ENTRY tells the loader where to start.
    .pushsection .note.pvh, "a", @note
    .balign 4
    .long 4, 8, 18
    .asciz "Xen"
    .quad pvh_start
    .popsection

    .pushsection .bss.entry, "aw", @nobits
    .balign 4096
page_map:
    .skip 4096
page_pointers:
    .skip 4096
page_directories:
    .skip 4 * 4096
    .skip 256 * 1024
stack_top:
    .popsection

    // A null descriptor, 64-bit code, and data.
    .pushsection .rodata.entry, "a"
    .balign 8
segments:
    .quad 0, 0x00af9b000000ffff, 0x00cf93000000ffff
segments_pointer:
    .word 3 * 8 - 1
    .long segments
    .popsection

    .pushsection .text.entry, "ax"
    .code32
    .globl pvh_start
pvh_start:
    // A reset does not clear the memory.
    cld
    mov $bss_start, %edi
    mov $image_end, %ecx
    sub %edi, %ecx
    shr $2, %ecx
    xor %eax, %eax
    rep stosl

    // 3: present and writable. 0x80: a page of 2 MiB. 0x18: not cached.
    movl $page_pointers + 3, page_map
    .irp gib, 0, 1, 2, 3
    movl $page_directories + \gib * 4096 + 3, page_pointers + \gib * 8
    .endr
2:  mov %ecx, %eax
    shl $21, %eax
    or $0x83, %eax
    jns 3f
    or $0x18, %eax
3:  mov %eax, page_directories(, %ecx, 8)
    inc %ecx
    cmp $2048, %ecx
    jne 2b
    mov $page_map, %eax
    mov %eax, %cr3

    // CR4: PAE, OSFXSR, OSXMMEXCPT. EFER: long mode. CR0: PG, NE, ET, MP, PE.
    mov $0x620, %eax
    mov %eax, %cr4
    mov $0xc0000080, %ecx
    rdmsr
    or $0x100, %eax
    wrmsr
    mov $0x80000033, %eax
    mov %eax, %cr0
    lgdt segments_pointer
    ljmp $8, $4f

    .code64
4:  mov $16, %eax
    mov %eax, %ds
    mov %eax, %es
    mov %eax, %ss
    mov $stack_top, %esp
    mov %ebx, %edi
    call {start}
    .popsection
    "#,
    start = sym crate::start,
    options(att_syntax),
);
