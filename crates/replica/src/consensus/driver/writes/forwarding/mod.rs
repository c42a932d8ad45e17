//! Forwards batches of encoded commands from a follower to the leader
//! (`docs/decisions/0031-forwarded-batches.md`).
//!
//! The follower numbers its commands, and sends them to the leader of one term. That leader proposes
//! each number at most once, and only in that term. The command keeps its tag in the log, so the
//! follower finds the outcome when it applies the entry. The leader responds only if it *declines* a
//! command. A command therefore ends in one of these ways:
//!
//! | the follower | so the command |
//! |---|---|
//! | applies an entry with the command's tag | has that outcome |
//! | hears that the leader has declined it | was not applied, and is refused with "not the leader" |
//! | applies an entry of a later term first | was not applied, and is refused in the same way |
//! | installs a snapshot, stops, or has waited too long | has an unknown outcome |
//!
//! The follower stops waiting for a renewal as soon as its leader changes or its state gets old. It
//! stops waiting for any other repeatable command once it is too far behind to forward new commands.
//!
//! Messages may be lost, duplicated and reordered. The leader declines every number that a later
//! message has overtaken, and a follower that has waited for a while sends an empty message for that
//! purpose.
//!
//! Not covered: the reason for declining. The caller of a refused write asks the leader directly
//! (`gate/forwarding.rs`), and learns the reason then.

mod follower;
mod held;
mod leader;
mod pending;

pub(in crate::consensus::driver) use follower::Outgoing;
pub(in crate::consensus::driver) use leader::Incoming;
pub use pending::PendingWrites;
