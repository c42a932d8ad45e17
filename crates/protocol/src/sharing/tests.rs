//! Checks the published shares, and the properties of the ledger with random callers.

use super::Resource::{EtcdWatches, Events, HttpsConnections, Requests, WaitingRequests, WatchReads};
use super::source::Source;
use super::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

const MIB: usize = 1 << 20;
const LIMIT: usize = 1024;

type Waiting = Pin<Box<dyn Future<Output = Reservation>>>;

impl Machine for Arc<AtomicBool> {
    fn is_short_of_memory(&self) -> bool {
        self.load(SeqCst)
    }
}

/// Returns a ledger with `LIMIT` watches, 16 MiB of requests and of events, and two turns at reading.
fn ledger() -> Ledger {
    Ledger::new(Plan::of(256 * MIB).with_limit(EtcdWatches, LIMIT), ())
}

fn caller(ledger: &Ledger, name: &str, machine: u8, port: u16) -> Account {
    ledger.account(Some(&Source::new(Some(name.into()), Some(([10, 0, 0, machine], port).into())))).clone()
}

fn take_all(account: &Account, resource: Resource, amount: usize) -> Vec<Reservation> {
    std::iter::from_fn(|| account.try_take(resource, amount)).take(100_000).collect()
}

fn poll<T>(future: &mut Pin<Box<impl Future<Output = T> + ?Sized>>) -> Option<T> {
    if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Some(output)
    } else {
        None
    }
}

fn ask(account: &Account, resource: Resource, amount: usize) -> Waiting {
    let account = account.clone();
    Box::pin(async move { account.take(resource, amount).await })
}

fn wait(account: &Account, resource: Resource, amount: usize) -> Waiting {
    let mut waiting = ask(account, resource, amount);
    assert!(poll(&mut waiting).is_none(), "{account:?} does not have to wait");
    waiting
}

#[test]
fn the_first_caller_gets_the_limit_and_each_newcomer_half_of_the_remaining_reserve() {
    let ledger = ledger();
    let taken = ["a", "b", "c", "d"].map(|name| take_all(&caller(&ledger, name, 1, 1), EtcdWatches, 1));
    assert_eq!(taken.each_ref().map(Vec::len), [LIMIT, 128, 64, 32]);
    let taken = ["a", "b", "c"].map(|name| take_all(&caller(&ledger, name, 1, 1), Requests, MIB));
    assert_eq!(taken.each_ref().map(Vec::len), [16, 4, 2]);
}

#[test]
fn a_leak_that_looks_like_many_callers_leaves_slots_to_wider_groups() {
    let ledger = ledger();
    let take = |name, machine, port| take_all(&caller(&ledger, name, machine, port), EtcdWatches, 1);
    let connections: Vec<_> = (0..2000).flat_map(|port| take("leaky", 1, port)).collect();
    let machines: Vec<_> = (2..200).flat_map(|machine| take("leaky", machine, 1)).collect();
    assert_eq!([connections.len(), machines.len(), take("other", 1, 1).len()], [LIMIT + 128, 64, 32]);
}

#[test]
fn a_caller_that_replaces_its_slots_keeps_them_next_to_a_leak() {
    for (name, connections) in [("steady", 1), ("steady", u16::MAX), ("leaky", u16::MAX)] {
        let ledger = ledger();
        let steady = caller(&ledger, name, 1, 1);
        let mut kept: VecDeque<_> = (0..400).map(|_| steady.try_take(EtcdWatches, 1).unwrap()).collect();
        let mut leaked = take_all(&caller(&ledger, "leaky", 2, 0), EtcdWatches, 1);
        for round in 0..5000 {
            kept.pop_front();
            leaked.extend(take_all(&caller(&ledger, "leaky", 2, round % connections), EtcdWatches, 1));
            kept.push_back(steady.try_take(EtcdWatches, 1).expect("the leak has taken its slots"));
        }
    }
}

#[test]
fn a_handshake_gets_in_and_its_name_decides() {
    let ledger = Ledger::new(Plan::of(256 * MIB).within(HttpsConnections, 100), ());
    let leaky = caller(&ledger, "leaky", 1, 1);
    let _leaked = take_all(leaky.host(), HttpsConnections, 1);
    let mut slot = ledger.open(&Holder::unidentified([10, 0, 0, 1].into())).try_take(HttpsConnections, 1).unwrap();
    assert!(!slot.pass_to(leaky.host()) && slot.pass_to(caller(&ledger, "other", 1, 1).host()));
    assert_eq!((ledger.used(HttpsConnections), ledger.plan().capacity(HttpsConnections)), (81, 100));
}

