//! Checks the scheduler's properties in simulated time, with random mixes of callers, rates and commit times.

use super::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, VecDeque};

const SEEDS: u64 = 24;
const WINDOW: (u64, u64) = (32 << 10, 17 << 20);
const QUEUE_MAX: u64 = 128 << 20;
/// The results leave out this many microseconds at the start, and cover the second number.
const TIMES: (u64, u64) = (4_000_000, 12_000_000);
const TICK: u64 = 500_000;
/// A refused write is sent again after this time.
const RETRY: u64 = 100_000;

/// A cluster that works through its log in order. Times are microseconds.
#[derive(Debug, Clone, Copy)]
struct Cluster {
    rate: u64,
    commit: u64,
    /// Once a second, the cluster stands still for this long.
    hiccup: u64,
}

#[derive(Debug, Clone, Copy)]
struct Caller {
    name: u32,
    bytes: u64,
    /// The work of each write that its size does not show.
    hidden: u64,
    load: Load,
}

#[derive(Debug, Clone, Copy)]
enum Load {
    /// One write in this interval, whatever happens to the earlier ones.
    Every(u64),
    /// This many writes at a time on one connection.
    Pipeline(u32),
    /// This many writes at a time, each on a new connection.
    Connections(u32),
}

#[derive(Debug, Default, Clone)]
struct Outcome {
    work: u64,
    refused: u64,
    queued: u64,
    latencies: Vec<u64>,
}

/// The position of a caller, and when it has sent the write.
type Write = (usize, u64);

enum Event {
    Send(usize),
    Applied(Vec<Admitted<Write>>),
    Tick,
}

struct Run<'a> {
    cluster: Cluster,
    callers: &'a [Caller],
    scheduler: Scheduler<Write>,
    events: BTreeMap<(u64, u32), Event>,
    sequence: u32,
    now: u64,
    /// The writes of the next entry.
    batch: Vec<Admitted<Write>>,
    batch_cost: Cost,
    busy_until: u64,
    round_trips: VecDeque<u64>,
    outcomes: Vec<Outcome>,
}

impl Cluster {
    fn random(random: &mut StdRng) -> Cluster {
        let rate = *[2_000_000, 6_000_000, 30_000_000].choose(random).unwrap();
        Cluster { rate, commit: *[300, 4_000, 23_000, 100_000].choose(random).unwrap(), hiccup: 0 }
    }

    fn time_for(self, work: u64) -> u64 {
        work * 1_000_000 / self.rate
    }

    fn capacity(self) -> u64 {
        self.rate * TIMES.1 / 1_000_000
    }

    /// The time for the widest window that this cluster should get. The smallest window can count as commit time.
    fn window_time(self) -> u64 {
        let nominal = 2 * self.commit + 20_000;
        nominal + nominal.max(2 * self.time_for(2 * WINDOW.0))
    }

    fn run(self, callers: &[Caller]) -> Vec<Outcome> {
        let mut run = Run {
            cluster: self,
            callers,
            scheduler: Scheduler::new(WINDOW.0, WINDOW.1, QUEUE_MAX),
            events: BTreeMap::new(),
            sequence: 0,
            now: 0,
            batch: Vec::new(),
            batch_cost: Cost::default(),
            busy_until: 0,
            round_trips: VecDeque::new(),
            outcomes: vec![Outcome::default(); callers.len()],
        };
        run.at(0, Event::Tick);
        for (position, caller) in callers.iter().enumerate() {
            let count = if let Load::Pipeline(count) | Load::Connections(count) = caller.load { count } else { 1 };
            (0..count).for_each(|_| run.at(0, Event::Send(position)));
        }
        while let Some(((now, _), event)) = run.events.pop_first() {
            run.now = now;
            run.handle(event);
            // As in the driver, the writes of one moment share an entry.
            if run.events.first_key_value().is_none_or(|((next, _), _)| *next > now) {
                run.propose();
            }
        }
        let Cost { known, in_window, passed, .. } = run.scheduler.in_log;
        assert_eq!([known, in_window, passed, run.scheduler.queue.weight()], [0; 4], "everything was subtracted");
        run.outcomes
    }
}

impl Caller {
    fn light(name: u32) -> Caller {
        Caller { name, bytes: 100, hidden: 0, load: Load::Every(20_000) }
    }

