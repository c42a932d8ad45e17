/* The image lies at 1 MiB, above the memory of the firmware. The heap follows it. */
ENTRY(pvh_start)

PHDRS {
    code PT_LOAD;
    data PT_LOAD;
    note PT_NOTE;
}

SECTIONS {
    . = 1M;
    .note : { KEEP(*(.note.pvh)) } :code :note
    .text : { *(.text .text.*) } :code
    .rodata : { *(.rodata .rodata.*) } :code
    .data : ALIGN(4K) { *(.data .data.*) *(.got .got.*) } :data
    .bss : ALIGN(4K) {
        bss_start = .;
        *(.bss .bss.*)
        . = ALIGN(4K);
        image_end = .;
    } :data
    /DISCARD/ : { *(.eh_frame*) *(.gcc_except_table*) *(.note.*) }
}