#[test]
fn the_largest_holder_is_named_as_precisely_as_possible() {
    let ledger = ledger();
    let largest = || ledger.largest_holder(EtcdWatches).map(|(holder, held)| format!("{holder}: {held}"));
    let take = |name, machine, port| caller(&ledger, name, machine, port).try_take(EtcdWatches, 1);
    drop(take("gone", 1, 1));
    assert_eq!(largest(), None);
    let mut slots: Vec<_> = (1..=5).map(|machine| take("fleet\n", machine, 1)).collect();
    slots.extend((0..4).map(|_| take("single", 1, 1)));
    assert_eq!(largest().unwrap(), r#""fleet\n": 5"#);
    slots.extend((2..6).map(|port| take("fleet\n", 2, port)));
    assert_eq!(largest().unwrap(), r#""fleet\n" at 10.0.0.2: 5"#);
    slots.extend((0..6).map(|_| take("single", 1, 1)));
    assert_eq!(largest().unwrap(), r#""single" at 10.0.0.1:1: 10"#);
}

#[test]
fn a_flood_on_many_connections_blocks_neither_small_requests_nor_other_users() {
    let ledger = ledger();
    let _flood: Vec<_> = (0..100).map(|port| take_all(&caller(&ledger, "flood", 1, port), Requests, MIB)).collect();
    assert!(caller(&ledger, "flood", 1, 100).try_take(Requests, 200).is_some());
    assert!(caller(&ledger, "other", 1, 1).try_take(Requests, 4 * MIB).is_some());
}

#[test]
fn a_limit_drops_while_memory_is_short_and_keeps_a_reserve() {
    let is_short = Arc::<AtomicBool>::default();
    let ledger = Ledger::new(Plan::of(256 * MIB), is_short.clone());
    let leaky = caller(&ledger, "leaky", 1, 1);
    let _leaked = leaky.try_take(EtcdWatches, 8000).unwrap();
    is_short.store(true, SeqCst);
    assert!(ledger.admit(&leaky, EtcdWatches).unwrap_err().to_string().contains("8000 etcd watches (lowered"));
    assert_eq!(take_all(&caller(&ledger, "other", 1, 1), EtcdWatches, 1).len(), 1000);
    assert_eq!(take_all(&leaky, Requests, MIB).len(), 2);
    is_short.store(false, SeqCst);
    assert!(ledger.admit(&leaky, EtcdWatches).is_ok());
}

#[test]
fn the_sum_stays_within_the_memory_without_a_measurement() {
    assert_eq!(take_all(&caller(&ledger(), "a", 1, 1), HttpsConnections, 1).len(), 1639);
    for seed in 0..8 {
        let mut random = StdRng::seed_from_u64(seed);
        let memory = *[256 * MIB, 1024 * MIB].choose(&mut random).unwrap();
        let ledger = Ledger::new(Plan::of(memory), ());
        let resources: Vec<_> = Resource::ALL.into_iter().filter(|it| it.is_summed() && it.unit_bytes() > 0).collect();
        let mut held = Vec::new();
        for _ in 0..300 {
            let account =
                caller(&ledger, ["a", "b"].choose(&mut random).unwrap(), random.random_range(0..3), random.random());
            let resource = *resources.choose(&mut random).unwrap();
            held.extend(take_all(&account, resource, (200_000 / resource.unit_bytes()).max(1)));
        }
        let used = ledger.used_bytes(|_| true);
        assert!(ledger.used_bytes(|kind| kind == Kind::Lasting) <= memory / 5 * 3, "seed {seed}");
        assert!((memory / 2..memory).contains(&used), "seed {seed}: {} of {} MiB", used / MIB, memory / MIB);
    }
}

#[test]
fn waiting_callers_get_equal_shares_whatever_their_sizes_and_backlogs() {
    for seed in 0..12 {
        let mut random = StdRng::seed_from_u64(seed);
        let ledger = ledger();
        let (resource, sizes) =
            if seed % 3 == 0 { (WatchReads, [1; 3]) } else { (Events, [MIB / 2, 2 * MIB, 20 * MIB]) };
        let names = &["a", "b", "c", "d"][..random.random_range(2..=4)];
        let mut waiting = Vec::new();
        for (position, name) in names.iter().enumerate() {
            let amount = *sizes.choose(&mut random).unwrap();
            let ports = *[1, 100].choose(&mut random).unwrap();
            for port in 0..*[50, 150].choose(&mut random).unwrap() {
                let account = caller(&ledger, name, 1, port % ports);
                waiting.push((position, ask(&account, resource, amount), account));
            }
        }
        let mut running = VecDeque::new();
        let mut served = vec![0; names.len()];
        for _ in 0..600 {
            waiting.retain_mut(|(position, next, account)| {
                poll(next).map(|it| running.push_back((*position, it, account.clone()))).is_none()
            });
            let (position, done, account) = running.pop_front().expect("nothing runs while callers wait");
            served[position] += done.amount();
            waiting.push((position, ask(&account, resource, done.amount()), account));
        }
        let equal = served.iter().sum::<usize>() / names.len();
        assert!(served.iter().all(|amount| 2 * amount >= equal), "seed {seed}: {served:?}");
    }
}

#[test]
fn a_minority_keeps_using_the_reserve_while_the_first_waiter_is_stuck() {
    let ledger = ledger();
    let [stalled, other] = ["stalled", "other"].map(|name| caller(&ledger, name, 1, 1));
    let _unread = (take_all(&stalled, Events, MIB), wait(&stalled, Events, MIB));
    let mut reserved = take_all(&other, Events, MIB);
    let mut next = wait(&other, Events, MIB);
    reserved.pop();
    assert!(poll(&mut next).is_some());
    drop(reserved);

    let excess = stalled.charge(Events, 20 * MIB);
    let mut next = wait(&other, Events, MIB);
    drop(excess);
    assert!(poll(&mut next).is_some());
}

#[test]
fn a_caller_that_stops_waiting_passes_its_turn_on_and_leaves_nothing_behind() {
    let ledger = ledger();
    let account = caller(&ledger, "a", 1, 1);
    let _held = account.try_take(Events, 12 * MIB);
    let large = wait(&account, Events, 8 * MIB);
    let mut small = wait(&account, Events, MIB);
    (0..1000).for_each(|_| drop(wait(&account, Events, MIB)));
    assert!(Arc::strong_count(&account.0) < 20);
    drop(large);
    assert!(poll(&mut small).is_some() && !account.is_contended(Events));
}

#[test]
fn a_reservation_that_shrinks_serves_a_waiter() {
    let account = caller(&ledger(), "a", 1, 1);
    let mut held = account.try_take(Events, 16 * MIB).unwrap();
    let mut waiting = wait(&account, Events, MIB);
    held.resize(15 * MIB);
    assert!(poll(&mut waiting).is_some());
}

#[test]
fn requests_wait_only_while_their_buffers_have_memory() {
    let ledger = ledger();
    let _all = ledger.account(None).charge(Requests, 24 * MIB);
    let accounts: Vec<_> = (0..100).map(|port| caller(&ledger, "a", 1, port / 2)).collect();
    let mut waiting: Vec<_> = accounts.iter().map(|it| Box::pin(it.take_for_request(MIB, MIB))).collect();
    waiting.retain_mut(|request| poll(request).inspect(|memory| assert!(memory.is_none())).is_none());
    assert_eq!((waiting.len(), ledger.used(WaitingRequests)), (40, 20 * MIB));
}

#[test]
fn amounts_are_bounded_and_none_is_wasted_and_every_account_returns_to_zero() {
    for seed in 0..50 {
        let mut random = StdRng::seed_from_u64(seed);
        let ledger = ledger();
        let mut held: Vec<Reservation> = Vec::new();
        let mut waiting: Vec<Waiting> = Vec::new();
        for _ in 0..300 {
            let name = ["a", "b", "c"].choose(&mut random).unwrap();
            let account = caller(&ledger, name, random.random_range(0..2), random.random_range(0..3));
            let amount = random.random_range(10_000..2 * MIB);
            match random.random_range(0..8) {
                0..3 if !held.is_empty() => drop(held.swap_remove(random.random_range(0..held.len()))),
                3 if !waiting.is_empty() => drop(waiting.swap_remove(random.random_range(0..waiting.len()))),
                4 => held.iter_mut().take(1).for_each(|it| it.resize(it.amount() / 2)),
                _ => waiting.push(ask(&account, Events, amount)),
            }
            // The first poll of a new waiter may serve an earlier one.
            for _ in 0..2 {
                waiting.retain_mut(|next| poll(next).map(|granted| held.push(granted)).is_none());
            }
            let used = ledger.used(Events);
            assert_eq!(used, held.iter().map(Reservation::amount).sum::<usize>(), "seed {seed}");
            assert!(used <= 24 * MIB && (waiting.is_empty() || used > 14 * MIB), "seed {seed}: {used}");
        }
        drop((held, waiting));
        assert!(ledger.accounts().iter().all(|it| it.held(Events) + it.reserved(Events) == 0), "seed {seed}");
        assert_eq!(ledger.used(Events), 0, "seed {seed}");
    }
}

#[test]
fn threads_never_exceed_a_limit_and_no_waiter_is_forgotten() {
    let ledger = Ledger::new(Plan::of(128 * MIB), ());
    let running = AtomicUsize::new(0);
    let deadline = Instant::now() + Duration::from_secs(120);
    let work = |account: Account| {
        for _ in 0..500 {
            let mut next = ask(&account, WatchReads, 1);
            let _turn = loop {
                if let Some(turn) = poll(&mut next) {
                    break turn;
                }
                assert!(Instant::now() < deadline, "{account:?} still waits");
                std::thread::sleep(Duration::from_micros(10));
            };
            assert_eq!(running.fetch_add(1, SeqCst), 0);
            running.fetch_sub(1, SeqCst);
        }
    };
    std::thread::scope(|scope| {
        for account in [1, 2, 3].map(|port| caller(&ledger, "a", 1, port)) {
            scope.spawn(|| work(account));
        }
    });
}

#[test]
fn closed_connections_are_forgotten_but_their_user_keeps_its_records() {
    let ledger = ledger();
    for port in 0..10_000 {
        assert_eq!(
            caller(&ledger, "a", 1, port).user().records::<AtomicUsize>().fetch_add(1, SeqCst),
            usize::from(port)
        );
    }
    assert!(ledger.accounts().len() < 5000);
}