    /// Returns a caller that can saturate the cluster alone.
    fn flood(random: &mut StdRng, name: u32, sizes: &[u64]) -> Caller {
        let size = *sizes.choose(random).unwrap();
        let count = u32::try_from(4_000_000 / size).unwrap().max(3);
        let load = *[Load::Pipeline(count), Load::Connections(count)].choose(random).unwrap();
        let (bytes, hidden) = if size <= 1_000_000 && random.random_bool(0.25) { (100, size) } else { (size, 0) };
        Caller { name, bytes, hidden, load }
    }

    fn work(self) -> u64 {
        self.bytes + COMMAND_WORK + self.hidden
    }
}

impl Outcome {
    fn latency(&self, percentile: usize) -> u64 {
        let mut sorted = self.latencies.clone();
        sorted.sort_unstable();
        sorted[(sorted.len() - 1) * percentile / 100]
    }
}

impl Run<'_> {
    fn at(&mut self, time: u64, event: Event) {
        self.sequence += 1;
        if time < TIMES.0 + TIMES.1 || matches!(event, Event::Applied(_)) {
            self.events.insert((time, self.sequence), event);
        }
    }

    fn handle(&mut self, event: Event) {
        let now = Instant::ORIGIN + Duration::from_micros(self.now);
        match event {
            Event::Send(position) => self.send(now, position),
            Event::Applied(entry) => {
                let (mut total, mut hidden) = (Cost::default(), 0);
                for Admitted { write: (position, sent), cost, correction } in entry {
                    let caller = self.callers[position];
                    correction.inspect(|it| it.record(caller.hidden));
                    total += cost;
                    hidden += caller.hidden;
                    self.count(position, |outcome| outcome.work += caller.work());
                    if sent >= TIMES.0 {
                        self.outcomes[position].latencies.push(self.now - sent);
                    }
                    self.repeat(position, 0);
                }
                self.scheduler.finish(now, total, hidden);
            }
            Event::Tick => {
                // A probe waits behind the entries on the link, and the shortest of ten round trips counts.
                self.round_trips.push_front(self.cluster.commit + self.busy_until.saturating_sub(self.now));
                self.round_trips.truncate(10);
                let commit_time = self.round_trips.iter().min().copied().map(Duration::from_micros);
                self.scheduler.tick(now, commit_time).into_iter().for_each(|(position, _)| self.refuse(position));
                if self.now.is_multiple_of(2 * TICK) {
                    self.busy_until = self.busy_until.max(self.now) + self.cluster.hiccup;
                }
                self.at(self.now + TICK, Event::Tick);
            }
        }
        while let Some(admitted) = self.scheduler.next(now) {
            self.append(admitted);
        }
    }

    fn send(&mut self, now: Instant, position: usize) {
        let Caller { name, bytes, hidden, load } = self.callers[position];
        let own = u32::try_from(position).unwrap() + 2000;
        let connection = if matches!(load, Load::Connections(_)) { self.sequence + 10_000 } else { own };
        let demand =
            Demand { caller: CallerKey([name, name + 1000, connection]), bytes, kind: (hidden > 0).then_some(0) };
        match self.scheduler.offer(now, demand, (position, self.now)) {
            Offered::Admitted(admitted) => self.append(admitted),
            Offered::Queued => self.count(position, |outcome| outcome.queued += 1),
            Offered::Refused(_) => self.refuse(position),
        }
        self.sequence += 1;
        if let Load::Every(interval) = load {
            self.at(self.now + interval, Event::Send(position));
        }
    }

    fn append(&mut self, admitted: Admitted<Write>) {
        if !self.scheduler.may_share_entry(self.batch_cost, admitted.cost) {
            self.propose();
        }
        self.batch_cost += admitted.cost;
        self.batch.push(admitted);
    }

    fn propose(&mut self) {
        let entry = std::mem::take(&mut self.batch);
        self.batch_cost = Cost::default();
        if !entry.is_empty() {
            let work = entry.iter().map(|it| self.callers[it.write.0].work()).sum();
            self.busy_until = self.busy_until.max(self.now) + self.cluster.time_for(work);
            self.at(self.busy_until + self.cluster.commit, Event::Applied(entry));
        }
    }

    fn refuse(&mut self, position: usize) {
        self.outcomes[position].refused += 1;
        self.repeat(position, RETRY);
    }

    fn repeat(&mut self, position: usize, delay: u64) {
        if !matches!(self.callers[position].load, Load::Every(_)) {
            self.at(self.now + delay, Event::Send(position));
        }
    }

    fn count(&mut self, position: usize, change: impl FnOnce(&mut Outcome)) {
        if (TIMES.0..TIMES.0 + TIMES.1).contains(&self.now) {
            change(&mut self.outcomes[position]);
        }
    }
}

