//! Signals that another process has sent to this process.
//!
//! The kernel sends the signal for Ctrl-C to every foreground process, so a child of this program
//! has already received it. A signal from a process, such as `kill`, reaches only this program.
//! `si_code` distinguishes the two cases, but tokio does not report it.

use rustix::process::Signal;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::iterator::{Handle, SignalsInfo};
use signal_hook::low_level::siginfo::Cause;
use std::io;
use tokio::sync::mpsc;

/// A stream of the signals that other processes send.
pub(crate) struct SentSignals {
    handle: Handle,
    sent: mpsc::UnboundedReceiver<Signal>,
}

impl SentSignals {
    /// Starts listening. From then on, these signals do not terminate this process, whoever sends
    /// them.
    pub(crate) fn listen(signals: &[Signal]) -> io::Result<SentSignals> {
        let mut signals = SignalsInfo::<WithOrigin>::new(signals.iter().map(|signal| signal.as_raw()))?;
        let handle = signals.handle();
        let (sender, sent) = mpsc::unbounded_channel();
        // The thread ends when the handle is closed.
        std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
            for origin in signals.forever().filter(|origin| !matches!(origin.cause, Cause::Kernel)) {
                if let Some(signal) = Signal::from_named_raw(origin.signal) {
                    // Fails when the receiver is gone.
                    let _sent = sender.send(signal);
                }
            }
        })?;
        Ok(SentSignals { handle, sent })
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) -> Option<Signal> {
        self.sent.recv().await
    }
}

impl Drop for SentSignals {
    fn drop(&mut self) {
        self.handle.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{getpid, kill_process};
    use std::time::Duration;

    #[tokio::test]
    async fn signals_of_a_process_are_received() {
        // A supervisor in another test would receive the signal too.
        let _children = crate::process::supervise::CHILDREN.lock().await;
        let mut signals = SentSignals::listen(&[Signal::USR1, Signal::USR2]).unwrap();
        for signal in [Signal::USR2, Signal::USR1, Signal::USR1] {
            kill_process(getpid(), signal).unwrap();
            let received = tokio::time::timeout(Duration::from_secs(20), signals.next()).await.unwrap();
            assert_eq!(received, Some(signal));
        }
    }
}
