//! Cost limits: bounds how many expensive commands are in the log, so that other writes do not wait
//! long for them.
//!
//! Two classes of commands are limited: commands of unknown cost, and large commands.
//!
//! A command that returns or rewrites values, reads ranges or revokes leases may be a hundred bytes
//! long and take a tenth of a second, and every write behind it in the log waits. Its real cost is
//! known only after it is applied ([`Work`]). These commands are divided into three *kinds*:
//! commands that work on values, on ranges, and on leases. The average cost of the recent commands
//! of one kind is the estimate for the next command of that kind. A single estimate may be wrong,
//! but the sum of the estimates predicts how long the log will take to apply.
//!
//! Each kind has its own limit. Commands enter the log as long as their estimated total stays below
//! [`LIMIT_TIME`]. Whatever the estimates are, one command may always enter, and the number of
//! commands in the log has a fixed maximum. The remaining commands are queued here, outside the
//! log, while other writes overtake them. A hundred range deletes from one client therefore delay
//! other clients only by the cost of the few deletes that are in the log. A command that waits too
//! long is rejected, and was certainly not applied.
//!
//! If there are no recent commands of a kind, only a few commands of that kind are admitted until
//! the first of them has been applied.
//!
//! The limits are shared by all clients, but each [`Rank`] has its own queues, and a better rank goes
//! first. Commands that revoke leases have their own limit, so that no range read delays
//! the release of a lock.
//!
//! *Large* writes, of more than 32 KiB, have a limit as well, whatever their kind.
//! Otherwise a lease with a time to live of a second or two would expire while a client saturates
//! the disk. Among the large commands that the other limits admit, the oldest goes first, because a
//! very large command would otherwise starve while smaller commands overtake it.
//!
//! All other commands wait here only while the window (`window.rs`) is full.
//!
//! Invariants: the cost of a command that entered the log is subtracted from the totals exactly
//! once. Commands in one queue stay in order.

use super::ranks::Rank;
use super::rests::oversized_bytes;
use crate::consensus::driver::DriverSizes;
use crate::consensus::driver::WriteRequest;
use raft::Instant;
use std::collections::VecDeque;
use std::ops::AddAssign;
use std::time::Duration;
use storage::internal::{EncodedCommand, WorkKind};
use storage::state::{Tally, Work};

/// The estimated time for all commands of one kind in the log.
pub(crate) const LIMIT_TIME: Duration = Duration::from_millis(500);

/// A command that waits longer is refused. This is shorter than a client's first retry, so the
/// client learns for certain that it was not applied.
const WAIT_TIME_MAX: Duration = Duration::from_millis(800);

/// The same for a command that only waits for the window. Admission refuses most of those at once.
const WINDOW_WAIT_TIME_MAX: Duration = Duration::from_secs(2);
/// The work of any command in addition to its bytes, expressed in bytes.
const COMMAND_WEIGHT: u64 = 256;
/// The most estimated work that counts for a command's weight. An estimate is shared by all callers and
/// starts out high, so it would make a caller that takes a single lock look heavy.
const EXPECTED_WEIGHT_MAX: u64 = 16 << 10;
/// The most bytes of large commands that wait here. They use part of the memory for requests.
const WAITING_BYTES_MAX: u64 = 128 << 20;

/// The estimated work in bytes if there are no recent commands of the kind.
const VALUES_EXPECTED: u64 = 1 << 20;
const RANGES_EXPECTED: u64 = 2 << 20;
const LEASES_EXPECTED: u64 = 512 << 10;
/// The most commands of a kind in the log, however cheap they seem: estimates may be wrong.
const VALUES_IN_LOG_MAX: u64 = 512;
const RANGES_IN_LOG_MAX: u64 = 32;
const LEASES_IN_LOG_MAX: u64 = 128;

/// This many of the smallest large writes may always be in the log, because a slow disk can only be
/// measured under load.
const LARGE_IN_LOG_MIN: u64 = 64;

/// How long an estimate is valid.
const ESTIMATE_TTL: Duration = Duration::from_secs(30);
/// An estimate has the weight of this many commands, or of one if the new commands cost more.
const KNOWN_COMMANDS: u64 = 8;

