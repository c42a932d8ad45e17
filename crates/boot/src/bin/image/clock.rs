//! The time since boot, read from the HPET counter. Counting timer interrupts would lose time
//! whenever the machine is busy.

use raft::Instant;

/// PC chipsets and QEMU put the HPET here.
const HPET: usize = 0xfed0_0000;
const PERIOD_FEMTOS: usize = 0x04;
const CONFIGURATION: usize = 0x10;
const COUNTER_LOW: usize = 0xf0;
const COUNTER_HIGH: usize = 0xf4;
/// The specification allows at most 100 ns.
const PERIOD_FEMTOS_MAX: u32 = 100_000_000;

/// Starts the counter.
pub fn init() {
    if !(1..=PERIOD_FEMTOS_MAX).contains(&read(PERIOD_FEMTOS)) {
        stop!("no clock: the machine has no HPET. Start QEMU with -machine pc,hpet=on.");
    }
    // SAFETY: an HPET is present, and this bit only starts its counter.
    unsafe { ((HPET + CONFIGURATION) as *mut u32).write_volatile(1) };
}

/// Returns the time.
pub fn now() -> Instant {
    loop {
        // The two halves are read separately, and the lower half may overflow in between.
        let (high, low) = (read(COUNTER_HIGH), read(COUNTER_LOW));
        if high == read(COUNTER_HIGH) {
            let ticks = u128::from(high) << 32 | u128::from(low);
            return Instant::from_nanos((ticks * u128::from(read(PERIOD_FEMTOS)) / 1_000_000) as u64);
        }
    }
}

fn read(register: usize) -> u32 {
    // SAFETY: the address is mapped and aligned, and reading these registers changes nothing.
    unsafe { ((HPET + register) as *const u32).read_volatile() }
}
