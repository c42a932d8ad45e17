//! Notices a single key press while a command shows a view that updates itself.

use super::confirmation::can_ask;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};
use std::io;
use std::time::Duration;

/// A read that blocked in a thread would outlive the command in `raftkv-cli shell`, so the keyboard is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Restores the settings of the terminal when it is dropped.
struct Unbuffered(Termios);

/// Completes when the person at the terminal presses `q`, and never without a terminal.
pub(crate) async fn quit_pressed() {
    let Some(_unbuffered) = Unbuffered::start() else { return std::future::pending().await };
    loop {
        let mut key = [0];
        // After Ctrl-Z, the shell may have reset the terminal, and a read would block.
        let is_unbuffered = || tcgetattr(io::stdin()).is_ok_and(|now| !now.local_modes.contains(LocalModes::ICANON));
        match (can_ask() && is_unbuffered()).then(|| rustix::io::read(io::stdin(), &mut key)) {
            Some(Ok(1)) if key.eq_ignore_ascii_case(b"q") => return,
            Some(Ok(1)) => tokio::task::yield_now().await,
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

impl Unbuffered {
    fn start() -> Option<Unbuffered> {
        let before = tcgetattr(io::stdin()).ok().filter(|_| can_ask())?;
        let mut unbuffered = before.clone();
        unbuffered.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        // With these two values, a read returns at once if no key was pressed.
        unbuffered.special_codes[SpecialCodeIndex::VMIN] = 0;
        unbuffered.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(io::stdin(), OptionalActions::Now, &unbuffered).ok()?;
        Some(Unbuffered(before))
    }
}

impl Drop for Unbuffered {
    fn drop(&mut self) {
        // If this fails, the terminal is gone.
        let _restored = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