/// The cost of one write, or of several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cost {
    /// Bytes of the commands.
    bytes: u64,
    /// The estimated work beyond that.
    expected: u64,
    /// The number of commands of each kind.
    commands: [u64; KINDS],
    /// The part of `bytes` in large commands.
    large: u64,
    /// What the commands count for in the window and in the ranks, in bytes.
    pub(super) weight: u64,
    /// The part of `weight` in renewals.
    pub(super) renewals: u64,
    /// The bytes of the largest command whose caller must rest, and when the first of them has entered the log.
    pub(super) largest_yielding: u64,
    pub(super) yielding_since: Option<Instant>,
    /// When the last command has entered the log, and the weight of the log including that command.
    pub(super) entered: Option<(Instant, u64)>,
}

impl Cost {
    /// Returns the estimated total, for admission control.
    pub(crate) fn total(self) -> u64 {
        self.bytes.saturating_add(self.expected)
    }

    pub(crate) fn weight(self) -> u64 {
        self.weight
    }

    /// Returns the same cost for a write that enters the log now, and whose caller must or need not rest.
    pub(crate) fn of_caller(self, now: Instant, must_rest: bool) -> Cost {
        if must_rest { Cost { largest_yielding: self.bytes, yielding_since: Some(now), ..self } } else { self }
    }

    /// Returns the actual total, given the work that applying the commands took.
    pub(crate) fn actual_total(self, work: Work) -> u64 {
        self.bytes.saturating_add(work.bytes())
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Cost) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.expected = self.expected.saturating_add(other.expected);
        self.large = self.large.saturating_add(other.large);
        self.weight += other.weight;
        self.renewals += other.renewals;
        self.largest_yielding = self.largest_yielding.max(other.largest_yielding);
        self.yielding_since = self.yielding_since.or(other.yielding_since);
        self.entered = other.entered.or(self.entered);
        for (count, more) in self.commands.iter_mut().zip(other.commands) {
            *count += more;
        }
    }
}

const KINDS: usize = WorkKind::UNKNOWN_COST.len();

/// Counts the expensive commands in the log, and queues further commands until they are within the
/// limits.
pub(crate) struct CostLimits {
    /// In the order of [`WorkKind::UNKNOWN_COST`].
    kinds: [KindLimit; KINDS],
    /// A larger write counts as large.
    large_bytes: u64,
    oversized_bytes: u64,
    /// Bytes of large commands in the log.
    large_in_log: u64,
    queues: Vec<Queue>,
    /// Bytes of large commands in all queues.
    waiting_bytes: u64,
    /// The number of commands in all queues.
    waiting: usize,
}

/// The queued commands of one rank and kind. Large and oversized commands have their own queues, so that
/// smaller commands do not wait behind them.
struct Queue {
    rank: Rank,
    /// The index of the kind; `None` for commands of known cost.
    kind: Option<usize>,
    is_large: bool,
    is_oversized: bool,
    /// The queued commands, with their arrival times.
    waiting: VecDeque<(Instant, WriteRequest)>,
    bytes: u64,
}

impl Queue {
    /// Whether only the window keeps these commands waiting.
    fn is_ordinary(&self) -> bool {
        self.kind.is_none() && !self.is_large
    }
}

/// The first command of a queue.
struct Head {
    queue: usize,
    rank: Rank,
    since: Instant,
    cost: Cost,
}

struct KindLimit {
    in_log: u64,
    in_log_max: u64,
    expected: Expected,
}

impl CostLimits {
    /// Starts with no commands in the log or waiting.
    pub(crate) fn new(sizes: &DriverSizes) -> CostLimits {
        let kinds = [
            KindLimit::new(VALUES_IN_LOG_MAX, VALUES_EXPECTED),
            KindLimit::new(RANGES_IN_LOG_MAX, RANGES_EXPECTED),
            KindLimit::new(LEASES_IN_LOG_MAX, LEASES_EXPECTED),
        ];
        let mut queues = Vec::new();
        for rank in (0..=Rank::LAST.0).map(Rank) {
            for (is_large, is_oversized) in [(false, false), (true, false), (true, true)] {
                let queue = |kind| Queue { rank, kind, is_large, is_oversized, waiting: VecDeque::new(), bytes: 0 };
                queues.extend((0..KINDS).map(Some).chain([None]).map(queue));
            }
        }
        CostLimits {
            kinds,
            large_bytes: sizes.large_write_bytes,
            oversized_bytes: oversized_bytes(sizes),
            large_in_log: 0,
            queues,
            waiting: 0,
            waiting_bytes: 0,
        }
    }

