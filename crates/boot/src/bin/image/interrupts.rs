//! Halts the processor until the timer or the network card wakes it, and reports CPU exceptions.
//!
//! The code is compiled for Linux, so it keeps data in the red zone below the stack pointer and in
//! SSE registers. An interrupt would overwrite the red zone, and a handler written in Rust would
//! overwrite the SSE registers. Interrupts are therefore enabled only inside [`sleep`], and their
//! handler is assembly that changes no register.

use alloc::boxed::Box;
use core::arch::{asm, global_asm};
use pic8259::ChainedPics;
use x86_64::VirtAddr;
use x86_64::instructions::port::Port;
use x86_64::structures::DescriptorTablePointer;
use x86_64::structures::idt::{Entry, HandlerFunc};

const EXCEPTIONS: u8 = 32;
const LINES: u8 = 16;
const TIMER_LINE: u8 = 0;
/// The second interrupt controller is connected to this line of the first.
const CASCADE_LINE: u8 = 2;
const PIT_HERTZ: u32 = 1_193_182;
const TICKS_PER_SECOND: u32 = 50;
/// The distance between the entry points of two exceptions.
const EXCEPTION_ENTRY_BYTES: u64 = 16;

global_asm!(
    r#"
    .globl on_interrupt, exception_entries
on_interrupt:
    // End of interrupt, to both controllers.
    push rax
    mov al, 0x20
    out 0xa0, al
    out 0x20, al
    pop rax
    // Return with interrupts off: the card holds its line until the loop has served it.
    btr qword ptr [rsp + 16], 9
    iretq

    .balign {entry_bytes}
exception_entries:
    .set exception_vector, 0
    .rept {exceptions}
    .balign {entry_bytes}
    mov edi, offset exception_vector
    jmp 2f
    .set exception_vector, exception_vector + 1
    .endr
2:  mov rsi, [rsp]
    mov rdx, [rsp + 8]
    and rsp, -16
    cld
    call {on_exception}
    "#,
    entry_bytes = const EXCEPTION_ENTRY_BYTES,
    exceptions = const EXCEPTIONS,
    on_exception = sym on_exception,
);

unsafe extern "C" {
    static on_interrupt: u8;
    static exception_entries: u8;
}

/// Installs the handlers and starts the timer.
pub fn init() {
    let table = Box::leak(Box::new([Entry::<HandlerFunc>::missing(); (EXCEPTIONS + LINES) as usize]));
    for (vector, entry) in (0..).zip(table.iter_mut()) {
        let address = if vector < u64::from(EXCEPTIONS) {
            &raw const exception_entries as u64 + vector * EXCEPTION_ENTRY_BYTES
        } else {
            &raw const on_interrupt as u64
        };
        // SAFETY: the address is one of the handlers above.
        unsafe { entry.set_handler_addr(VirtAddr::new(address)) };
    }
    let pointer = DescriptorTablePointer { limit: size_of_val(table) as u16 - 1, base: VirtAddr::from_ptr(table) };
    let [low, high] = ((PIT_HERTZ / TICKS_PER_SECOND) as u16).to_le_bytes();
    // SAFETY: the table is never freed, and has a handler for every line of the controllers. The
    // ports are those of the PIT, whose channel 0 becomes a rate generator.
    unsafe {
        x86_64::instructions::tables::lidt(&pointer);
        let mut controllers = ChainedPics::new_contiguous(EXCEPTIONS);
        controllers.initialize();
        controllers.write_masks(!(1 << TIMER_LINE | 1 << CASCADE_LINE), !0);
        Port::<u8>::new(0x43).write(0x34);
        Port::<u8>::new(0x40).write(low);
        Port::<u8>::new(0x40).write(high);
    }
}

/// Lets an interrupt line wake the processor. A device without an interrupt line is served at the
/// next timer tick.
pub fn wake_on(line: u8) {
    if line >= LINES {
        return;
    }
    // SAFETY: every line has a handler, and nothing else uses the controllers at the same time.
    unsafe {
        let mut controllers = ChainedPics::new_contiguous(EXCEPTIONS);
        let [first, second] = (u16::from_le_bytes(controllers.read_masks()) & !(1 << line)).to_le_bytes();
        controllers.write_masks(first, second);
    }
}

/// Halts until the next interrupt, or returns at once if one is pending.
pub fn sleep() {
    // SAFETY: without `nostack`, the compiler keeps nothing in the red zone across this block.
    // `sti` takes effect after `hlt` has begun, so no interrupt is missed.
    unsafe { asm!("sti", "hlt", "cli") };
}

/// Some exceptions push an error code before the address of the instruction, so both are shown.
extern "C" fn on_exception(vector: u32, first: u64, second: u64) -> ! {
    stop!("bug: exception {vector}, stack {first:#x} {second:#x}. Report this line, then reset the machine.")
}
