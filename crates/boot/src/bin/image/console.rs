//! Output on the first serial port and on the VGA text screen. The top row of the screen is the
//! status, and messages scroll below it. There is no lock and no heap, so a panic can print too.

use core::fmt::{self, Write};
use uart_16550::{Config, Uart16550};
use x86_64::instructions::port::Port;

/// Prints one line.
macro_rules! print_line {
    ($($text:tt)*) => { $crate::console::message(format_args!($($text)*)) };
}

/// Prints why the machine cannot continue and what to do, and halts.
macro_rules! stop {
    ($($text:tt)*) => { $crate::console::halt(format_args!($($text)*)) };
}

const COM1: u16 = 0x3f8;
const SCREEN: *mut u16 = 0xb8000 as *mut u16;
const COLUMNS: usize = 80;
const CELLS: usize = 25 * COLUMNS;
const GREY_ON_BLACK: u8 = 0x07;
const WHITE_ON_BLUE: u8 = 0x1f;
const WHITE_ON_RED: u8 = 0x4f;

/// Sets up the serial port and clears the screen.
pub fn init() {
    // SAFETY: only this module uses the port, and there is one thread.
    if let Ok(mut port) = unsafe { Uart16550::new_port(COM1) } {
        // A machine without a serial port still has its screen.
        let _ = port.init(Config::default());
    }
    // SAFETY: this only sets the bit that hides the cursor, in register 10 of the VGA controller.
    unsafe { Port::<u16>::new(0x3d4).write(0x200a) };
    (0..CELLS).for_each(|cell| set(cell, glyph(b' ', GREY_ON_BLACK)));
}

/// Prints a line on the serial port and on the screen.
pub fn message(text: fmt::Arguments<'_>) {
    serial(text);
    let _ = Scrolling { column: COLUMNS }.write_fmt(text);
}

/// Prints the status on the serial port, and replaces the top row.
pub fn status(text: &str) {
    serial(format_args!("{text}"));
    top_row(text, WHITE_ON_BLUE);
}

/// Prints a last line, and halts until the next reset.
pub fn halt(text: fmt::Arguments<'_>) -> ! {
    top_row("stopped", WHITE_ON_RED);
    message(format_args!("stopped: {text}"));
    loop {
        // Interrupts are off, so the processor does not wake.
        x86_64::instructions::hlt();
    }
}

fn serial(text: fmt::Arguments<'_>) {
    let millis = crate::clock::now().as_nanos() / 1_000_000;
    let _ = write!(Serial, "[{:4}.{:03}] {text}\r\n", millis / 1000, millis % 1000);
}

fn top_row(text: &str, colour: u8) {
    (0..COLUMNS).for_each(|cell| set(cell, glyph(*text.as_bytes().get(cell).unwrap_or(&b' '), colour)));
}

fn glyph(byte: u8, colour: u8) -> u16 {
    u16::from_le_bytes([if byte.is_ascii_graphic() { byte } else { b' ' }, colour])
}

fn set(cell: usize, glyph: u16) {
    assert!(cell < CELLS);
    // SAFETY: the cell lies in the memory of the text screen, which nothing else uses.
    unsafe { SCREEN.add(cell).write_volatile(glyph) };
}

struct Serial;

impl Write for Serial {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        // SAFETY: only this module uses the port, and there is one thread.
        let mut port = unsafe { Uart16550::new_port(COM1) }.map_err(|_| fmt::Error)?;
        port.send_bytes_exact(text.as_bytes());
        Ok(())
    }
}

/// Writes in the bottom row, and scrolls when that is full.
struct Scrolling {
    column: usize,
}

impl Write for Scrolling {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for byte in text.bytes() {
            if self.column == COLUMNS {
                for cell in 2 * COLUMNS..CELLS {
                    // SAFETY: the cell lies in the memory of the text screen.
                    set(cell - COLUMNS, unsafe { SCREEN.add(cell).read_volatile() });
                }
                (CELLS - COLUMNS..CELLS).for_each(|cell| set(cell, glyph(b' ', GREY_ON_BLACK)));
                self.column = 0;
            }
            set(CELLS - COLUMNS + self.column, glyph(byte, GREY_ON_BLACK));
            self.column += 1;
        }
        Ok(())
    }
}