    /// The estimated cost of a command.
    pub(crate) fn cost(&self, now: Instant, command: &EncodedCommand) -> Cost {
        let mut cost = Cost { bytes: command.bytes_len() as u64, ..Cost::default() };
        if let Some(kind) = command.work_kind().index() {
            cost.expected = self.kinds[kind].expected.at(now);
            cost.commands[kind] = 1;
        }
        if cost.bytes > self.large_bytes {
            cost.large = cost.bytes;
        }
        cost.weight = cost.bytes + COMMAND_WEIGHT + cost.expected.min(EXPECTED_WEIGHT_MAX);
        cost.renewals = if command.is_renewal() { cost.weight } else { 0 };
        cost
    }

    /// Whether a command must be queued even if the window has capacity.
    pub(crate) fn is_limited(cost: Cost) -> bool {
        cost.large > 0 || cost.commands != [0; KINDS]
    }

    /// Returns the bytes of the commands that wait only for the window, and would enter before a new command
    /// of this rank.
    pub(crate) fn bytes_ahead_of(&self, rank: Rank) -> u64 {
        if self.waiting == 0 {
            return 0;
        }
        self.queues.iter().filter(|queue| queue.is_ordinary() && queue.rank <= rank).map(|queue| queue.bytes).sum()
    }

    /// Queues a command. Returns it if the queue is full.
    pub(crate) fn enqueue(&mut self, now: Instant, rank: Rank, request: WriteRequest) -> Option<WriteRequest> {
        let bytes = request.command.bytes_len() as u64;
        let (kind, is_large) = (request.command.work_kind().index(), bytes > self.large_bytes);
        if is_large {
            // A flood must not take the capacity that light callers need.
            let bytes_max =
                if rank == Rank::LAST { WAITING_BYTES_MAX } else { WAITING_BYTES_MAX + WAITING_BYTES_MAX / 4 };
            if self.waiting_bytes + bytes > bytes_max {
                return Some(request);
            }
            self.waiting_bytes += bytes;
        }
        let class = (rank, kind, is_large, is_large && bytes > self.oversized_bytes);
        let queue = self.queues.iter_mut().find(|it| (it.rank, it.kind, it.is_large, it.is_oversized) == class);
        let queue = queue.expect("there is a queue for every command");
        queue.waiting.push_back((now, request));
        queue.bytes += bytes;
        self.waiting += 1;
        None
    }

    /// Dequeues a command that may enter the log: its kind is below its limit, given the work that
    /// can be processed in [`LIMIT_TIME`], and `admits` accepts it.
    pub(crate) fn next(
        &mut self,
        now: Instant,
        limit_bytes: u64,
        mut admits: impl FnMut(Rank, Cost) -> bool,
    ) -> Option<(Rank, WriteRequest)> {
        if self.waiting == 0 {
            return None;
        }
        let mut heads: Vec<Head> =
            (0..self.queues.len()).filter_map(|queue| self.head(now, limit_bytes, queue)).collect();
        heads.retain(|head| admits(head.rank, head.cost));
        heads.sort_by_key(|head| (head.rank, head.since));
        let large = heads.iter().find(|head| head.cost.large > 0).map(|head| head.queue);
        let large_max = limit_bytes.max(LARGE_IN_LOG_MIN * self.large_bytes);
        let has_capacity = |Head { queue, cost, .. }: &&Head| {
            let is_turn = large == Some(*queue);
            cost.large == 0 || (is_turn && (self.large_in_log == 0 || self.large_in_log + cost.large <= large_max))
        };
        let Head { queue, rank, .. } = *heads.iter().find(has_capacity)?;
        Some((rank, self.take(queue)))
    }

    /// The first command of a queue, if its kind is below its limit.
    fn head(&self, now: Instant, limit_bytes: u64, queue: usize) -> Option<Head> {
        let Queue { rank, kind, waiting, .. } = &self.queues[queue];
        let (since, request) = waiting.front()?;
        let has_capacity = kind.is_none_or(|kind| self.kinds[kind].has_capacity(now, limit_bytes));
        has_capacity.then(|| Head { queue, rank: *rank, since: *since, cost: self.cost(now, &request.command) })
    }

    fn take(&mut self, queue: usize) -> WriteRequest {
        let Queue { is_large, waiting, bytes, .. } = &mut self.queues[queue];
        let (_, request) = waiting.pop_front().expect("only a queue that has commands is named");
        *bytes -= request.command.bytes_len() as u64;
        if *is_large {
            self.waiting_bytes -= request.command.bytes_len() as u64;
        }
        self.waiting -= 1;
        request
    }