fn for_each_seed(check: impl Fn(&mut StdRng, Cluster)) {
    for seed in 0..SEEDS {
        let mut random = StdRng::seed_from_u64(seed);
        let cluster = Cluster::random(&mut random);
        check(&mut random, cluster);
    }
}

#[test]
fn a_modest_caller_gets_what_it_asks_for_and_a_flood_at_least_half_of_an_equal_share() {
    for_each_seed(|random, cluster| {
        let count = random.random_range(2..6);
        let mut callers: Vec<_> = (1..count).map(|name| Caller::flood(random, name, &[8_000, 200_000])).collect();
        let modest = Caller { bytes: *[4_000, 100_000].choose(random).unwrap(), ..Caller::light(0) };
        let interval = cluster.time_for(modest.work()) * u64::from(count) * 4 / 3;
        callers.push(Caller { load: Load::Every(interval), ..modest });
        let outcomes = cluster.run(&callers);
        let (modest, floods) = outcomes.split_last().unwrap();
        let context = format!("{cluster:?} {callers:?}");
        assert_eq!(modest.refused, 0, "{context}");
        assert!(modest.latency(100) < 2_000_000, "{} in {context}", modest.latency(100));
        for flood in floods {
            assert!(flood.work >= cluster.capacity() / u64::from(count) / 2, "{} in {context}", flood.work);
        }
    });
}

#[test]
fn the_connections_of_one_program_get_at_least_half_of_an_equal_share_each() {
    for_each_seed(|random, cluster| {
        let count = random.random_range(2..6);
        let flood = |bytes| Caller {
            name: 1,
            bytes,
            hidden: 0,
            load: Load::Pipeline(u32::try_from(2_000_000 / bytes).unwrap()),
        };
        let callers: Vec<_> = (0..count).map(|_| flood(*[2_000, 30_000, 200_000].choose(random).unwrap())).collect();
        for outcome in cluster.run(&callers) {
            assert!(outcome.work >= cluster.capacity() / count / 2, "{} in {cluster:?} {callers:?}", outcome.work);
        }
    });
}

#[test]
fn a_light_caller_waits_for_the_window_and_one_large_write_and_costs_a_flood_nothing() {
    for_each_seed(|random, cluster| {
        // A larger write would take most of a client's timeout by itself.
        let flood = Caller::flood(random, 1, &[8_000, 200_000, 1_000_000, 8_000_000.min(cluster.rate * 3 / 2)]);
        // A flood of new connections can be told apart only by its name or its address.
        let name = if matches!(flood.load, Load::Pipeline(_)) { random.random_range(0..2) } else { 0 };
        let light = Caller { hidden: *[0, 500].choose(random).unwrap(), ..Caller::light(name) };
        let (alone, both) = (cluster.run(&[flood]), cluster.run(&[flood, light]));
        let context = format!("{cluster:?} {flood:?} {light:?}");
        let wait_max = cluster.commit + cluster.window_time() + cluster.time_for(flood.work());
        assert!(both[1].refused == 0 && both[1].latency(99) <= wait_max, "{} in {context}", both[1].latency(99));
        assert!(both[0].work + flood.work() >= alone[0].work * 9 / 10, "{} in {context}", both[0].work);
        let possible = cluster.capacity().min(flood.work().max(4_000_000) * TIMES.1 / cluster.commit);
        assert!(alone[0].work + flood.work() >= possible * 7 / 10, "{} of {possible} in {context}", alone[0].work);
    });
}

#[test]
fn a_flood_keeps_a_long_link_busy() {
    for commit in [4_000, 23_000, 100_000] {
        let cluster = Cluster { rate: 6_000_000, commit, hiccup: 0 };
        let work = cluster.run(&[Caller { name: 1, bytes: 16_000, hidden: 0, load: Load::Pipeline(200) }])[0].work;
        assert!(work >= cluster.capacity() * 95 / 100, "{work} in {cluster:?}");
    }
}

/// More would overflow the queue of the link, and the loss would leave one follower behind.
#[test]
fn a_narrow_link_gets_a_narrow_window() {
    let cluster = Cluster { rate: 1_250_000, commit: 1_000, hiccup: 0 };
    let flood = Caller { name: 1, bytes: 4_000, hidden: 0, load: Load::Connections(100) };
    let wait = cluster.run(&[flood, Caller::light(0)])[1].latency(100);
    assert!(wait < cluster.time_for(128 << 10), "{wait}");
}

