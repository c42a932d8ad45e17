//! `bench watch`: measures how quickly watchers receive changes.
//!
//! Every value begins with the time of its put, according to this process's clock, so the age of
//! each event can be computed from its value. If a watcher falls behind, its latency grows, because
//! the watcher receives every event in order and skips none.

use super::{BenchArguments, Recorder, client_for, interrupted_too_early, keys, print_if_terminal};
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::options::bytes_of;
use crate::output::Output;
use crate::process::interrupt;
use bytes::{BufMut, Bytes, BytesMut};
use client::{Client, Put, Range, Watch, WatchEvent};
use humantime::format_duration;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The length of the timestamp at the beginning of each value.
const TIMESTAMP_BYTES: usize = 8;

/// The state that all tasks share.
struct Shared {
    client: Client,
    keys: Vec<Bytes>,
    value_bytes: usize,
    /// Timestamps are nanoseconds since this time.
    origin: Instant,
    /// Puts from this time on are measured. Earlier ones belong to the warm-up.
    measured_from: Duration,
    /// When the puts end, in nanoseconds. An interrupt sets it to an earlier time.
    until: AtomicU64,
    events: Recorder,
}

pub(super) async fn run(load: &BenchArguments, watchers: u32, globals: &Globals) -> Result<(), Failure> {
    if (load.value as usize) < TIMESTAMP_BYTES {
        return Err(Failure::usage(format!(
            "--value has to be at least {TIMESTAMP_BYTES}: each value contains the timestamp of its put"
        ))
        .with_next(format!("--value {TIMESTAMP_BYTES} or more (the default is 256)")));
    }
    let client = client_for(load, globals)?;
    super::builds::warn_if_unoptimized(&client).await;
    let (measured, warmup) = (format_duration(load.seconds), format_duration(load.warmup));
    print_if_terminal(&format!(
        "{watchers} watchers and {} writing clients for {measured}, after {warmup} of warm-up",
        load.clients
    ));
    let mut streams = Vec::new();
    for _ in 0..watchers {
        streams.push(client.watch(Watch::range(Range::prefix(bytes_of(load.prefix.clone()))).no_deletes()).await?);
    }
    let shared = Arc::new(Shared {
        client,
        keys: keys(load),
        value_bytes: load.value as usize,
        origin: Instant::now(),
        measured_from: load.warmup,
        until: AtomicU64::new(nanoseconds(load.warmup + load.seconds)),
        events: Recorder::new(),
    });
    let mut listening = JoinSet::new();
    for (number, stream) in streams.into_iter().enumerate() {
        listening.spawn(shared.clone().listen(number, stream));
    }
    let mut writing = JoinSet::new();
    for _ in 0..load.clients {
        writing.spawn(shared.clone().write());
    }
    let mut is_interrupted = false;
    loop {
        tokio::select! {
            ended = writing.join_next() => match ended {
                Some(ended) => ended.expect("a writer neither panics nor is cancelled")?,
                None => break,
            },
            interrupted = interrupt::interrupted(), if !is_interrupted => {
                interrupted?;
                is_interrupted = true;
                shared.end_now();
            }
        }
    }
    let elapsed = shared.until().saturating_sub(shared.measured_from);
    if elapsed.is_zero() {
        return Err(interrupted_too_early());
    }
    // This last put tells the watchers that they have received all events. Events after the end are
    // not counted.
    shared.client.put(Put::new(shared.keys[0].clone(), shared.value())).await?;
    while let Some(ended) = listening.join_next().await {
        ended.expect("a watcher neither panics nor is cancelled")?;
    }
    let report = shared.events.report(format!("event of {watchers} watchers"), load, elapsed);
    shared.client.close_session().await;
    let mut output = Output::standard();
    output.write(|out| report.print(out, globals.output.unwrap_or(Format::Table)))?;
    output.finish()
}

impl Shared {
    /// Puts random keys until the run ends.
    async fn write(self: Arc<Shared>) -> Result<(), Failure> {
        while self.origin.elapsed() < self.until() {
            let key = self.keys[rand::random_range(0..self.keys.len())].clone();
            self.client.put(Put::new(key, self.value())).await?;
        }
        Ok(())
    }

    /// Returns a value that begins with the current time.
    fn value(&self) -> Bytes {
        let mut value = BytesMut::zeroed(self.value_bytes);
        rand::fill(&mut value[TIMESTAMP_BYTES..]);
        (&mut value[..]).put_u64(nanoseconds(self.origin.elapsed()));
        value.freeze()
    }

    fn until(&self) -> Duration {
        Duration::from_nanos(self.until.load(Ordering::Relaxed))
    }

    /// Ends the puts. An interrupted run reports its measurements so far.
    fn end_now(&self) {
        self.until.fetch_min(nanoseconds(self.origin.elapsed()), Ordering::Relaxed);
    }

    /// Records events until it receives an event for a put that began after the end of the run.
    async fn listen(self: Arc<Shared>, number: usize, mut stream: client::WatchStream) -> Result<(), Failure> {
        loop {
            for event in stream.next().await?.events {
                let WatchEvent::Put { kv, .. } = event else { continue };
                let Some(timestamp) = kv.value.first_chunk::<TIMESTAMP_BYTES>() else { continue };
                let put_at = Duration::from_nanos(u64::from_be_bytes(*timestamp));
                if put_at >= self.until() {
                    return Ok(());
                }
                if put_at >= self.measured_from {
                    self.events.record(number, self.origin.elapsed().saturating_sub(put_at));
                }
            }
        }
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
