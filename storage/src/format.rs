//! The format in effect: the features that members may write, because all members can read them.
//!
//! A feature that changes the contents of the log or the state is enabled only once every member
//! knows it. The row `format` of a state names the format in effect. A command in the log raises
//! the format one step at a time ([`Command::RaiseFormat`]). The leader proposes this command when
//! all members have reported that they know the next format. So the format in effect is the same on
//! every node at the same entry, it is in every snapshot, and it never goes back.
//!
//! If a command raises the format beyond the newest format that a program supports, the program
//! stops before it applies the command. The program also refuses to open a state with such a
//! format. In both cases it changes nothing, so a newer program can continue from the same point.
//! Until the format is raised, members can be downgraded to the older program.
//!
//! | format | adds |
//! |---|---|
//! | 2 | the first format |
//! | 3 | the leader's clock in batches; the cluster's time, which is the greatest one applied |
//! | 4 | transactions, leases, sessions, compaction; time by the leader's monotonic clock |
//! | 5 | users and roles; auditing |
//! | 6 | alarms; migration from etcd |
//! | 7 | the cut-over of a migration; its notes; copies that advance; deleting a user with its credentials; history in revision order; forwarded commands; cluster settings; quotas; owners of leases and sessions; the times of revisions; purges |
//! | 8 | holds; the cause of a compaction; the identity of a history; disputed clocks; promises; forwarded commands in sessions |
//!
//! [`Command::RaiseFormat`]: crate::payload::Command::RaiseFormat

/// The oldest format that this program reads. A new state starts with it.
pub const STATE_FORMAT_OLDEST: u32 = 2;

/// The newest format that this program knows.
pub const STATE_FORMAT: u32 = 8;

/// The first format in which batches carry a time.
pub const FORMAT_WITH_TIME: u32 = 3;

/// The first format with transactions, leases, sessions and compaction.
pub const FORMAT_WITH_TRANSACTIONS: u32 = 4;

/// The first format with users and roles.
pub const FORMAT_WITH_ACCESS: u32 = 5;

/// The first format in which auditing can be on.
pub const FORMAT_WITH_AUDIT: u32 = 5;

/// The first format with alarms and the migration from etcd.
pub(crate) const FORMAT_WITH_CONTROL: u32 = 6;

/// The first format that records the cut-over of a migration.
pub(crate) const FORMAT_WITH_CUT_OVER: u32 = 7;

/// The first format in which one command deletes a user and ends its credentials.
pub(crate) const FORMAT_WITH_USER_DELETION: u32 = 7;

/// The first format that stores superseded values in the order of their revisions.
pub(crate) const FORMAT_WITH_HISTORY_REFERENCES: u32 = 7;

/// The first format in which followers forward encoded commands, and report their backlog.
pub const FORMAT_WITH_FORWARDING: u32 = 7;

/// The first format with settings and leader priorities in the state, and with probes between voters.
pub const FORMAT_WITH_SETTINGS: u32 = 7;
/// The first format in which leases and sessions have owners.
pub const FORMAT_WITH_OWNERS: u32 = 7;

/// The first format in which revisions have times.
pub const FORMAT_WITH_TIMES: u32 = 7;

/// The first format with holds, with an identity of the history, and with disputed clocks.
pub const FORMAT_WITH_HOLDS: u32 = 8;

/// The first format in which leaders send promises, and followers forward commands in sessions.
pub const FORMAT_WITH_SHORTCUTS: u32 = 8;