    /// Records that a command has entered the log.
    pub(crate) fn on_appended(&mut self, cost: Cost) {
        for (kind, count) in self.kinds.iter_mut().zip(cost.commands) {
            kind.in_log += count;
        }
        self.large_in_log += cost.large;
    }

    /// Records that commands were applied, or never will be.
    pub(crate) fn on_finished(&mut self, cost: Cost) {
        for (kind, count) in self.kinds.iter_mut().zip(cost.commands) {
            assert!(count <= kind.in_log, "{count} commands are counted off, and {} are in the log", kind.in_log);
            kind.in_log -= count;
        }
        let in_log = self.large_in_log;
        assert!(cost.large <= in_log, "{} bytes of large are counted off, and {in_log} are in the log", cost.large);
        self.large_in_log -= cost.large;
    }

    /// Updates the estimates with the work of applied entries.
    pub(crate) fn observe(&mut self, now: Instant, work: Work) {
        for (kind, tally) in self.kinds.iter_mut().zip(work.0) {
            kind.expected.observe(now, tally);
        }
    }

    /// Dequeues a command that has waited too long.
    pub(crate) fn overdue(&mut self, now: Instant) -> Option<WriteRequest> {
        self.pop_if(|queue, since| {
            now.since(since) > if queue.is_ordinary() { WINDOW_WAIT_TIME_MAX } else { WAIT_TIME_MAX }
        })
    }

    /// Dequeues any waiting command.
    pub(crate) fn pop(&mut self) -> Option<WriteRequest> {
        self.pop_if(|_, _| true)
    }

    fn pop_if(&mut self, condition: impl Fn(&Queue, Instant) -> bool) -> Option<WriteRequest> {
        if self.waiting == 0 {
            return None;
        }
        let is_match = |queue: &Queue| queue.waiting.front().is_some_and(|(since, _)| condition(queue, *since));
        let queue = self.queues.iter().position(is_match)?;
        Some(self.take(queue))
    }
}

impl KindLimit {
    fn new(in_log_max: u64, unknown: u64) -> KindLimit {
        KindLimit { in_log: 0, in_log_max, expected: Expected::new(unknown) }
    }

    fn has_capacity(&self, now: Instant, limit_bytes: u64) -> bool {
        let with_one_more = (self.in_log + 1).saturating_mul(self.expected.at(now));
        self.in_log == 0 || (self.in_log < self.in_log_max && with_one_more <= limit_bytes)
    }
}

/// The average work of one kind's commands, beyond their bytes.
#[derive(Debug, Clone, Copy)]
struct Expected {
    unknown: u64,
    average: u64,
    seen_at: Option<Instant>,
}

impl Expected {
    fn new(unknown: u64) -> Expected {
        Expected { unknown, average: unknown, seen_at: None }
    }

    fn at(&self, now: Instant) -> u64 {
        let is_recent = self.seen_at.is_some_and(|seen_at| now.since(seen_at) <= ESTIMATE_TTL);
        if is_recent { self.average } else { self.unknown }
    }