#[test]
fn a_small_write_passes_larger_ones_that_have_a_connection_each() {
    let cluster = Cluster { rate: 30_000_000, commit: 1_000, hiccup: 0 };
    for weight in [4 << 10, 16 << 10, 64 << 10] {
        let flood = Caller { name: 0, bytes: weight - COMMAND_WORK, hidden: 0, load: Load::Connections(300) };
        assert_eq!(cluster.run(&[flood, Caller::light(0)])[1].queued, 0, "{flood:?}");
    }
}

#[test]
fn a_fleet_of_small_writers_does_not_starve_a_larger_one() {
    let cluster = Cluster { rate: 1_250_000, commit: 1_000, hiccup: 0 };
    let mut callers: Vec<_> =
        (1..=300).map(|name| Caller { name, bytes: 4_000, hidden: 0, load: Load::Pipeline(1) }).collect();
    callers.push(Caller { name: 0, bytes: 200_000, hidden: 0, load: Load::Pipeline(1) });
    let outcomes = cluster.run(&callers);
    for (position, it) in outcomes.iter().enumerate() {
        assert!(it.refused == 0 && it.latency(100) < 4_000_000, "{position}: {it:?}");
    }
}

#[test]
fn below_saturation_no_write_waits_even_if_commits_are_late() {
    for_each_seed(|random, cluster| {
        let cluster = Cluster { hiccup: 50_000, ..cluster };
        let writer = Caller { bytes: *[2_000, 30_000].choose(random).unwrap(), ..Caller::light(1) };
        let writer = Caller { load: Load::Every(cluster.time_for(writer.work()) * 10), ..writer };
        for outcome in cluster.run(&[writer, Caller::light(0)]) {
            assert_eq!((outcome.queued, outcome.refused), (0, 0), "{cluster:?} {writer:?}");
        }
    });
}

#[test]
fn separate_locks_take_one_commit_each() {
    for_each_seed(|random, cluster| {
        let count = random.random_range(100..500);
        let load = *[Load::Pipeline(count), Load::Connections(count)].choose(random).unwrap();
        let locks = Caller { name: 0, bytes: 100, hidden: 500, load };
        // Each lock may also wait while the cluster works on all the others.
        let possible = cluster.commit + cluster.time_for(locks.work() * u64::from(count));
        let latency = cluster.run(&[locks])[0].latency(50);
        assert!(latency < possible * 5 / 4, "{latency} in {cluster:?} {load:?}");
    });
}

#[test]
fn an_overload_is_refused_early_and_what_is_accepted_is_applied_in_time() {
    for_each_seed(|random, cluster| {
        let writer = Caller { bytes: *[30_000, 1_000_000].choose(random).unwrap(), ..Caller::light(1) };
        let writer = Caller { load: Load::Every(cluster.time_for(writer.work()) / 3), ..writer };
        let outcomes = cluster.run(&[writer, Caller { name: 2, ..writer }, Caller::light(1)]);
        for flood in &outcomes[..2] {
            assert!(
                flood.refused > 0 && flood.latency(100) < 5_000_000,
                "{} in {cluster:?} {writer:?}",
                flood.latency(100)
            );
        }
        assert_eq!(outcomes[2].refused, 0, "{cluster:?} {writer:?}");
    });
}

#[test]
fn a_crowd_of_large_writes_waits_with_bounded_memory_and_for_a_bounded_time() {
    let cluster = Cluster { rate: 30_000_000, commit: 1_000, hiccup: 0 };
    let outcomes = cluster.run(&[Caller { name: 0, bytes: 1_000_000, hidden: 0, load: Load::Connections(1_000) }]);
    assert!(outcomes[0].refused > 0 && outcomes[0].latency(100) < 5_000_000);
}

#[test]
fn a_light_load_does_not_make_the_cluster_look_slow() {
    // Small writes may commit late, and larger ones commit in time. The log is never empty.
    for (bytes, interval_ms) in [(100, 100), (20_000, 8)] {
        let (mut scheduler, mut now) = (Scheduler::new(WINDOW.0, WINDOW.1, QUEUE_MAX), Instant::ORIGIN);
        let (size, mut previous) = (scheduler.window.size(), None);
        for _ in 0..500 {
            let demand = Demand { caller: CallerKey([1, 2, 3]), bytes, kind: None };
            let Offered::Admitted(Admitted { cost, .. }) = scheduler.offer(now, demand, ()) else { panic!("it waits") };
            previous.replace(cost).into_iter().for_each(|cost| scheduler.finish(now, cost, 0));
            now = now + Duration::from_millis(interval_ms);
        }
        assert_eq!(scheduler.window.size(), size, "{bytes}");
    }
}