    fn observe(&mut self, now: Instant, done: Tally) {
        if done.commands == 0 {
            return;
        }
        let known = self.at(now);
        let weight = if done.bytes / done.commands > known { 1 } else { KNOWN_COMMANDS };
        let sum = u128::from(known) * u128::from(weight) + u128::from(done.bytes);
        let average = sum / u128::from(weight + done.commands);
        self.average = u64::try_from(average).unwrap_or(u64::MAX);
        self.seen_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use storage::internal::{Command, KeyRange, Put, RangeLimits};

    fn request(command: &Command<'_>) -> WriteRequest {
        WriteRequest { command: EncodedCommand::of(command, None), source: None, waiter: Box::new(|_| {}) }
    }

    fn delete() -> WriteRequest {
        let limits = RangeLimits { keys_max: 1, bytes_max: 1 };
        request(&Command::DeleteRange { range: KeyRange::ALL, limits, previous: false })
    }

    fn ranges(commands: u64, bytes: u64) -> Work {
        let mut work = Work::default();
        work.0[WorkKind::Ranges.index().unwrap()] = Tally { commands, bytes };
        work
    }

    fn swap() -> WriteRequest {
        request(&Command::Put(Put { previous: true, ..Put::new(b"k", b"v") }))
    }

    fn enqueue(cost_limits: &mut CostLimits, now: Instant, request: WriteRequest) {
        assert!(cost_limits.enqueue(now, Rank::LAST, request).is_none(), "the queue has room");
    }

    /// Admits every command that may enter the log.
    fn enter(cost_limits: &mut CostLimits, now: Instant, limit_bytes: u64) -> VecDeque<(Instant, Cost)> {
        let mut entered = VecDeque::new();
        while let Some((_, request)) = cost_limits.next(now, limit_bytes, |_, _| true) {
            let cost = cost_limits.cost(now, &request.command);
            cost_limits.on_appended(cost);
            entered.push_back((now, cost));
        }
        entered
    }

    /// The longest queue of work that another client's write meets in the log. One client has a
    /// hundred range deletes in progress at all times, each costing `work_bytes` on a machine that
    /// does `rate` bytes a second. They cost `before` bytes until then.
    fn longest_log(before: u64, work_bytes: u64, rate: u64) -> Duration {
        let (mut cost_limits, mut now, mut longest) =
            (CostLimits::new(&DriverSizes::default()), Instant::ORIGIN, Duration::ZERO);
        cost_limits.observe(now, ranges(1_000, 1_000 * before));
        let takes = Duration::from_micros(work_bytes * 1_000_000 / rate);
        let limit_bytes = rate / 2;
        (0..100).for_each(|_| enqueue(&mut cost_limits, now, delete()));
        let mut log = VecDeque::new();
        for _ in 0..1_000 {
            log.extend(enter(&mut cost_limits, now, limit_bytes));
            longest = longest.max(takes * u32::try_from(log.len()).unwrap());
            now = now + takes;
            let (_, cost) = log.pop_front().unwrap();
            cost_limits.on_finished(cost);
            cost_limits.observe(now, ranges(1, work_bytes));
            enqueue(&mut cost_limits, now, delete());
        }
        longest
    }

    #[test]
    fn however_many_a_client_sends_others_wait_for_few_of_them() {
        for (work_bytes, rate) in [(16 << 20, 200 << 20), (40 << 20, 100 << 20), (1 << 10, 200 << 20)] {
            let longest = longest_log(work_bytes, work_bytes, rate);
            assert!(longest <= LIMIT_TIME + Duration::from_secs(1), "{work_bytes} bytes at {rate}: {longest:?}");
        }
        // The earlier commands were cheap, so the log fills up once with commands that cost more
        // than estimated.
        let longest = longest_log(100, 16 << 20, 200 << 20);
        assert!(longest <= Duration::from_millis(80 * RANGES_IN_LOG_MAX + 1), "{longest:?}");
    }

    #[test]
    fn a_full_limit_delays_no_other_kind() {
        let (mut cost_limits, now) = (CostLimits::new(&DriverSizes::default()), Instant::ORIGIN);
        (0..3).for_each(|_| enqueue(&mut cost_limits, now, delete()));
        enqueue(&mut cost_limits, now, swap());
        let entered = enter(&mut cost_limits, now, 0);
        assert_eq!(entered.len(), 2, "one of each");
        cost_limits.on_finished(entered[1].1);
        assert_eq!(entered[1].1.commands, [0, 1, 0]);
        assert_eq!(enter(&mut cost_limits, now, 0).len(), 1, "the next delete");
        assert!(cost_limits.next(now, u64::MAX, |_, _| false).is_none(), "what is not admitted does not enter");
        assert_eq!(enter(&mut cost_limits, now, u64::MAX).len(), 1);
    }

    #[test]
    fn of_large_writes_there_is_no_more_in_the_log_than_gets_done_in_time() {
        let (mut cost_limits, now) = (CostLimits::new(&DriverSizes::default()), Instant::ORIGIN);
        let put = |bytes: usize| request(&Command::Put(Put::new(b"k", &vec![7; bytes])));
        assert!(!CostLimits::is_limited(cost_limits.cost(now, &put(30 << 10).command)), "a small put has no limit");
        (0..20).for_each(|_| enqueue(&mut cost_limits, now, put(1 << 20)));
        let entered = enter(&mut cost_limits, now, 5 << 20);
        assert_eq!(entered.len(), 4, "each has a header, so a fifth is over");
        cost_limits.on_finished(entered[0].1);
        assert_eq!(enter(&mut cost_limits, now, 5 << 20).len(), 1);
        entered.into_iter().skip(1).for_each(|(_, cost)| cost_limits.on_finished(cost));
        assert!(enter(&mut cost_limits, now, 0).is_empty(), "the last one that entered is there");
        assert!(cost_limits.overdue(now + WAIT_TIME_MAX * 2).is_some());
    }

    #[test]
    fn a_large_command_gets_its_turn_while_smaller_ones_keep_coming() {
        let (mut cost_limits, mut now) = (CostLimits::new(&DriverSizes::default()), Instant::ORIGIN);
        let (large, small) = (vec![7; 5 << 20], vec![7; 64 << 10]);
        let mut in_log = VecDeque::new();
        for turn in 0..100 {
            if turn == 10 {
                let put = Put { previous: true, ..Put::new(b"k", &large) };
                enqueue(&mut cost_limits, now, request(&Command::Put(put)));
            }
            (0..4).for_each(|_| enqueue(&mut cost_limits, now, request(&Command::Put(Put::new(b"k", &small)))));
            in_log.extend(enter(&mut cost_limits, now, 4 << 20));
            if in_log.iter().any(|(_, cost)| cost.commands != [0; KINDS]) {
                assert!((10..20).contains(&turn), "in turn {turn}");
                return;
            }
            now = now + Duration::from_millis(1);
            // Some are always in progress.
            in_log.drain(..in_log.len().saturating_sub(2)).for_each(|(_, cost)| cost_limits.on_finished(cost));
            in_log.pop_front().into_iter().for_each(|(_, cost)| cost_limits.on_finished(cost));
        }
        panic!("it has waited for a hundred turns");
    }

    #[test]
    fn small_commands_do_not_wait_for_bulk_of_their_kind() {
        let (mut cost_limits, now) = (CostLimits::new(&DriverSizes::default()), Instant::ORIGIN);
        let (large, put) = (vec![7; 3 << 20], |value| Put { previous: true, ..Put::new(b"k", value) });
        (0..2).for_each(|_| enqueue(&mut cost_limits, now, request(&Command::Put(put(&large)))));
        (0..2).for_each(|_| enqueue(&mut cost_limits, now, swap()));
        let entered = enter(&mut cost_limits, now, 5 << 20);
        let large = entered.iter().filter(|(_, cost)| cost.large > 0).count();
        assert_eq!((entered.len(), large), (3, 1));
    }

    #[test]
    fn waiting_bytes_are_bounded() {
        let (mut cost_limits, now) = (CostLimits::new(&DriverSizes::default()), Instant::ORIGIN);
        let put = || request(&Command::Put(Put::new(b"k", &vec![7; 30 << 20])));
        (0..4).for_each(|_| enqueue(&mut cost_limits, now, put()));
        assert!(cost_limits.enqueue(now, Rank::LAST, put()).is_some());
        enqueue(&mut cost_limits, now, swap());
        assert!(cost_limits.pop().is_some(), "the small one");
        assert!(cost_limits.pop().is_some());
        enqueue(&mut cost_limits, now, put());
    }

    #[test]
    fn a_command_that_waits_too_long_is_taken_back() {
        let (mut cost_limits, now) = (CostLimits::new(&DriverSizes::default()), Instant::ORIGIN);
        enqueue(&mut cost_limits, now, delete());
        assert!(cost_limits.overdue(now + WAIT_TIME_MAX).is_none());
        assert!(cost_limits.overdue(now + WAIT_TIME_MAX + Duration::from_micros(1)).is_some());
        assert!(cost_limits.pop().is_none());
    }

    #[test]
    fn what_is_expected_follows_what_was_seen_and_is_forgotten() {
        let mut expected = Expected::new(1_000);
        let mut now = Instant::ORIGIN;
        assert_eq!(expected.at(now), 1_000);
        expected.observe(now, Tally { commands: 8, bytes: 0 });
        assert_eq!(expected.at(now), 500, "eight weigh as much as what was known");
        expected.observe(now, Tally::default());
        expected.observe(now, Tally { commands: 8_000, bytes: 80_000_000 });
        assert!((9_900..10_000).contains(&expected.at(now)), "{expected:?}");
        now = now + ESTIMATE_TTL;
        assert!(expected.at(now) > 9_900);
        now = now + Duration::from_micros(1);
        assert_eq!(expected.at(now), 1_000);
    }
}
